//! HTTP/1 message heads: which are rejected, hop-by-hop headers, and where a body ends.

use std::net::{IpAddr, Ipv4Addr};

use remora_model::limits;

use crate::message::Break;
use crate::message::body::{Body, Framing};
use crate::message::failure::Failure;
use crate::message::head::{
    Hop, Request, Response, ResponseContext, Version, Via, request, response,
};

fn read(head: &str) -> Result<Request, Failure> {
    let hop = Hop {
        client: IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)),
        client_text: "10.0.0.1".parse().unwrap(),
        service: "api",
        via: &Via::new("here:1"),
        is_secure: false,
        hash_on: None,
    };
    let (len, request) = request(head.as_bytes(), &hop)?.expect("the head is whole");
    assert_eq!(len, head.find("\r\n\r\n").unwrap() + 4);
    Ok(request)
}

/// Returns the response to a request. Both heads are given without their empty line.
fn read_response(request_head: &str, head: &str) -> Result<Response, Break> {
    let request = read(&format!("{request_head}\r\nHost: a\r\n\r\n")).unwrap();
    let context = ResponseContext {
        request: &request,
        via: &Via::new("here:1"),
        is_read: true,
        awaits_continue: false,
    };
    let head = format!("{head}\r\n\r\n");
    let (len, response) = response(head.as_bytes(), context)?.expect("the head is whole");
    assert_eq!(len, head.len());
    Ok(response)
}

/// Returns the first line of the forwarded request, and its Host.
fn target(head: &str) -> (String, String) {
    let request = read(head).unwrap();
    let text = String::from_utf8(request.head.into_text()).unwrap();
    let host = text.lines().find_map(|line| line.strip_prefix("Host: ")).unwrap_or_default();
    (text.lines().next().unwrap().to_owned(), host.to_owned())
}

#[test]
fn a_url_becomes_a_path_and_a_host_without_userinfo() {
    for (line, first, host) in [
        ("GET http://u:p@h:8/a?b HTTP/1.1", "GET /a?b HTTP/1.1", "h:8"),
        ("GET http://h?b HTTP/1.1", "GET /?b HTTP/1.1", "h"),
        ("GET HTTPS://[::1]:80 HTTP/1.1", "GET / HTTP/1.1", "[::1]:80"),
        ("OPTIONS http://h HTTP/1.1", "OPTIONS * HTTP/1.1", "h"),
        ("GET /?to=http://u@h/ HTTP/1.1", "GET /?to=http://u@h/ HTTP/1.1", "x"),
        ("OPTIONS * HTTP/1.1", "OPTIONS * HTTP/1.1", "x"),
    ] {
        let head = format!("{line}\r\nHost: x\r\n\r\n");
        assert_eq!(target(&head), (first.to_owned(), host.to_owned()), "{line}");
    }
    let (_, host) = target("GET / HTTP/1.0\r\n\r\n");
    assert_eq!(host, "api", "a client of HTTP/1.0 may send none");
}

#[test]
fn a_request_with_ambiguous_framing_is_rejected() {
    for wrong in [
        "GET  / HTTP/1.1\r\nHost: a",
        "GET /a b HTTP/1.1\r\nHost: a",
        "GET /\x07 HTTP/1.1\r\nHost: a",
        "GET a HTTP/1.1\r\nHost: a",
        "GET / HTTP/2.0\r\nHost: a",
        "GET / HTTP/1.1",
        "GET / HTTP/1.1\r\nHost: a\r\nHost: a",
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: +5",
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5, 5",
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\nContent-Length: 6",
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Length : 5",
        "POST / HTTP/1.1\r\nHost: a\r\nX: 1\r\n Content-Length: 5",
        "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: gzip",
        "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked,",
        "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding:",
        "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked, gzip",
        "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: xchunked",
        "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: chunked",
        "POST / HTTP/1.0\r\nHost: a\r\nTransfer-Encoding: chunked",
    ] {
        let refused = read(&format!("{wrong}\r\n\r\n"));
        assert!(matches!(refused, Err(Failure::Malformed(_))), "{wrong}: {refused:?}");
    }
}

