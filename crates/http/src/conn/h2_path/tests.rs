//! What an h2 server receives through `EscapePaths`.

use std::collections::VecDeque;
use std::io::Cursor;

use bytes::Bytes;
use futures::FutureExt as _;
use http::uri::PathAndQuery;
use proptest::collection::vec;
use proptest::prelude::*;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use remora_model::limits;

use super::{EscapePaths, encode_literal, percent_encode};
use crate::conn::h2_rewrite::huffman;

/// The client's preface, and an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const QUERY: &str = r#"/q?query=up{job="x"}"#;
const ESCAPED: &str = "/q?query=up{job=%22x%22}";
/// `:method: GET` and `:scheme: http`, from the static table.
const GET: &[u8] = b"\x82\x86";

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let len = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&len[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Returns a request without a body, in frames of at most `size` bytes.
fn request(stream: u32, block: &[u8], size: usize) -> Vec<u8> {
    let mut frames = Vec::new();
    for (n, chunk) in block.chunks(size).enumerate() {
        let (kind, flags) = if n == 0 { (1, 1) } else { (9, 0) };
        let end = if (n + 1) * size >= block.len() { 4 } else { 0 };
        frames.extend(frame(kind, flags | end, stream, chunk));
    }
    frames
}

/// Returns a request for each block.
fn requests(blocks: &[Vec<u8>]) -> Vec<u8> {
    let streams = (1..).step_by(2).zip(blocks);
    streams.flat_map(|(stream, block)| request(stream, block, limits::HTTP2_FRAME)).collect()
}

/// Encodes a string, with or without the Huffman code.
fn string(text: &str, is_coded: bool) -> Vec<u8> {
    let bytes = if is_coded { huffman::encode(text.as_bytes()) } else { text.into() };
    let mut string = encode_literal(0, &bytes).split_off(1);
    string[0] |= u8::from(is_coded) << 7;
    string
}

/// Returns the block of a GET that ends with a literal path.
fn get(name: &[u8], path: &str) -> Vec<u8> {
    [GET, name, &string(path, true)].concat()
}

/// Returns what is passed on if at most `piece` bytes arrive at once.
fn rewrite(sent: &[u8], piece: usize) -> Vec<u8> {
    let (mut client, server) = tokio::io::duplex(piece);
    let mut server = EscapePaths::new(server);
    let mut output = Vec::new();
    let write = async move { client.write_all(sent).await };
    let both = futures::future::try_join(write, server.read_to_end(&mut output));
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(both).unwrap();
    output
}

/// Returns the target and the header values of each request that h2 accepts. Panics if h2 closes
/// the connection.
fn accept(frames: &[u8]) -> Vec<String> {
    let sent = [PREFACE, frames].concat();
    let output = rewrite(&sent, sent.len());
    for piece in [1 + sent.len() / 500, 10 + sent.len() / 50] {
        assert!(rewrite(&sent, piece) == output, "pieces of {piece} bytes");
    }
    // The connection stays open, as that of a client that waits for responses.
    let (_client, idle) = tokio::io::duplex(1);
    let stream = tokio::io::join(Cursor::new(sent).chain(idle), tokio::io::sink());
    let handshake = h2::server::Builder::new()
        .max_header_list_size(u32::try_from(limits::HTTP_HEADERS).unwrap())
        .handshake::<_, Bytes>(EscapePaths::new(stream));
    let mut connection = handshake.now_or_never().unwrap().unwrap();
    let mut accepted = Vec::new();
    let mut open = Vec::new();
    while let Some(next) = connection.accept().now_or_never() {
        let (request, response) = next.expect("an open connection").expect("no connection error");
        let mut words = vec![request.uri().path_and_query().unwrap().as_str()];
        words.extend(request.headers().values().map(|value| value.to_str().unwrap()));
        if !request.body().is_end_stream() {
            words.push("(open)");
        }
        accepted.push(words.join(" "));
        open.push((request, response));
    }
    accepted
}

#[test]
fn exactly_the_visible_bytes_that_http_rejects_are_escaped() {
    for prefix in ["/", "/?", "/#", "/?#", "/#?"] {
        for byte in b'!'..=b'~' {
            let path = format!("{prefix}{}", char::from(byte));
            let is_valid = path.parse::<PathAndQuery>().is_ok();
            let expected = if is_valid { path.clone() } else { format!("{prefix}%{byte:02X}") };
            assert_eq!(percent_encode(path.as_bytes()), expected.as_bytes(), "{path}");
        }
    }
}

#[test]
fn a_path_that_is_not_utf8_is_escaped() {
    let block = |path: &[u8]| [GET, &encode_literal(0x04, path)].concat();
    let blocks = [block(b"/?q=\xf2\xe5"), block("/ä".as_bytes())];
    assert_eq!(accept(&requests(&blocks)), ["/?q=%F2%E5", "/ä"]);
}

#[test]
fn the_authority_of_a_unix_socket_is_accepted() {
    let block = [get(b"\x04", "/a"), encode_literal(0x01, b"tmp%2Fapp.sock")].concat();
    assert_eq!(accept(&requests(&[block])), ["/a"]);
}

#[test]
fn a_path_is_escaped_in_every_literal_form() {
    // Not inserted, never inserted and inserted, with either static index or a literal name.
    let mut names = vec![vec![0x04], vec![0x05], vec![0x14], vec![0x44], vec![0x45]];
    names.push([vec![0x00], string(":path", false)].concat());
    names.push([vec![0x40], string(":path", true)].concat());
    for (path, expected) in [(QUERY, ESCAPED), ("/<\"`>?<\"`>", "/%3C\"%60%3E?%3C%22`%3E")] {
        for name in &names {
            for is_coded in [false, true] {
                let field = [name.clone(), string(path, is_coded)].concat();
                // The last has a table size update, and `https` after the path.
                let blocks = [[GET, &field].concat(), [&b"\x20\x82"[..], &field, b"\x87"].concat()];
                assert_eq!(accept(&requests(&blocks)), [expected; 2], "{field:?}");
            }
        }
    }
}

#[test]
fn padding_priority_and_continuations_are_read() {
    let block = [get(b"\x44", QUERY), b"\0\x01a\x01<".to_vec()].concat();
    let expected = format!("{ESCAPED} <");
    let priority: &[u8] = b"\0\0\0\0\x10";
    let mut cases = vec![
        frame(1, 0x0d, 1, &[&[2][..], &block, &[0, 0]].concat()),
        frame(1, 0x25, 1, &[priority, &block].concat()),
        request(1, &block, block.len().div_ceil(limits::HTTP2_HEADER_FRAMES)),
    ];
    for at in 0..=block.len() {
        let first = [&[2][..], priority, &block[..at], &[0, 0]].concat();
        // A CONTINUATION frame has neither padding nor a priority, whatever its flags are.
        cases.push([frame(1, 0x29, 1, &first), frame(9, 0x2c, 1, &block[at..])].concat());
    }
    for frames in cases {
        assert_eq!(accept(&frames), [expected.as_str()], "{frames:?}");
    }
    assert_eq!(accept(&frame(1, 4, 1, &block)), [format!("{expected} (open)")]);
}

#[test]
fn a_block_that_outgrows_its_frame_is_continued() {
    // Around the lengths at which a string's length needs another byte, or a block another frame.
    for len in [126, 127, 128, 254, 255, 256, 16_378, 16_379, 16_511, 60_000] {
        let rest = "a".repeat(len - 121);
        let path = format!("/{}{rest}", "<".repeat(40));
        let expected = format!("/{}{rest}", "%3C".repeat(40));
        let blocks = [get(b"\x04", &path), get(b"\x04", "/next")];
        assert!(accept(&requests(&blocks)) == [expected.as_str(), "/next"], "{len}");
    }
}

#[test]
fn references_to_an_inserted_path_are_resolved() {
    let blocks = [
        get(b"\x44", QUERY),
        [GET, b"\xbe\x40\x01a\x01b"].concat(),
        [GET, b"\xbf\xbe"].concat(),
        // The entry as the name of other paths.
        get(b"\x0f\x30", "/a"),
        get(b"\x7f\x00", "/b"),
        get(b"\x7f\x01", "/other<"),
        [GET, b"\xbe"].concat(),
        [GET, b"\xbf\xc0"].concat(),
    ];
    let with_header = format!("{ESCAPED} b");
    let other = "/other%3C";
    let expected = [ESCAPED, &with_header, &with_header, "/a", "/b", other, other, "/b b"];
    assert_eq!(accept(&requests(&blocks)), expected);
}

#[test]
fn a_path_that_cannot_be_escaped_fails_only_its_request() {
    let cases = [
        ("shorter than the placeholder", get(b"\x44", "/abc<")),
        ("a literal scheme", [&b"\x82\x06\x04http\x44"[..], &string(QUERY, true)].concat()),
        ("a name from the dynamic table", get(b"\x7e", QUERY)),
        ("too long", [GET, b"\x04", &string(&format!("/{}", "<".repeat(22_000)), false)].concat()),
        ("not a visible byte", get(b"\x44", "/a space")),
    ];
    for (case, block) in cases {
        let first = get(b"\x44", "/first");
        let index = if case == "too long" { 0xbe } else { 0xbf };
        let frames = requests(&[first, block, [GET, &[index]].concat()]);
        assert!(rewrite(&[PREFACE, &frames].concat(), 1000).ends_with(&frames), "{case}");
        assert_eq!(accept(&frames), ["/first"; 2], "{case}");
    }
}

#[test]
fn other_frames_are_passed_on_unchanged_and_at_once() {
    let block = get(b"\x04", QUERY);
    let unfinished = frame(1, 0, 1, &block);
    let cases = [
        frame(1, 0x0c, 1, &[&[2][..], &get(b"\x44", "/\"a\"?`b`"), &[0, 0]].concat()),
        frame(0, 0, 1, &request(1, &block, 100))[..20].to_vec(),
        frame(1, 0x0c, 1, &[200, 1]),
        frame(1, 0x24, 1, &[&[0, 0, 0, 1, 0][..], &block].concat()),
        frame(1, 4, 1, &[0; limits::HTTP2_FRAME + 1])[..20].to_vec(),
        [unfinished.clone(), frame(0, 4, 1, b"")].concat(),
        [unfinished.clone(), frame(9, 4, 3, b"")].concat(),
        [unfinished, frame(9, 0, 1, b"").repeat(limits::HTTP2_HEADER_FRAMES - 1)].concat(),
    ];
    for frames in cases {
        let sent = [PREFACE, &frames].concat();
        let mut output: Vec<u8> = Vec::with_capacity(1000);
        EscapePaths::new(sent.as_slice()).read_buf(&mut output).now_or_never().unwrap().unwrap();
        assert_eq!(output, sent);
    }
}

/// An encoder that inserts every field and refers to it while it can, as Go's does.
#[derive(Default)]
struct Encoder {
    /// Newest first.
    table: VecDeque<(&'static str, String)>,
}

impl Encoder {
    fn encode(&mut self, name: &'static str, value: &str) -> Vec<u8> {
        if let Some(at) = self.table.iter().position(|entry| entry.0 == name && entry.1 == value) {
            let index = u8::try_from(62 + at).unwrap();
            return if index < 0x7f { vec![0x80 | index] } else { vec![0xff, index - 0x7f] };
        }
        self.table.push_front((name, value.to_owned()));
        while self.size() > limits::HPACK_TABLE {
            self.table.pop_back();
        }
        [vec![0x40], string(name, true), string(value, true)].concat()
    }

    fn size(&self) -> usize {
        self.table.iter().map(|(name, value)| 32 + name.len() + value.len()).sum()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn the_dynamic_table_stays_in_step_while_entries_are_evicted(
        choices in vec((0..16_usize, 0..16_usize, 1..=limits::HTTP2_HEADER_FRAMES), 100),
    ) {
        let mut encoder = Encoder::default();
        let mut frames = Vec::new();
        let mut expected = Vec::new();
        for (stream, (path, value, count)) in (1..).step_by(2).zip(choices) {
            let path = format!("/query?{}", ["\"", "a"][path % 2].repeat(path * 25));
            let value = "v".repeat(1 + value * 10);
            let path_field = encoder.encode(":path", &path);
            let block = [GET, &path_field, &encoder.encode("name", &value)].concat();
            frames.extend(request(stream, &block, block.len().div_ceil(count)));
            expected.push(format!("{} {value}", path.replace('"', "%22")));
        }
        prop_assert_eq!(accept(&frames), expected);
    }
}
