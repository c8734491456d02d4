//! Requests between agents as parts of traces.
//!
//! A request may be followed by the header `traceparent` of its span. Older releases ignore what
//! follows a request, and send nothing there.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use opentelemetry::trace::SpanKind;

use remora_model::CallError;
use remora_rpc::{ConnectionPool, NotHandled, RpcChannel};
use remora_telemetry::{Span, Tracer};

use super::messages::{self, PeerResponse};

/// Sends a request to the agent at `to`, below the span that the running future works for. Like
/// [`ConnectionPool::call`], it queues the request before it returns.
pub fn call(
    pool: &ConnectionPool,
    to: SocketAddr,
    request: Bytes,
    within: Duration,
) -> impl Future<Output = Result<Bytes, CallError>> + Send + use<> {
    let span = Span::below_current(SpanKind::Client, || method(&request));
    let request = match &span {
        Some(span) => {
            describe(span, &request);
            span.set("server.address", to.ip().to_string());
            span.set("server.port", i64::from(to.port()));
            [&request, span.traceparent().as_bytes()].concat().into()
        }
        None => request,
    };
    let answer = pool.call(to, RpcChannel::Control, request, within);
    async move {
        let answer = answer.await;
        if let Some(span) = span {
            record(&span, answer.as_deref().ok());
        }
        answer
    }
}

/// Begins the span of a request from another agent. `rest` is what follows the message. Returns
/// none if the request is not part of a trace.
pub fn begin(tracer: &Tracer, request: &[u8], rest: &[u8]) -> Option<Span> {
    if rest.is_empty() || !tracer.is_on() {
        return None;
    }
    let span = tracer.begin(SpanKind::Server, str::from_utf8(rest).ok(), method(request))?;
    describe(&span, request);
    Some(span)
}

/// Answers a request within its span.
pub async fn answered(
    span: Span,
    answer: BoxFuture<'static, Result<Bytes, NotHandled>>,
) -> Result<Bytes, NotHandled> {
    let answer = span.scope(answer).await;
    record(&span, answer.as_deref().ok());
    answer
}

/// Returns the name of a request, in the form that gRPC's methods have.
fn method(request: &[u8]) -> String {
    match messages::request_kind(request) {
        Ok(kind) => format!("remora.Agent/{kind:?}"),
        Err(_) => "remora.Agent".to_owned(),
    }
}

fn describe(span: &Span, request: &[u8]) {
    span.set("rpc.system.name", "remora");
    span.set("rpc.method", method(request));
}

/// Marks the span as failed if there is no answer, or it says that nothing was done.
fn record(span: &Span, answer: Option<&[u8]>) {
    let failure = match answer.map(messages::decode) {
        None => "unanswered",
        Some(Err(_)) => "malformed",
        Some(Ok(PeerResponse::Failed(_))) => "failed",
        Some(Ok(PeerResponse::NotLeader)) => "not_leader",
        Some(Ok(PeerResponse::NoQuorum)) => "no_quorum",
        Some(Ok(PeerResponse::NotYet)) => "not_yet",
        Some(Ok(_)) => return,
    };
    span.fail(failure);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::messages::PeerRequest;

    #[test]
    fn an_older_release_reads_a_traced_request() {
        let parent = b"00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let request = messages::encode(&PeerRequest::Renew { request: vec![7; 3] });
        let traced = [&request, &parent[..]].concat();
        // Older releases have only `decode`.
        for decoded in [messages::decode(&request), messages::decode(&traced)] {
            assert!(matches!(decoded, Ok(PeerRequest::Renew { request }) if request == [7; 3]));
        }
        assert_eq!(messages::decode_request(&traced).unwrap().1, parent);
        assert!(messages::decode_request(&request).unwrap().1.is_empty());
    }
}
