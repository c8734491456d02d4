//! Applies the header rules to the messages of HTTP/2, and builds those to send (RFC 9113, section 8).

use bytes::Bytes;
use http::header::{CONTENT_TYPE, COOKIE, HOST};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderName, HeaderValue, Method, StatusCode, Uri, request, response};
use httparse::Header;

use remora_http::{is_placeholder_authority, url};

use crate::message::failure::Failure;
use crate::message::head::{
    self, Head, Hop, Http2Line, Received, Recipient, Request, RequestLine, Response,
    ResponseContext, StatusLine, Version,
};
use crate::message::{Break, grpc};
use crate::upstream::Upstream;

/// Room for the fields that the proxy adds to a request.
const ADDED_FIELDS: usize = 6;

pub(crate) fn host(head: &request::Parts) -> Option<&[u8]> {
    // `Host` has no user information (RFC 9110, section 7.2).
    let authority = head.uri.authority().map(Authority::as_str);
    let authority = authority.filter(|authority| !is_placeholder_authority(authority));
    let authority = authority.and_then(|it| it.as_bytes().rsplit(|byte| *byte == b'@').next());
    authority.or_else(|| head.headers.get(HOST).map(HeaderValue::as_bytes))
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
        let authority = head.uri.authority().cloned();
        let line = Http2Line { method: head.method.clone(), target: target.clone(), authority };
        Head::http2(Some(line), capacity)
    });
    line.forward(Received { fields: &both.0, originals: &both.1, has_frames }, start, hop)
}

pub(crate) fn from_response(
    head: &response::Parts,
    has_frames: bool,
    context: ResponseContext<'_>,
) -> Result<Response, Break> {
    let mut both = (Vec::with_capacity(head.headers.len()), Vec::with_capacity(head.headers.len()));
    both.extend(head.headers.iter().map(borrow));
    let line = StatusLine { status: head.status.as_u16(), text: None, version: Version::Http2 };
    line.forward(Received { fields: &both.0, originals: &both.1, has_frames }, context)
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
        let parsed;
        let (Http2Line { method, target, authority }, fields) = match head {
            Head::Http2(head) => (head.line.clone()?, &head.fields),
            Head::Text(_) => {
                parsed = head.clone().into_http2_fields()?;
                (parse_line(head)?, &parsed)
            }
        };
        let headers =
            head::to_map(fields.iter().filter(|(name, _)| !matches!(*name, HOST)).cloned())?;
        let host = fields.iter().find(|(name, _)| matches!(*name, HOST)).and_then(|(_, host)| {
            let unchanged = authority.filter(|authority| host == authority.as_str());
            unchanged.or_else(|| Authority::try_from(host.as_bytes()).ok())
        });
        let host = host.or_else(|| upstream.config.service.parse().ok())?;
        let scheme = if upstream.connector.tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP };
        let mut uri = http::uri::Parts::default();
        uri.scheme = Some(scheme);
        uri.authority = Some(host);
        uri.path_and_query = Some(target);
        let mut request = http::Request::new(());
        *request.method_mut() = method;
        *request.uri_mut() = Uri::from_parts(uri).ok()?;
        *request.version_mut() = http::Version::HTTP_2;
        *request.headers_mut() = headers;
        Some(request)
    };
    convert().ok_or(Failure::Malformed("the instance needs HTTP/2, which cannot carry its head"))
}

fn parse_line(head: &Head) -> Option<Http2Line> {
    let (method, target) = head.method_and_target();
    let target = path_and_query(Bytes::copy_from_slice(target))?;
    Some(Http2Line { method: Method::from_bytes(method).ok()?, target, authority: None })
}

/// Parses a target. If it has bytes that `http` rejects, percent-encodes all that a URI may not have.
fn path_and_query(target: Bytes) -> Option<PathAndQuery> {
    let parsed = PathAndQuery::from_maybe_shared(target.clone()).ok();
    parsed.or_else(|| url::escape(&target, url::is_invalid_in_target).try_into().ok())
}

pub(crate) fn to_response(response: Response) -> Option<http::Response<()>> {
    let mut converted = http::Response::new(());
    *converted.status_mut() = StatusCode::from_u16(response.status).ok()?;
    *converted.headers_mut() = head::to_map(response.head.into_http2_fields()?.into_iter())?;
    Some(converted)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn between_two_peers_of_http2_values_are_shared_instead_of_written_and_parsed() {
        let (client, client_text) = (Ipv4Addr::LOCALHOST.into(), "127.0.0.1".parse().unwrap());
        let via = &head::Via::new("v");
        let hop = Hop { client, client_text, service: "web", via, is_secure: false, hash_on: None };
        let mut value = HeaderValue::from_static("secret");
        value.set_sensitive(true);
        let is_shared = |fields: http::HeaderMap| {
            let sent = &fields["x-token"];
            sent.is_sensitive() && sent.as_bytes().as_ptr() == value.as_bytes().as_ptr()
        };
        let received = http::Request::post("http://web/a").header("x-token", &value).body(());
        let request = from_request(&received.unwrap().into_parts().0, true, &hop).unwrap();
        let edited = request.head.edited(|head| head.push("a", b"b"), |_| true);
        assert!(is_shared(edited.into_http2_fields().unwrap().into_iter().collect()));
        let (head, ()) =
            http::Response::builder().header("x-token", &value).body(()).unwrap().into_parts();
        let context =
            ResponseContext { request: &request, via, is_read: true, awaits_continue: false };
        let response = to_response(from_response(&head, true, context).unwrap()).unwrap();
        assert!(is_shared(response.into_parts().0.headers));
        assert!(is_shared(head::Trailers::from_http2(head.headers).into_map().unwrap()));
    }

    #[test]
    fn added_fields_suit_the_version_of_the_instance() {
        let target = PathAndQuery::from_static("/");
        let mut head =
            Head::http2(Some(Http2Line { method: Method::GET, target, authority: None }), 0);
        head.push("Via", b" a ");
        assert_eq!(head.get("via"), Some(&b"a"[..]));
        assert_eq!(&*head.text(), b"GET / HTTP/1.1\r\nVia: a\r\n\r\n");
    }
}
