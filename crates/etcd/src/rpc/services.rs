//! The handler of each gRPC method, behind one interface of encoded messages.

use axum::body::Body;
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt as _};
use futures::stream::{BoxStream, StreamExt as _};
use http::Response;
use prost::Message;

use remora_access::Call;

use super::range;
use super::request_body::{RequestMessages, decode};
use super::response_body::{encode, single};
use crate::auth_interceptor::CallContext;
use crate::error::EtcdError;
use crate::{auth, election, kv, lease, lock, maintenance, members, pages, watch};

pub(super) type Messages<M> = BoxStream<'static, Result<M, EtcdError>>;
type Reply = BoxFuture<'static, Result<Response<Body>, EtcdError>>;

/// A handler, by the number of its requests and responses. Only decoding and encoding are compiled
/// for each method; everything around them exists once.
pub(super) enum Handler {
    Unary(fn(CallContext, Bytes) -> Result<Reply, EtcdError>),
    ServerStream(fn(CallContext, Bytes) -> Result<Messages<Bytes>, EtcdError>),
    Bidirectional(fn(CallContext, RequestMessages) -> Messages<Bytes>),
}

pub(super) fn encoded<M: Message + 'static>(responses: Messages<M>) -> Messages<Bytes> {
    responses.map(|response| encode(&response?)).boxed()
}

pub(super) fn handler(call: Call) -> Handler {
    macro_rules! unary {
        ($handler:path) => {
            Handler::Unary(|ctx, request| {
                Ok($handler(ctx, decode(request)?)
                    .map(|response| encode(&response?).map(single))
                    .boxed())
            })
        };
    }
    macro_rules! server_stream {
        ($handler:path) => {
            Handler::ServerStream(|ctx, request| Ok(encoded($handler(ctx, decode(&request[..])?))))
        };
    }
    macro_rules! bidirectional {
        ($handler:path) => {
            Handler::Bidirectional(|ctx, requests| encoded($handler(ctx, requests.decoded())))
        };
    }
    match call {
        Call::Range => {
            Handler::Unary(|ctx, request| Ok(range::respond(ctx, decode(request)?).boxed()))
        }
        Call::Put => unary!(kv::put),
        Call::DeleteRange => unary!(kv::delete_range),
        Call::Txn => unary!(kv::txn),
        Call::Compact => unary!(kv::compact),
        Call::RangeStream => server_stream!(pages::range_stream),
        Call::LeaseGrant => unary!(lease::grant),
        Call::LeaseRevoke => unary!(lease::revoke),
        Call::LeaseTimeToLive => unary!(lease::time_to_live),
        Call::LeaseLeases => unary!(lease::leases),
        Call::LeaseKeepAlive => bidirectional!(lease::answers),
        Call::Watch => Handler::Bidirectional(|ctx, requests| {
            watch::broadcasts(ctx, requests.decoded()).map(|it| it?.encode()).boxed()
        }),
        Call::MemberList => unary!(members::list),
        Call::MemberAdd => unary!(members::add),
        Call::MemberRemove => unary!(members::remove),
        Call::MemberUpdate => unary!(members::update),
        Call::MemberPromote => unary!(members::promote),
        Call::AuthEnable => unary!(auth::enable),
        Call::AuthDisable => unary!(auth::disable),
        Call::AuthStatus => unary!(auth::status),
        Call::Authenticate => unary!(auth::authenticate),
        Call::UserAdd => unary!(auth::add_user),
        Call::UserGet => unary!(auth::user),
        Call::UserList => unary!(auth::users),
        Call::UserDelete => unary!(auth::delete_user),
        Call::UserChangePassword => unary!(auth::change_password),
        Call::UserGrantRole => unary!(auth::grant_role),
        Call::UserRevokeRole => unary!(auth::revoke_role),
        Call::RoleAdd => unary!(auth::add_role),
        Call::RoleGet => unary!(auth::role),
        Call::RoleList => unary!(auth::roles),
        Call::RoleDelete => unary!(auth::delete_role),
        Call::RoleGrantPermission => unary!(auth::grant_permission),
        Call::RoleRevokePermission => unary!(auth::revoke_permission),
        Call::Lock => unary!(lock::lock),
        Call::Unlock => unary!(lock::unlock),
        Call::Campaign => unary!(election::campaign),
        Call::Proclaim => unary!(election::proclaim),
        Call::Leader => unary!(election::leader),
        Call::Resign => unary!(election::resign),
        Call::Observe => server_stream!(election::observe),
        Call::Alarm => unary!(maintenance::alarm),
        Call::Status => unary!(maintenance::status),
        Call::Defragment => unary!(maintenance::defragment),
        Call::Hash => unary!(maintenance::hash),
        Call::HashKv => unary!(maintenance::hash_kv),
        Call::MoveLeader => unary!(maintenance::move_leader),
        Call::Downgrade => unary!(maintenance::downgrade),
        Call::Snapshot => server_stream!(maintenance::snapshot),
    }
}
