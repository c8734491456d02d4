//! HTTP/2 frames cut at any byte: the `:authority` header is rewritten, everything else unchanged.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::{io, iter};

use bytes::Bytes;
use http::{Request, Uri};
use http_body_util::Full;
use hyper_util::rt::{TokioExecutor, TokioIo};
use proptest::collection::vec;
use proptest::prelude::*;
use tokio::io::{AsyncRead, AsyncReadExt as _, ReadBuf};

use remora_model::limits;

use super::{Authorities, Reader, authority, is_placeholder};
use crate::conn::h2_rewrite::frames::Frames;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const URL: &[u8] = b"http://127.0.0.1:2379";

fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    let len = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&len[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
}

/// Encodes a string of less than 127 bytes without Huffman code.
fn plain(text: &[u8]) -> Vec<u8> {
    [&[u8::try_from(text.len()).unwrap()], text].concat()
}

/// Returns what is passed on if all bytes arrive at once.
fn at_once(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    let (gone, _) = Frames::default().pass(&mut bytes, &mut Authorities, &mut Default::default());
    assert_eq!(gone, bytes.len(), "whole frames go on");
    bytes
}

/// Returns the header block after rewriting.
fn rewritten(block: &[u8]) -> Vec<u8> {
    let sent = [PREFACE, &frame(1, 4, block)].concat();
    at_once(&sent).split_off(PREFACE.len() + 9)
}

#[test]
fn an_invalid_authority_is_overwritten_in_every_literal_form() {
    let stand_in = b"-@-------------------";
    for text in
        [URL, b"#initially=[a:1;b:12]", b"/run/etcd/sock/et.sck", b"caf\xc3\xa9:237900000000000"]
    {
        assert_eq!(text.len(), stand_in.len());
        // Literals that are added to the dynamic table, not added and never added; then two with a
        // literal name.
        for head in [&[0x41][..], &[0x01], &[0x11], b"\x40\x0a:authority", b"\0\x0a:authority"] {
            let block = |text: &[u8]| [b"\x82\x86", head, &plain(text), b"\x84\xbe"].concat();
            assert_eq!(rewritten(&block(text)), block(stand_in), "{head:?}");
        }
    }
    assert!(is_placeholder("-@-------------------") && is_placeholder("-@-"));
    for host in ["", "-", "-@", "-@-a", "a@b", "127.0.0.1:2379"] {
        assert!(!is_placeholder(host), "{host}");
    }
}

/// A URL and the name `:authority` as Go's encoder sends them.
const URL_IN_CODE: &[u8] = b"\x8f\x9d\x29\xae\xe3\x0c\x04\x4e\xae\x05\xc0\xb8\x6e\x09\x97\x5f";
const NAME_IN_CODE: &[u8] = b"\x88\xb8\x3b\x53\x39\xec\x32\x7d\x7f";

#[test]
fn a_huffman_coded_authority_is_replaced_at_the_same_length() {
    let plain = plain(b"-@-------------");
    assert_eq!(rewritten(&[&[0x41], URL_IN_CODE].concat()), [&[0x41], &plain[..]].concat());
    let literal = [&[0x40], NAME_IN_CODE].concat();
    let rewritten = rewritten(&[&literal, URL_IN_CODE].concat());
    assert_eq!(rewritten, [literal, plain].concat());
    // A truncated code, and one that is longer than its text: its replacement would make the entry
    // in hyper's table longer than the client's.
    for block in [&b"\x41\x83\x9d\x29\xae\x84"[..], b"\x41\x84\xff\xff\xff\xf3"] {
        assert_eq!(self::rewritten(block), block);
    }
}

#[test]
fn a_valid_authority_is_unchanged() {
    let all = ["127.0.0.1:2379", "[::1]:2379", "etcd.example", "user@host", "a", "-@--"];
    for text in all {
        let block = [&[0x41][..], &plain(text.as_bytes())].concat();
        assert_eq!(rewritten(&block), block, "{text}");
    }
    // A text that is too short to be replaced, a path, and another header field.
    for block in [&b"\x41\x02/a"[..], b"\x44\x04/a/b", b"\x40\x01a\x03/a/"] {
        assert_eq!(rewritten(block), block);
    }
}

#[test]
fn padding_and_priority_are_not_parsed_as_fields() {
    let literal = [&[0x41][..], &plain(URL)].concat();
    let payload = [&[3, 0, 0, 0, 0, 9], &literal[..], &[0x41, 3, b'/']].concat();
    let sent = [PREFACE, &frame(1, 0x2c, &payload)].concat();
    let received = at_once(&sent);
    assert!(received.ends_with(b"-@-------------------\x41\x03/"), "{received:?}");
    assert_eq!(received.len(), sent.len());
    for broken in [frame(1, 8, &[]), frame(1, 8, &[200, 1]), frame(1, 0x20, &[0, 0])] {
        let sent = [PREFACE, &broken].concat();
        assert_eq!(at_once(&sent), sent);
    }
}

