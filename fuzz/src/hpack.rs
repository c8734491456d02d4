//! HTTP/2 frames and HPACK, in which invalid authorities and paths are rewritten. A request that h2
//! accepts must not change.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::FutureExt;
use tokio::io::AsyncWriteExt;

use remora_http::fuzzing::{escape_paths, rewrite_authorities};

use super::{SEPARATOR, Target, piece_size, split_parts};

pub const HPACK: Target = Target {
    name: "hpack",
    run: rewrite,
    seeds,
    words: ":authority http:// #initially=[ \x01\x04 \x01\x0c \x01\x24 \x09\x04 \x41 \x40 \x3f",
};

/// The client's preface, and an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const HEADERS: u8 = 1;

fn rewrite(input: &[u8]) -> Option<()> {
    check_pieces(&[PREFACE, input].concat());
    let connection = frame_parts(input);
    let outputs = check_pieces(&connection);
    let originals = accept_requests(&connection);
    let mut is_accepted = !originals.is_empty();
    for rewritten in outputs.iter().filter(|rewritten| **rewritten != connection) {
        let requests = accept_requests(rewritten);
        for (stream, original) in &originals {
            // A rewritten request can open a stream on which a later frame is an error.
            assert!(requests.get(stream).is_none_or(|request| request == original));
        }
        is_accepted |= !requests.is_empty();
    }
    is_accepted.then_some(())
}

/// Rewrites a connection's authorities, and separately its paths, at once and in pieces.
fn check_pieces(connection: &[u8]) -> [Vec<u8>; 2] {
    let rewritten = rewrite_authorities(connection, connection.len());
    assert_eq!(rewritten.len(), connection.len());
    assert_eq!(rewrite_authorities(connection, piece_size(connection)), rewritten);
    let escaped = escape_paths(connection, connection.len());
    assert_eq!(escape_paths(connection, piece_size(connection)), escaped);
    [rewritten, escaped]
}

/// Turns each part (type, flags, payload) into a frame with a valid length and stream id.
fn frame_parts(input: &[u8]) -> Vec<u8> {
    let mut connection = PREFACE.to_vec();
    let mut requests = 0_u32;
    for part in split_parts(input) {
        let [kind, flags, payload @ ..] = part else { continue };
        requests += u32::from(*kind == HEADERS);
        connection.extend(&u32::try_from(payload.len()).unwrap().to_be_bytes()[1..]);
        connection.extend([*kind, *flags]);
        connection.extend((requests * 2).saturating_sub(1).to_be_bytes());
        connection.extend(payload);
    }
    connection
}

/// Returns the heads of the requests that h2 accepts, by stream.
fn accept_requests(bytes: &[u8]) -> BTreeMap<u32, String> {
    let (mut client, server) = tokio::io::duplex(bytes.len() + 1024);
    client.write_all(bytes).now_or_never().unwrap().unwrap();
    let handshake = h2::server::Builder::new().handshake::<_, Bytes>(server);
    let mut connection = handshake.now_or_never().unwrap().unwrap();
    let mut requests = BTreeMap::new();
    while let Some(Some(Ok((request, response)))) = connection.accept().now_or_never() {
        requests.insert(response.stream_id().as_u32(), format!("{:?}", request.into_parts().0));
    }
    requests
}

fn seeds() -> Vec<Vec<u8>> {
    let frames: [&[u8]; 9] = [
        // RFC 7541, appendix C.3.1 and C.4.1.
        b"\x01\x05\x82\x86\x84\x41\x0fwww.example.com",
        b"\x01\x05\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff",
        // Authorities that are URLs.
        b"\x01\x05\x82\x86\x84\x41\x15http://127.0.0.1:2379",
        b"\x01\x05\x82\x86\x84\x41\x91\x9d\x29\xad\x17\x18\x63\xc7\x8f\x0b\x97\xc8\xe9\xae\x82\xae\x43\xd3",
        // A table size update and a literal name; padding and priority.
        b"\x01\x05\x3f\xe1\x1f\x82\x86\x84\x40\x0a:authority\x04#a=b",
        b"\x01\x2d\x02\0\0\0\0\x10\x82\x86\x84\x41\x03a/b\0\0",
        // Paths to escape: not inserted, inserted, and inserted with a literal name.
        b"\x01\x05\x82\x86\x04\x07/?a=\"b\"\x41\x01a",
        b"\x01\x05\x82\x86\x44\x07/<a>`b`\x41\x01a",
        b"\x01\x05\x82\x40\x05:path\x07/?a=<b>\x87\x41\x01a",
    ];
    let by_index: &[u8] = b"\x01\x05\x82\x86\x84\xbe";
    let path_by_index: &[u8] = b"\x01\x05\x82\x86\xbf\xbe";
    let (others, inserted_paths) = frames.split_at(frames.len() - 2);
    let others = others.iter().map(|frame| [frame, by_index].join(SEPARATOR));
    let paths = inserted_paths.iter().map(|frame| [frame, by_index, path_by_index].join(SEPARATOR));
    others.chain(paths).collect()
}
