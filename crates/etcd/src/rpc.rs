//! etcd's services over gRPC.

mod health;
mod range;
mod router;
mod txn_size;

use std::sync::Arc;
use std::time::Instant;

use axum::body::Body;
use bytes::Bytes;
use futures::StreamExt as _;
use http::request::Parts;
use http::{Response, StatusCode};

use remora_access::Call;

use super::auth_interceptor::{CallContext, credential_of_rpc};
use super::context::EtcdContext;
use super::election;
use super::error::{Code, Result, http_status};
use super::framing::{Messages, RequestMessages, decode, encoded, streamed};
use super::lease;
use super::maintenance;
use super::pages;
use super::protocol::Protocol;
use super::require_leader::LeaderRequirement;
use super::unary::{self, Encoded, Reply};
use super::watch;
use txn_size::check_txn;

pub(super) use router::SERVICES;
pub use router::{GrpcRouter, Rpc};

/// Handles a call on this agent.
async fn serve(
    frontend: &Arc<EtcdContext>,
    call: Call,
    head: &Parts,
    body: Body,
) -> Result<Response<Body>> {
    let mut requests = RequestMessages::new(body, frontend.config.message_limit());
    let responses = match call {
        Call::LeaseKeepAlive => {
            let ctx = begin(frontend, call, head).await;
            ctx.map(|ctx| encoded(lease::answers(ctx, requests.decoded())))
        }
        Call::Watch => {
            let ctx = begin(frontend, call, head).await;
            ctx.map(|ctx| watch::broadcasts(ctx, requests.decoded()).map(|it| it?.encode()).boxed())
        }
        Call::RangeStream | Call::Observe | Call::Snapshot => {
            let request = requests.single().await?;
            begin(frontend, call, head).await.and_then(|ctx| start_stream(ctx, call, &request))
        }
        _ => {
            let mut request = requests.single().await?;
            let waits_for_others = matches!(call, Call::Lock | Call::Campaign);
            if call == Call::Txn {
                check_txn(&request)?;
            } else if waits_for_others {
                // A slice would keep the connection's buffer in memory for the whole wait.
                request = Bytes::copy_from_slice(&request);
            }
            drop(requests);
            let begun = Instant::now();
            let ctx = begin(frontend, call, head).await;
            let response = match ctx.and_then(|ctx| start_unary(ctx, call, request)) {
                Ok(reply) => reply.await,
                Err(error) => Err(error),
            };
            if !waits_for_others {
                frontend.grpc_requests.time(begun);
            }
            frontend.counts.handled.ended(call, response.as_ref().err().map(|error| error.code));
            return counted(frontend, response);
        }
    };
    counted(frontend, stream(frontend, call, head, responses))
}

fn start_unary(ctx: CallContext, call: Call, request: Bytes) -> Result<Reply> {
    match call {
        Call::Range => Ok(range::start(ctx, decode(request)?)),
        _ => unary::start(ctx, call, Encoded::Protobuf(request)),
    }
}

/// Decoding from a slice copies the request, so that a stream does not hold the receive buffer.
fn start_stream(ctx: CallContext, call: Call, request: &[u8]) -> Result<Messages<Bytes>> {
    Ok(match call {
        Call::Snapshot => encoded(maintenance::snapshot(ctx, decode(request)?)),
        Call::Observe => encoded(election::observe(ctx, decode(request)?)),
        _ => encoded(pages::range_stream(ctx, decode(request)?)),
    })
}

async fn begin(frontend: &Arc<EtcdContext>, call: Call, head: &Parts) -> Result<CallContext> {
    LeaderRequirement::of(&frontend.cluster, &head.headers, Protocol::Grpc).check()?;
    let credential = credential_of_rpc(&head.headers, &head.extensions);
    CallContext::begin(frontend, call, credential, &head.extensions).await
}

/// Returns the response with a stream. If the client requires a leader, it ends once there is none.
fn stream(
    frontend: &Arc<EtcdContext>,
    call: Call,
    head: &Parts,
    responses: Result<Messages<Bytes>>,
) -> Result<Response<Body>> {
    let handled = &frontend.counts.handled;
    let responses = responses.inspect_err(|error| handled.ended(call, Some(error.code)))?;
    let leader = LeaderRequirement::of(&frontend.cluster, &head.headers, Protocol::Grpc);
    Ok(streamed(handled.count_stream(call, leader.enforce(responses))))
}

/// Counts a response in the metrics of HTTP requests.
fn counted<T>(frontend: &EtcdContext, response: Result<T>) -> Result<T> {
    let status = response.as_ref().map_or_else(|error| http_of(error.code), |_| StatusCode::OK);
    frontend.grpc_requests.count(status);
    response
}

/// Returns the HTTP status for the metrics: that of a gRPC response itself is always 200.
fn http_of(code: Code) -> StatusCode {
    match code {
        Code::DeadlineExceeded | Code::ResourceExhausted | Code::Unimplemented => {
            StatusCode::INTERNAL_SERVER_ERROR
        }
        _ => http_status(code),
    }
}