#[test]
fn a_frame_that_is_too_long_is_not_buffered() {
    let (len, none) = (limits::HTTP2_FRAME + 1, Vec::new());
    let head = u32::try_from(len).unwrap().to_be_bytes();
    let mut sent = [PREFACE, &head[1..], &[1, 4, 0, 0, 0, 1], b"\x41\x15http:", &none].concat();
    assert_eq!(
        Frames::default().pass(&mut sent, &mut Authorities, &mut Default::default()).0,
        sent.len()
    );
}

/// A stream that returns one piece per read.
struct Pieces(Vec<Vec<u8>>);

impl AsyncRead for Pieces {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(piece) = self.0.first_mut() {
            let len = piece.len().min(buf.remaining());
            buf.put_slice(&piece.drain(..len).collect::<Vec<u8>>());
            if piece.is_empty() {
                self.0.remove(0);
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// Returns everything that a reader with buffers of `room` bytes reads.
fn read(pieces: Vec<Vec<u8>>, room: usize) -> Vec<u8> {
    let (mut stream, mut reader) = (Pieces(pieces), Reader::default());
    let mut cx = Context::from_waker(std::task::Waker::noop());
    let mut all = Vec::new();
    loop {
        let mut space = vec![0; room];
        let mut buf = ReadBuf::new(&mut space);
        assert!(reader.poll_read(&mut stream, &mut cx, &mut buf).is_ready());
        if buf.filled().is_empty() {
            return all;
        }
        all.extend_from_slice(buf.filled());
    }
}

fn cut(bytes: &[u8], lengths: &[usize]) -> Vec<Vec<u8>> {
    let mut rest = bytes;
    let mut pieces = Vec::new();
    for len in lengths.iter().copied().chain(iter::repeat(usize::MAX)) {
        if rest.is_empty() {
            break;
        }
        let (piece, others) = rest.split_at(len.min(rest.len()));
        pieces.push(piece.to_vec());
        rest = others;
    }
    pieces
}

fn any_frame() -> impl Strategy<Value = Vec<u8>> {
    let authority =
        prop_oneof![Just(URL.to_vec()), Just(b"a.example:1".to_vec()), vec(any::<u8>(), 0..40)];
    let literal = (prop_oneof![Just(0x41), Just(0x01), Just(0x44)], authority)
        .prop_map(|(head, text)| [vec![0x83, head], plain(&text), vec![0x84]].concat());
    let payload = prop_oneof![literal, vec(any::<u8>(), 0..60)];
    (prop_oneof![Just(1), 0..10_u8], any::<u8>(), payload)
        .prop_map(|(kind, flags, payload)| frame(kind, flags, &payload))
}

proptest! {
    #[test]
    fn the_output_does_not_depend_on_how_the_input_is_split(
        frames in vec(any_frame(), 0..6),
        lengths in vec(1..30_usize, 0..40),
        room in 1..40_usize,
    ) {
        let sent = [PREFACE.to_vec(), frames.concat()].concat();
        let whole = at_once(&sent);
        prop_assert_eq!(read(cut(&sent, &lengths), room), whole);
    }

    #[test]
    fn garbage_keeps_its_length(
        garbage in vec(any::<u8>(), 0..300),
        lengths in vec(1..30_usize, 0..40),
        is_http2 in any::<bool>(),
    ) {
        let sent = if is_http2 { [PREFACE, &garbage].concat() } else { garbage };
        let received = read(cut(&sent, &lengths), 50);
        prop_assert_eq!(received.len(), sent.len());
        if !is_http2 {
            prop_assert_eq!(received, sent);
        }
    }

    #[test]
    fn the_search_of_any_block_terminates(block in vec(any::<u8>(), 0..200)) {
        if let Some(literal) = authority(&block) {
            prop_assert!(literal.value.end <= block.len());
            literal.text(&block);
        }
    }
}

/// Requests of hyper's own client pass unchanged, with a Huffman-coded or an indexed authority.
#[tokio::test(start_paused = true)]
async fn a_client_with_good_authorities_is_not_touched() {
    const END: &[u8] = b"that was all";
    let (client, mut server) = tokio::io::duplex(1024 * 1024);
    let shaken = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(client));
    let (mut requests, connection) = shaken.await.expect("nothing is waited for");
    tokio::spawn(connection);
    let mut answers = Vec::new();
    for n in 0..40 {
        let long = "x/y?".repeat(if n == 7 { 9000 } else { n });
        let uri: Uri = format!("http://host{}.example:23{n}/a/b", n % 3).parse().expect("a URI");
        let body = if n == 39 { END } else { b"" };
        let request = Request::post(uri).header("x-long", long).header("x-url", "http://a:1");
        let request = request.body(Full::new(Bytes::from_static(body))).expect("a request");
        answers.push(tokio::spawn(requests.send_request(request)));
    }
    let mut sent = Vec::new();
    while !sent.ends_with(END) {
        assert!(server.read_buf(&mut sent).await.expect("read") > 0);
    }
    assert_eq!(at_once(&sent), sent);
}
