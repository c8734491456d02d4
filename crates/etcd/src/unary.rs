//! The handler of each call with one request and one response, for gRPC and the gateway alike.

use axum::body::Body;
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt as _, TryFutureExt as _};
use http::Response;
use prost::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;

use remora_access::Call;

use super::answer::Answer;
use super::auth;
use super::auth_interceptor::CallContext;
use super::election;
use super::error::{Code, EtcdError, Result};
use super::framing;
use super::json;
use super::kv;
use super::lease;
use super::lock;
use super::maintenance;
use super::members;

/// It is boxed, so that a put doesn't move as many bytes as the largest future has.
pub(super) type Reply = BoxFuture<'static, Result<Response<Body>>>;

/// A request as it has arrived. Its response gets the same encoding.
pub(super) enum Encoded<'a> {
    Protobuf(Bytes),
    Json(&'a [u8]),
}

/// Decodes the request and starts its handler.
pub(super) fn start(ctx: CallContext, call: Call, body: Encoded<'_>) -> Result<Reply> {
    match call {
        Call::Range => handle_answer(ctx, body, kv::range),
        Call::Put => handle(ctx, body, kv::put),
        Call::DeleteRange => handle_answer(ctx, body, kv::delete_range),
        Call::Txn => handle_answer(ctx, body, kv::txn),
        Call::Compact => handle(ctx, body, kv::compact),
        Call::LeaseGrant => handle(ctx, body, lease::grant),
        Call::LeaseRevoke => handle(ctx, body, lease::revoke),
        Call::LeaseTimeToLive => handle(ctx, body, lease::time_to_live),
        Call::LeaseLeases => handle(ctx, body, lease::leases),
        Call::MemberList => handle(ctx, body, members::list),
        Call::MemberAdd => handle(ctx, body, members::add),
        Call::MemberRemove => handle(ctx, body, members::remove),
        Call::MemberUpdate => handle(ctx, body, members::update),
        Call::MemberPromote => handle(ctx, body, members::promote),
        Call::AuthEnable => handle(ctx, body, auth::enable),
        Call::AuthDisable => handle(ctx, body, auth::disable),
        Call::AuthStatus => handle(ctx, body, auth::status),
        Call::Authenticate => handle(ctx, body, auth::authenticate),
        Call::UserAdd => handle(ctx, body, auth::add_user),
        Call::UserGet => handle(ctx, body, auth::user),
        Call::UserList => handle(ctx, body, auth::users),
        Call::UserDelete => handle(ctx, body, auth::delete_user),
        Call::UserChangePassword => handle(ctx, body, auth::change_password),
        Call::UserGrantRole => handle(ctx, body, auth::grant_role),
        Call::UserRevokeRole => handle(ctx, body, auth::revoke_role),
        Call::RoleAdd => handle(ctx, body, auth::add_role),
        Call::RoleGet => handle(ctx, body, auth::role),
        Call::RoleList => handle(ctx, body, auth::roles),
        Call::RoleDelete => handle(ctx, body, auth::delete_role),
        Call::RoleGrantPermission => handle(ctx, body, auth::grant_permission),
        Call::RoleRevokePermission => handle(ctx, body, auth::revoke_permission),
        Call::Lock => handle(ctx, body, lock::lock),
        Call::Unlock => handle(ctx, body, lock::unlock),
        Call::Campaign => handle(ctx, body, election::campaign),
        Call::Proclaim => handle(ctx, body, election::proclaim),
        Call::Leader => handle(ctx, body, election::leader),
        Call::Resign => handle(ctx, body, election::resign),
        Call::Alarm => handle(ctx, body, maintenance::alarm),
        Call::Status => handle(ctx, body, maintenance::status),
        Call::Defragment => handle(ctx, body, maintenance::defragment),
        Call::Hash => handle(ctx, body, maintenance::hash),
        Call::HashKv => handle(ctx, body, maintenance::hash_kv),
        Call::MoveLeader => handle(ctx, body, maintenance::move_leader),
        Call::Downgrade => handle(ctx, body, maintenance::downgrade),
        // Each transport starts the streams that it offers itself.
        Call::RangeStream | Call::LeaseKeepAlive | Call::Watch | Call::Observe | Call::Snapshot => {
            Err(EtcdError::new(Code::NotFound, "Not Found"))
        }
    }
}

fn handle<Q, A, F>(
    ctx: CallContext,
    body: Encoded<'_>,
    handler: impl FnOnce(CallContext, Q) -> F,
) -> Result<Reply>
where
    Q: Message + DeserializeOwned + Default,
    A: Message + Serialize + 'static,
    F: Future<Output = Result<A>> + Send + 'static,
{
    handle_answer(ctx, body, |ctx, request| handler(ctx, request).map_ok(Answer::from))
}

fn handle_answer<Q, A, F>(
    ctx: CallContext,
    body: Encoded<'_>,
    handler: impl FnOnce(CallContext, Q) -> F,
) -> Result<Reply>
where
    Q: Message + DeserializeOwned + Default,
    A: Message + Serialize + 'static,
    F: Future<Output = Result<Answer<A>>> + Send + 'static,
{
    match body {
        Encoded::Protobuf(body) => {
            let response = handler(ctx, framing::decode(body)?);
            Ok(response.map(|answer| answer?.into_grpc()).boxed())
        }
        Encoded::Json(body) => {
            let request = json::read(body, ctx.frontend.config.message_limit())?;
            let response = handler(ctx, request);
            Ok(response.and_then(Answer::into_json).boxed())
        }
    }
}