#[test]
fn only_one_length_header_is_forwarded() {
    let request = read(
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\ntransfer-encoding: Chunked\r\n\r\n",
    );
    let request = request.unwrap();
    let text = String::from_utf8_lossy(&request.head.text()).into_owned();
    assert!(
        !text.contains("Content-Length") && text.contains("transfer-encoding: Chunked"),
        "{text}"
    );
    assert!(request.body == Body::CHUNKED && !request.client.keep_alive);
    let twice = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\nContent-Length: 5\r\n\r\n";
    let request = read(twice).unwrap();
    let text = String::from_utf8_lossy(&request.head.text()).into_owned();
    assert_eq!((text.matches("Content-Length").count(), request.body), (1, Body::Length(5)));
    // `Connection` cannot remove these fields.
    let named = "POST / HTTP/1.1\r\nHost: a\r\nConnection: Content-Length, Host\r\nContent-Length: 5\r\n\r\n";
    let text = String::from_utf8_lossy(&read(named).unwrap().head.into_text()).into_owned();
    assert!(text.contains("Host: a") && text.contains("Content-Length: 5"), "{text}");
}

#[test]
fn max_forwards_and_loops_stop_a_request() {
    let head = |method: &str, left| {
        format!("{method} / HTTP/1.1\r\nHost: a\r\nCookie: secret\r\nMax-Forwards: {left}\r\n\r\n")
    };
    for method in ["OPTIONS", "TRACE"] {
        let forwarded = read(&head(method, 3)).unwrap().head.into_text();
        assert!(String::from_utf8(forwarded).unwrap().contains("Max-Forwards: 2\r\n"));
    }
    assert_eq!(read(&head("OPTIONS", 0)).unwrap_err(), Failure::LastHop(Vec::new()));
    let Err(Failure::LastHop(shown)) = read(&head("TRACE", 0)) else { panic!("it goes on") };
    let shown = String::from_utf8(shown).unwrap();
    assert_eq!(shown, "TRACE / HTTP/1.1\r\nHost: a\r\nMax-Forwards: 0\r\n");
    let forwarded = read(&head("GET", 0)).unwrap().head.into_text();
    assert!(String::from_utf8(forwarded).unwrap().contains("Max-Forwards: 0\r\n"));
    for (via, passes, expected) in [
        ("Via: 1.0 b, 1.1 HERE:1 (x)\r\n", limits::PROXY_PASSES, Some(Failure::Loop)),
        ("Via: 1.1 here:1\r\n", limits::PROXY_PASSES - 1, None),
        ("Via: 1.1 there:1, 1.1 here:12\r\n", limits::PROXY_PASSES, None),
    ] {
        let head = format!("GET / HTTP/1.1\r\nHost: a\r\n{}\r\n", via.repeat(passes));
        assert_eq!(read(&head).err(), expected, "{passes} times {via}");
    }
}

