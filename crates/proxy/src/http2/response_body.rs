//! The body of a response as it goes to a client of HTTP/2.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;

use remora_net::http::grpc_status;
use remora_telemetry::Span;

use super::grpc;
use super::instance_connection::Sender;
use super::stream_body::{BoxError, ReceivedBody};
use crate::traced;
use crate::upstream::{PickedInstance, Upstream};

/// The body of a response as it goes to the client.
#[derive(Default)]
pub(super) enum ResponseBody {
    #[default]
    Empty,
    /// A text from the proxy itself.
    Text(Bytes),
    Forwarded(Box<Forwarded>),
}

/// A body that comes from an instance.
pub(super) struct Forwarded {
    pub body: InstanceBody,
    /// The instance counts as busy until the end.
    pub picked: PickedInstance,
    pub upstream: Arc<Upstream>,
    pub is_grpc: bool,
    /// Ends the response early: the instance has left, or the upstream has ended.
    pub end: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// The connection to the instance, which counts the request until the end.
    pub connection: Option<Sender>,
    /// The body has been read to its end.
    pub is_complete: bool,
    /// The span of the request, which ends with the body.
    pub span: Option<Span>,
}

impl ResponseBody {
    /// Keeps the span of the request until the body ends.
    pub(super) fn set_span(&mut self, span: Span) {
        if let ResponseBody::Forwarded(forwarded) = self {
            forwarded.span = Some(span);
        }
    }
}

/// A body as it comes from an instance of either version.
pub(super) enum InstanceBody {
    Http1(Incoming),
    Http2(ReceivedBody),
}

impl Body for InstanceBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match self.get_mut() {
            InstanceBody::Http1(body) => Pin::new(body).poll_frame(cx).map_err(Into::into),
            InstanceBody::Http2(body) => Pin::new(body).poll_frame(cx).map_err(Into::into),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            InstanceBody::Http1(body) => body.is_end_stream(),
            InstanceBody::Http2(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            InstanceBody::Http1(body) => body.size_hint(),
            InstanceBody::Http2(body) => body.size_hint(),
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match self.get_mut() {
            ResponseBody::Empty => Poll::Ready(None),
            ResponseBody::Text(text) if text.is_empty() => Poll::Ready(None),
            ResponseBody::Text(text) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(text))))),
            ResponseBody::Forwarded(forwarded) => forwarded.poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            ResponseBody::Empty => true,
            ResponseBody::Text(text) => text.is_empty(),
            ResponseBody::Forwarded(forwarded) => forwarded.body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            ResponseBody::Empty => SizeHint::with_exact(0),
            ResponseBody::Text(text) => SizeHint::with_exact(text.len() as u64),
            ResponseBody::Forwarded(forwarded) => forwarded.body.size_hint(),
        }
    }
}

impl Forwarded {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else {
            ready!(self.end.as_mut().poll(cx));
            return Poll::Ready(Some(Err("the instance or the upstream was removed".into())));
        };
        if let Some(Ok(frame)) = &frame
            && let Some(trailers) = frame.trailers_ref()
            && self.is_grpc
            && let Some(status) = grpc_status(trailers)
        {
            self.upstream.meter.grpc_call(status);
            if let Some(span) = &self.span {
                traced::record_grpc(span, status);
            }
            self.upstream.record_outcome(&self.picked.target, grpc::outcome(status));
        }
        self.is_complete |= frame.is_none();
        Poll::Ready(frame)
    }
}

impl Drop for Forwarded {
    fn drop(&mut self) {
        if let Some(Sender::Http1(connection)) = self.connection.take()
            && (self.is_complete || self.body.is_end_stream())
        {
            self.picked.target.http2.put(self.upstream.now(), connection);
        }
    }
}
