//! Applies the header rules to the messages of HTTP/2, and builds those to send (RFC 9113, section 8).

use bytes::Bytes;
use http::header::{CONTENT_TYPE, COOKIE, HOST};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, request, response};
use httparse::Header;

use remora_http::{is_placeholder_authority, url};

use crate::message::failure::Failure;
use crate::message::head::{
    self, Head, Hop, Received, Recipient, Request, RequestLine, Response, ResponseContext,
    StatusLine, Version,
};
use crate::message::{Break, grpc};
use crate::upstream::Upstream;

/// Room for the fields that the proxy adds to a request.
const ADDED_FIELDS: usize = 6;

pub(crate) fn host(head: &request::Parts) -> Option<&[u8]> {
    // `Host` has no user information (RFC 9110, section 7.2).
    let authority = head.uri.authority().map(Authority::as_str);
    let authority = authority.filter(|authority| !is_placeholder_authority(authority));
    let authority = authority.and_then(|authority| authority.rsplit('@').next());
    authority.map(str::as_bytes).or_else(|| head.headers.get(HOST).map(HeaderValue::as_bytes))
}

/// Describes the client of a request that is not forwarded.
pub(crate) fn recipient(head: &request::Parts) -> Recipient {
    let kind = head.headers.get(CONTENT_TYPE);
    Recipient {
        version: Version::Http2,
        is_head: head.method == Method::HEAD,
        is_grpc: kind.is_some_and(|kind| grpc::is_content_type(kind.as_bytes())),
        keep_alive: true,
    }
}

pub(crate) fn from_request(
    head: &request::Parts,
    has_frames: bool,
    hop: &Hop<'_>,
) -> Result<Request, Failure> {
    // HTTP/2 may split the cookies into several fields, which HTTP/1 does not allow.
    let cookies: Vec<&[u8]> =
        head.headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
    let cookie = cookies.join(&b"; "[..]);
    let host = host(head).map(|value| (Header { name: "host", value }, None));
    let cookie = (!cookies.is_empty()).then_some((Header { name: "cookie", value: &cookie }, None));
    let others = head.headers.iter().filter(|(name, _)| !matches!(**name, HOST | COOKIE));
    let capacity = head.headers.len() + ADDED_FIELDS;
    let mut both = (Vec::with_capacity(capacity), Vec::with_capacity(capacity));
    both.extend(host.into_iter().chain(others.map(borrow)).chain(cookie));
    let target = head.uri.path_and_query();
    let line = RequestLine {
        method: head.method.as_str().as_bytes(),
        target: target.map_or("/", PathAndQuery::as_str).as_bytes(),
        version: Version::Http2,
    };
    // The rules rewrite any other target.
    let start = target.filter(|_| line.target.starts_with(b"/")).map(|target| {
        Head::http2(Some((head.method.clone(), target.clone())), HeaderMap::with_capacity(capacity))
    });
    line.forward(Received { fields: &both.0, originals: &both.1, has_frames }, start, hop)
}

pub(crate) fn from_response(
    head: &response::Parts,
    has_frames: bool,
    context: ResponseContext<'_>,
) -> Result<Response, Break> {
    let (fields, originals): (Vec<_>, Vec<_>) = head.headers.iter().map(borrow).unzip();
    let line = StatusLine { status: head.status.as_u16(), text: None, version: Version::Http2 };
    line.forward(Received { fields: &fields, originals: &originals, has_frames }, context)
}

pub(crate) fn from_trailers(mut trailers: HeaderMap) -> Head {
    let dropped = trailers.keys().filter(|name| !head::is_end_to_end_trailer(name.as_str()));
    for name in dropped.cloned().collect::<Vec<_>>() {
        trailers.remove(name);
    }
    Head::http2(None, trailers)
}

fn borrow<'h>(field: (&'h HeaderName, &'h HeaderValue)) -> (Header<'h>, head::Original<'h>) {
    (Header { name: field.0.as_str(), value: field.1.as_bytes() }, Some(field))
}

/// Returns the request for an instance. Its target includes scheme and host, and some servers
/// reject a scheme that does not match the connection.
pub(crate) fn to_request(
    head: &Head,
    request: &Request,
    upstream: &Upstream,
) -> Result<http::Request<()>, Failure> {
    if request.is_encoded {
        return Err(Failure::Unsupported(
            "the instance supports only HTTP/2, which has no Transfer-Encoding",
        ));
    }
    let convert = || {
        let (method, path) = match head {
            Head::Http2(head) => head.line.clone()?,
            Head::Text(_) => {
                let (method, target) = head.method_and_target();
                (Method::from_bytes(method).ok()?, path_and_query(Bytes::copy_from_slice(target))?)
            }
        };
        let mut headers = head.clone().into_map(true)?;
        let host = headers.remove(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
        let host = host.or_else(|| upstream.config.service.parse().ok())?;
        let scheme = if upstream.connector.tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP };
        let uri =
            Uri::builder().scheme(scheme).authority(host).path_and_query(path).build().ok()?;
        let mut request = http::Request::new(());
        *request.method_mut() = method;
        *request.uri_mut() = uri;
        *request.version_mut() = http::Version::HTTP_2;
        *request.headers_mut() = headers;
        Some(request)
    };
    convert().ok_or(Failure::Malformed("the instance needs HTTP/2, which cannot carry its head"))
}

/// Parses a target. If it has bytes that `http` rejects, percent-encodes all that a URI may not have.
fn path_and_query(target: Bytes) -> Option<PathAndQuery> {
    let parsed = PathAndQuery::from_maybe_shared(target.clone()).ok();
    parsed.or_else(|| url::escape_to_ascii(&target, url::is_invalid_in_target).parse().ok())
}

pub(crate) fn to_response(response: Response) -> Option<http::Response<()>> {
    let mut converted = http::Response::new(());
    *converted.status_mut() = StatusCode::from_u16(response.status).ok()?;
    *converted.headers_mut() = response.head.into_map(true)?;
    Some(converted)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn between_two_peers_of_http2_values_are_shared_instead_of_written_and_parsed() {
        let (client, client_text) = (Ipv4Addr::LOCALHOST.into(), "127.0.0.1".into());
        let hop =
            Hop { client, client_text, service: "web", via: "v", is_secure: false, hash_on: None };
        let mut value = HeaderValue::from_static("secret");
        value.set_sensitive(true);
        let is_shared = |head: Head, has_line| {
            let sent = &head.into_map(has_line).unwrap()["x-token"];
            sent.is_sensitive() && sent.as_bytes().as_ptr() == value.as_bytes().as_ptr()
        };
        let received = http::Request::post("http://web/a").header("x-token", &value).body(());
        let request = from_request(&received.unwrap().into_parts().0, true, &hop).unwrap();
        assert!(is_shared(request.head.edited(|head| head.push("a", b"b"), |_| true), true));
        let (head, ()) =
            http::Response::builder().header("x-token", &value).body(()).unwrap().into_parts();
        let context =
            ResponseContext { request: &request, via: "v", is_read: true, awaits_continue: false };
        assert!(is_shared(from_response(&head, true, context).unwrap().head, true));
        assert!(is_shared(from_trailers(head.headers), false));
    }

    #[test]
    fn added_fields_suit_the_version_of_the_instance() {
        let mut head =
            Head::http2(Some((Method::GET, PathAndQuery::from_static("/"))), HeaderMap::new());
        head.push("Via", b" a ");
        assert_eq!(head.get("via"), Some(&b"a"[..]));
        assert_eq!(&*head.text(), b"GET / HTTP/1.1\r\nVia: a\r\n\r\n");
    }
}
