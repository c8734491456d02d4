//! HTTP/1 heads and chunked bodies in the proxy. Whoever gets a forwarded message must find the
//! same end of it as the proxy, or a request could be smuggled.

use httparse::{EMPTY_HEADER, Header, Status};

use remora_proxy::fuzzing::{
    BodyEnd, ForwardedHead, forward_request, forward_response, read_chunks,
};

use super::{Target, piece_size, split_part, text_seeds};

pub const HEAD: Target = Target {
    name: "http1_head",
    run: forward_heads,
    seeds: head_seeds,
    words: "\r\n \r\n\r\n HTTP/1.0 HTTP/1.1 :// CONNECT OPTIONS h2c Proxy-Connection: TE: \
            Content-Length:5\r\n Transfer-Encoding:chunked\r\n Connection:close\r\n",
};

pub const CHUNKED: Target = Target {
    name: "http1_chunked",
    run: read_body,
    seeds: chunked_seeds,
    words: "\r\n 0\r\n\r\n ffffffffffffffff ;a=\"b\"",
};

fn forward_heads(input: &[u8]) -> Option<()> {
    let (request, response) = split_part(input);
    let forwarded = forward_request(request)?;
    let head = &request[..forwarded.consumed];
    assert_eq!(forward_request(head).as_ref(), Some(&forwarded), "the body changes the head");
    assert_eq!(forward_request(&head[..head.len() - 1]), None, "an incomplete head is accepted");
    check_head(&forwarded, |fields| {
        assert_eq!(values(fields, "host").len(), 1);
        assert_eq!(body_end(fields).unwrap_or(BodyEnd::Length(0)), forwarded.body);
    });
    if let Some(forwarded) = forward_response(request, response) {
        check_head(&forwarded, |fields| {
            let announced = body_end(fields);
            // A response to HEAD announces a body that it does not have.
            if let BodyEnd::Length(1..) = forwarded.body {
                assert_eq!(announced, Some(forwarded.body));
            }
        });
    }
    Some(())
}

/// Checks that a head is one line and a complete block of fields, which `check` gets.
fn check_head(forwarded: &ForwardedHead, check: impl FnOnce(&[Header<'_>])) {
    let head = &forwarded.head;
    let end = head.windows(2).position(|pair| pair == b"\r\n").unwrap();
    let is_control = |byte: &u8| byte.is_ascii_control() && *byte != b'\t';
    assert!(!head[..end].iter().any(is_control), "the first line has a control character");
    let block = &head[end + 2..];
    let mut space = vec![EMPTY_HEADER; block.len() / 4];
    let Ok(Status::Complete((len, fields))) = httparse::parse_headers(block, &mut space) else {
        panic!("the forwarded fields are malformed");
    };
    assert_eq!(len, block.len(), "the forwarded head ends early");
    check(fields);
}

fn values<'a>(fields: &[Header<'a>], name: &str) -> Vec<&'a [u8]> {
    let named = fields.iter().filter(|field| field.name.eq_ignore_ascii_case(name));
    named.map(|field| field.value).collect()
}

/// Returns the end of the body that the fields announce (RFC 9112, section 6.3).
fn body_end(fields: &[Header<'_>]) -> Option<BodyEnd> {
    let lengths = values(fields, "content-length");
    let codings = values(fields, "transfer-encoding");
    match (lengths.as_slice(), codings.last()) {
        ([], None) => None,
        ([length], None) => Some(BodyEnd::Length(str::from_utf8(length).unwrap().parse().unwrap())),
        ([], Some(codings)) => {
            let last = codings.rsplit(|byte| *byte == b',').next().unwrap().trim_ascii();
            let is_chunked = last.eq_ignore_ascii_case(b"chunked");
            Some(if is_chunked { BodyEnd::LastChunk } else { BodyEnd::Close })
        }
        _ => panic!("the forwarded head has two ways to end the body"),
    }
}

fn read_body(input: &[u8]) -> Option<()> {
    let chunks = read_chunks([input].into_iter());
    assert_eq!(read_chunks(input.chunks(piece_size(input))), chunks, "pieces change the result");
    let chunks = chunks.filter(|chunks| chunks.is_complete)?;
    // httparse may be stricter, but must not find another body.
    let (content, trailers) = decode_with_httparse(&input[..chunks.consumed])?;
    assert_eq!(content, chunks.content);
    let end = [b"\r\n", trailers].concat().windows(4).position(|four| four == b"\r\n\r\n");
    assert_eq!(end.map(|end| end + 2), Some(trailers.len()));
    Some(())
}

/// Returns the content of the chunks, and what follows the last one.
fn decode_with_httparse(mut body: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut content = Vec::new();
    loop {
        let (line, size) = httparse::parse_chunk_size(body).ok()?.unwrap();
        if size == 0 {
            return Some((content, &body[line..]));
        }
        let (data, rest) = body[line..].split_at(usize::try_from(size).unwrap());
        content.extend_from_slice(data);
        body = rest.strip_prefix(b"\r\n").unwrap();
    }
}

fn head_seeds() -> Vec<Vec<u8>> {
    text_seeds(&[
        "GET /a?b HTTP/1.1\r\nHost: web\r\nCookie: a=b; session=1\r\n\r\n\n~~\n\
         HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
        "POST http://user@web:80/a HTTP/1.1\r\nTransfer-Encoding: gzip, chunked\r\n\
         Expect: 100-continue\r\n\r\n\n~~\nHTTP/1.1 100 Continue\r\n\r\n",
        "PUT / HTTP/1.0\r\nContent-Length: 5\r\nConnection: keep-alive, x-hop\r\nX-Hop: 1\r\n\r\n\
         hello\n~~\nHTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: web\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n\n~~\n\
         HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n\r\n",
        "TRACE * HTTP/1.1\r\nHost: web\r\nMax-Forwards: 1\r\nVia: 1.1 other\r\n\
         X-Forwarded-For: 10.0.0.1\r\nX-Forwarded-Proto: https\r\n\r\n\n~~\nHTTP/1.0 200\r\n\r\n",
        "HEAD / HTTP/1.1\nHost: web\n\n\n~~\nHTTP/1.1 304 Not Modified\nConnection: close\n\n",
        "CONNECT web:80 HTTP/1.1\r\nHost: web\r\n\r\n",
    ])
}

fn chunked_seeds() -> Vec<Vec<u8>> {
    text_seeds(&[
        "0\r\n\r\n",
        "5\r\nhello\r\n0A ;a=\"b\"\r\n, 90123456\r\n0\r\nX-Sum: 1\r\n\r\nGET /",
    ])
}
