//! The instance of a request, over the version of HTTP that it supports.

use std::task::{Context, Poll, ready};

use super::http1::Http1Peer;
use super::http2::Http2Peer;
use crate::message::body::{Body, Framing};
use crate::message::head::{self, Head, Request, Response, ResponseContext};
use crate::message::{Break, Peer};
use crate::transport::socket::{HeadError, Socket};
use crate::transport::stream::Stream;

/// The instance's side of one attempt.
pub(crate) enum EndpointPeer {
    Http1(Http1Peer),
    Http2(Http2Peer),
}

impl EndpointPeer {
    /// Queues the head of the request on an HTTP/1 connection.
    pub(crate) fn http1(stream: Stream, head: &Head, request: &Request) -> EndpointPeer {
        let mut peer = Http1Peer::new(Socket::new(stream));
        peer.socket.queue_owned(head.text().into_owned());
        peer.outgoing = match request.body {
            Body::Length(length) => Framing::Length(length),
            Body::Chunked(_) | Body::UntilClose => Framing::Chunked,
        };
        // Until the head of the response is read, its body is unknown.
        peer.incoming = Body::UntilClose;
        EndpointPeer::Http1(peer)
    }

    /// Reads the head of the next response, which may be an interim one.
    pub(crate) fn poll_response(
        &mut self,
        cx: &mut Context<'_>,
        context: ResponseContext<'_>,
    ) -> Poll<Result<Response, Break>> {
        let peer = match self {
            EndpointPeer::Http1(peer) => peer,
            EndpointPeer::Http2(peer) => return peer.poll_response(cx, context),
        };
        let read = ready!(peer.socket.poll_head(cx, |input| head::response(input, context)));
        let response = read.map_err(|error| match error {
            HeadError::Broken(cause) | HeadError::Malformed(cause) => cause,
            HeadError::TooLarge => Break::Malformed("the head of its response is too large"),
        })?;
        if response.is_final() {
            peer.incoming = response.body.clone();
        }
        Poll::Ready(Ok(response))
    }

    /// Returns whether any of the request has left.
    pub(crate) fn has_request(&self) -> bool {
        match self {
            EndpointPeer::Http1(peer) => peer.socket.has_written,
            EndpointPeer::Http2(peer) => peer.is_open(),
        }
    }

    /// Returns whether a part of a response's head has arrived.
    pub(crate) fn has_partial_head(&self) -> bool {
        matches!(self, EndpointPeer::Http1(peer) if peer.socket.input.starts_with(b"H"))
    }

    /// Lets the instance see what has happened to the client.
    pub(crate) fn abort(&mut self, cause: &Break) {
        match (self, cause) {
            (EndpointPeer::Http1(_), Break::Closed | Break::Malformed(_)) => {}
            (EndpointPeer::Http1(peer), _) => peer.socket.stream.reset_at_end(),
            (EndpointPeer::Http2(peer), Break::StreamReset(code)) => peer.reset(*code),
            (EndpointPeer::Http2(peer), _) => peer.reset(h2::Reason::CANCEL),
        }
    }

    /// Returns the operations that both versions of HTTP share.
    pub(crate) fn peer(&mut self) -> &mut dyn Peer {
        match self {
            EndpointPeer::Http1(peer) => peer,
            EndpointPeer::Http2(peer) => peer,
        }
    }
}