#[test]
fn a_response_ends_where_its_request_and_its_fields_say() {
    use Framing::{Chunked, Length, UntilClose};
    const NEW: &str = "GET / HTTP/1.1";
    const OLD: &str = "GET / HTTP/1.0";
    const LONG: &str = "200 OK\r\nContent-Length: 9";
    const CHUNKED: &str = "200 OK\r\nTransfer-Encoding: chunked";
    for (line, head, body, framing, reusable, keep_alive) in [
        (NEW, LONG, Body::Length(9), Length(9), true, true),
        ("HEAD / HTTP/1.1", LONG, Body::EMPTY, Length(0), true, true),
        (NEW, "304 Not Modified\r\nContent-Length: 9", Body::EMPTY, Length(0), true, true),
        (NEW, "204 No Content", Body::EMPTY, Length(0), true, true),
        (NEW, CHUNKED, Body::CHUNKED, Chunked, true, true),
        (OLD, CHUNKED, Body::CHUNKED, UntilClose, true, false),
        (NEW, "200 OK", Body::UntilClose, Chunked, false, true),
        (OLD, "200 OK", Body::UntilClose, UntilClose, false, false),
        (OLD, LONG, Body::Length(9), Length(9), true, false),
        (NEW, "200\r\nContent-Length: 0\r\nConnection: close", Body::EMPTY, Length(0), false, true),
    ] {
        let output = read_response(line, &format!("HTTP/1.1 {head}")).unwrap();
        assert_eq!((output.body, output.framing), (body, framing), "{line}: {head}");
        assert_eq!((output.reusable, output.keep_alive), (reusable, keep_alive), "{line}: {head}");
    }
    let persistent = "GET / HTTP/1.0\r\nConnection: keep-alive";
    let output = read_response(persistent, "HTTP/1.0 200 OK\r\nContent-Length: 9").unwrap();
    assert!(output.keep_alive && !output.reusable);
    assert!(String::from_utf8(output.head.into_text()).unwrap().contains("Connection: keep-alive"));
    for wrong in [
        "ICY 200 OK",
        "HTTP/1.1 20",
        "HTTP/1.1 2000 OK",
        "HTTP/1.1  200",
        "SSH-2.0-x",
        "HTTP/1.1 200 OK\rSet-Cookie: a=b",
    ] {
        assert!(read_response(NEW, wrong).is_err(), "{wrong}");
    }
}

#[test]
fn the_method_the_host_and_the_version_of_a_request_are_checked() {
    for (head, expected) in [
        ("GE(T) / HTTP/1.1\r\nHost: a", None),
        ("GET / HTTP/1.1\r\nHost: a b/c", None),
        ("M-SEARCH * HTTP/1.1\r\nHost: [::1]:80", Some(Version::Http11)),
        ("GET / HTTP/1.2\r\nHost: a", Some(Version::Http11)),
    ] {
        let version = read(&format!("{head}\r\n\r\n")).ok().map(|request| request.client.version);
        assert_eq!(version, expected, "{head}");
    }
}

#[test]
fn the_fields_of_a_response_are_completed_and_repaired() {
    for (head, expected) in [
        ("HTTP/1.1 426 Upgrade Required\r\nUpgrade: TLS/1.3", "\r\nUpgrade: TLS/1.3\r\n"),
        ("HTTP/1.1 200 OK", "\r\nDate: "),
        ("HTTP/1.1 204 No Content\r\nDate: then", "\r\nDate: then\r\nVia: "),
        ("HTTP/1.0 200 OK", "\r\nVia: 1.0 here:1\r\n"),
        ("HTTP/1.2 200 OK", "\r\nVia: 1.1 here:1\r\n"),
        ("HTTP/1.1 200 OK\r\nX-Spaced : yes", "\r\nX-Spaced: yes\r\n"),
        ("HTTP/1.1 200 OK\r\nX-Folded: a\r\n\tb", "\r\nX-Folded: a b\r\n"),
    ] {
        let output = read_response("GET / HTTP/1.1", head).unwrap();
        let text = String::from_utf8(output.head.into_text()).unwrap();
        assert!(text.contains(expected), "{head} became {text}");
    }
}

#[test]
fn a_transfer_coding_needs_http11_at_both_ends() {
    const ENCODED: &str = "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip, chunked";
    let output = read_response("GET / HTTP/1.1", ENCODED).unwrap();
    assert!(
        String::from_utf8(output.head.into_text())
            .unwrap()
            .contains("Transfer-Encoding: gzip, chunked")
    );
    let to_old = read_response("GET / HTTP/1.0", ENCODED);
    assert!(matches!(to_old, Err(Break::Untranslatable(_))), "{to_old:?}");
    let from_old = read_response("GET / HTTP/1.1", "HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked");
    assert!(matches!(from_old, Err(Break::Malformed(_))), "{from_old:?}");
}

#[test]
fn the_port_of_a_host_is_a_number() {
    for (host, is_valid) in
        [("a:80", true), ("a:", true), ("[::a]", true), ("[::a]:x", false), ("a:x", false)]
    {
        let request = read(&format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n"));
        assert_eq!(request.is_ok(), is_valid, "{host}");
    }
}
