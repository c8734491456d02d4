//! The parts of an HTTP message in any version, and the interface of the two ends that exchange
//! them.

pub(crate) mod body;
pub(crate) mod failure;
pub(crate) mod grpc;
pub(crate) mod hash_key;
pub(crate) mod head;
pub(crate) mod repeatable;

use std::io;
use std::task::{Context, Poll};

use bytes::Bytes;
use h2::Reason;

use head::{Response, Trailers};

/// A piece of a body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Frame {
    Data(Bytes),
    /// The data that ends the message. It may be empty.
    Last(Bytes),
    /// The trailer fields, which end the message.
    Trailers(Trailers),
}

impl Frame {
    pub(crate) fn is_end(&self) -> bool {
        !matches!(self, Frame::Data(_))
    }

    pub(crate) fn size(&self) -> usize {
        match self {
            Frame::Data(bytes) | Frame::Last(bytes) => bytes.len(),
            Frame::Trailers(fields) => fields.size(),
        }
    }
}

/// Why a client or an instance cannot continue.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Break {
    /// It has closed its sending side in an orderly way.
    #[error("it closed the connection")]
    Closed,
    /// The connection was reset, or has failed in another way.
    #[error("{0}")]
    Failed(String),
    /// It has reset the HTTP/2 stream.
    #[error("it reset the stream with {0:?}")]
    StreamReset(Reason),
    /// It is closing the HTTP/2 connection, and has not processed the stream.
    #[error("it closed the connection")]
    GoAway,
    /// It has answered an HTTP/1 request with a frame of HTTP/2.
    #[error("it supports only HTTP/2")]
    Http2Only,
    /// It has violated the protocol.
    #[error("{0}")]
    Malformed(&'static str),
    /// Its message is valid, but the other end's version of HTTP cannot express it.
    #[error("{0}")]
    Untranslatable(&'static str),
}

impl From<io::Error> for Break {
    fn from(error: io::Error) -> Break {
        Break::Failed(remora_tls::tls_error_text(&error).unwrap_or_else(|| error.to_string()))
    }
}

impl From<h2::Error> for Break {
    fn from(error: h2::Error) -> Break {
        match error.reason() {
            // Streams that the peer has processed outlive its GOAWAY (RFC 9113, section 6.8).
            Some(_) if error.is_remote() && error.is_go_away() => Break::GoAway,
            Some(code) if error.is_remote() => Break::StreamReset(code),
            Some(_) => Break::Malformed("it violates the rules of HTTP/2"),
            None => Break::Failed(error.to_string()),
        }
    }
}

/// The client or the instance of one request. It sends one body and receives another.
pub(crate) trait Peer {
    /// Reads the next frame of the peer's body. Must not be called after the last one.
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Result<Frame, Break>>;

    /// Prepares for a pause in the calls of [`Peer::poll_frame`], during which the peer goes on sending.
    fn read_ahead(&mut self, _: &mut Context<'_>) {}

    /// Waits until [`Peer::push`] may be called.
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Break>>;

    /// Queues a frame for the peer.
    fn push(&mut self, frame: Frame) -> Result<(), Break>;

    /// Sends all that is queued.
    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Break>>;

    /// Waits until the peer closes or resets its side. Over HTTP/1, that shows in
    /// [`Peer::poll_frame`] instead until its body has been read.
    fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<Break>;

    /// Closes the sending side of an HTTP/1 connection. Does nothing over HTTP/2.
    fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<()>;
}

/// A peer that gets responses. It is used as a trait object, so that the router and the exchange
/// are compiled once for both versions of HTTP.
pub(crate) trait Client: Peer + Send {
    /// Queues the head of an interim or a final response.
    fn push_head(&mut self, response: Response) -> Result<(), Break>;
}
