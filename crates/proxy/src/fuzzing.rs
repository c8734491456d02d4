//! Entry points for the fuzz targets in `fuzz/`.

use std::net::Ipv4Addr;

use super::body::Body;
use super::config::HashOn;
use super::head::{self, Hop, Request};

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
    _ = head::destination(input);
    let (consumed, request) = parse_request(input)?;
    Some(ForwardedHead { consumed, body: body_end(&request.body), head: request.head })
}

/// Parses the head of the response to a request; none if either is incomplete or rejected.
pub fn forward_response(request: &[u8], input: &[u8]) -> Option<ForwardedHead> {
    let (_, request) = parse_request(request)?;
    let (consumed, response) = head::response(input, &request, true).ok()??;
    Some(ForwardedHead { consumed, body: body_end(&response.body), head: response.head })
}

/// Parses a chunked body that arrives in these pieces; none if it is rejected.
pub fn read_chunks<'a>(pieces: impl Iterator<Item = &'a [u8]>) -> Option<Chunks> {
    let mut body = Body::CHUNKED;
    let mut chunks = Chunks::default();
    for piece in pieces {
        let consumed = body.take(piece, |data| chunks.content.extend_from_slice(data)).ok()?;
        chunks.consumed += consumed;
    }
    chunks.is_complete = body.is_complete();
    Some(chunks)
}

fn parse_request(input: &[u8]) -> Option<(usize, Request)> {
    let hash_on = HashOn::Cookie("session".to_owned());
    let hop = Hop {
        client: Ipv4Addr::LOCALHOST.into(),
        service: "web",
        via: "remora",
        is_secure: false,
        hash_on: Some(&hash_on),
    };
    head::request(input, &hop).ok()?
}

fn body_end(body: &Body) -> BodyEnd {
    match body {
        Body::Length(length) => BodyEnd::Length(*length),
        Body::Chunked(_) => BodyEnd::LastChunk,
        Body::UntilClose => BodyEnd::Close,
    }
}
