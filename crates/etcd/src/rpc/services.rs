//! The handler of each gRPC method, behind one interface of encoded messages.

use bytes::Bytes;
use futures::future::FutureExt as _;
use futures::stream::{BoxStream, StreamExt as _};
use prost::Message;

use remora_access::Call;

use super::range;
use super::request_body::{RequestMessages, decode};
use super::response_body::encode;
use crate::auth_interceptor::CallContext;
use crate::error::Result;
use crate::unary::{self, Encoded, Reply};
use crate::{election, lease, maintenance, pages, watch};

pub(super) type Messages<M> = BoxStream<'static, Result<M>>;

/// A handler, by the number of its requests and responses. Only decoding and encoding are compiled
/// for each method; everything around them exists once.
pub(super) enum Handler {
    Unary(fn(CallContext, Call, Bytes) -> Result<Reply>),
    ServerStream(fn(CallContext, Bytes) -> Result<Messages<Bytes>>),
    Bidirectional(fn(CallContext, RequestMessages) -> Messages<Bytes>),
}

pub(super) fn encoded<M: Message + 'static>(responses: Messages<M>) -> Messages<Bytes> {
    responses.map(|response| encode(&response?)).boxed()
}

pub(super) fn handler(call: Call) -> Handler {
    macro_rules! server_stream {
        ($handler:path) => {
            Handler::ServerStream(|ctx, request| Ok(encoded($handler(ctx, decode(&request[..])?))))
        };
    }
    match call {
        Call::Range => {
            Handler::Unary(|ctx, _, request| Ok(range::respond(ctx, decode(request)?).boxed()))
        }
        Call::RangeStream => server_stream!(pages::range_stream),
        Call::LeaseKeepAlive => {
            Handler::Bidirectional(|ctx, requests| encoded(lease::answers(ctx, requests.decoded())))
        }
        Call::Watch => Handler::Bidirectional(|ctx, requests| {
            watch::broadcasts(ctx, requests.decoded()).map(|it| it?.encode()).boxed()
        }),
        Call::Observe => server_stream!(election::observe),
        Call::Snapshot => server_stream!(maintenance::snapshot),
        _ => Handler::Unary(|ctx, call, body| unary::start(ctx, call, Encoded::Protobuf(body))),
    }
}
