//! Entry points for the fuzz targets in `fuzz/`.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::LazyLock;

use bytes::BytesMut;

use crate::config::HashOn;
use crate::listener::accept::proxy_header;
use crate::message::Frame;
use crate::message::body::{Body, Framing};
use crate::message::head::{self, Hop, Request, ResponseContext, Via};

static VIA: LazyLock<Via> = LazyLock::new(|| Via::new("remora"));

/// How the proxy finds the end of a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyEnd {
    Length(u64),
    LastChunk,
    Close,
}

/// A head that the proxy has accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardedHead {
    /// The length of the head that was received.
    pub consumed: usize,
    /// The head that is sent on.
    pub head: Vec<u8>,
    pub body: BodyEnd,
}

/// The part of a chunked body that has arrived.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Chunks {
    pub consumed: usize,
    pub content: Vec<u8>,
    pub is_complete: bool,
}

/// Parses a request head; none if it is incomplete or rejected.
pub fn forward_request(input: &[u8]) -> Option<ForwardedHead> {
    // A listener for every service runs this parser first.
    _ = head::destination(input, &hop(None));
    let (consumed, request) = parse_request(input)?;
    Some(ForwardedHead { consumed, body: body_end(&request.body), head: request.head.into_text() })
}

/// Parses the head of the response to a request; none if either is incomplete or rejected.
pub fn forward_response(request: &[u8], input: &[u8]) -> Option<ForwardedHead> {
    let (_, request) = parse_request(request)?;
    let context =
        ResponseContext { request: &request, via: &VIA, is_read: true, awaits_continue: false };
    let (consumed, response) = head::response(input, context).ok()??;
    let body = match response.framing {
        Framing::Length(length) => BodyEnd::Length(length),
        Framing::Chunked => BodyEnd::LastChunk,
        Framing::UntilClose => BodyEnd::Close,
    };
    Some(ForwardedHead { consumed, body, head: response.head.into_text() })
}

/// Parses a chunked body that arrives in these pieces; none if it is rejected.
pub fn read_chunks<'a>(pieces: impl Iterator<Item = &'a [u8]>) -> Option<Chunks> {
    let mut body = Body::CHUNKED;
    let mut chunks = Chunks::default();
    let mut input = BytesMut::new();
    for piece in pieces {
        input.extend_from_slice(piece);
        chunks.consumed += piece.len();
        while !body.is_complete() {
            match body.decode(&mut input).ok()? {
                Some(Frame::Data(data) | Frame::Last(data)) => chunks.content.extend(data),
                Some(Frame::Trailers(_)) | None => break,
            }
        }
    }
    chunks.consumed -= input.len();
    chunks.is_complete = body.is_complete();
    Some(chunks)
}

fn parse_request(input: &[u8]) -> Option<(usize, Request)> {
    let hash_on = HashOn::Cookie("session".to_owned());
    head::request(input, &hop(Some(&hash_on))).ok()?
}

fn hop(hash_on: Option<&HashOn>) -> Hop<'_> {
    Hop {
        client: Ipv4Addr::LOCALHOST.into(),
        client_text: http::HeaderValue::from_static("127.0.0.1"),
        service: "web",
        via: &VIA,
        is_secure: false,
        hash_on,
    }
}

fn body_end(body: &Body) -> BodyEnd {
    match body {
        Body::Length(length) => BodyEnd::Length(*length),
        Body::Chunked(_) => BodyEnd::LastChunk,
        Body::UntilClose => BodyEnd::Close,
    }
}

/// Reads a header of the PROXY protocol from the start of `input`. Returns none if it is rejected,
/// and otherwise the addresses of the client and of the listener, if it has any.
pub async fn read_proxy_header(input: &mut &[u8]) -> Option<Option<[SocketAddr; 2]>> {
    let addr = proxy_header::read(input).await.ok()?;
    Some(addr.map(|addr| [addr.client, addr.listener]))
}
