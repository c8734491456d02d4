//! Translates heads and trailers between HTTP/2 and the syntax of HTTP/1.1 (RFC 9113, section 8).

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_TYPE, COOKIE, HOST, TRANSFER_ENCODING, UPGRADE};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, request, response};
use httparse::Header;

use remora_http::is_placeholder_authority;

use crate::message::failure::Failure;
use crate::message::head::{
    self, Hop, Recipient, Request, RequestLine, Response, ResponseContext, StatusLine, Version,
};
use crate::message::{Break, grpc};
use crate::upstream::Upstream;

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
    let mut fields = Vec::with_capacity(head.headers.len() + 1);
    fields.extend(host(head).map(|value| Header { name: "host", value }));
    fields.extend(borrow(&head.headers).filter(|one| !matches!(one.name, "host" | "cookie")));
    if !cookies.is_empty() {
        fields.push(Header { name: "cookie", value: &cookie });
    }
    let line = RequestLine {
        method: head.method.as_str().as_bytes(),
        target: head.uri.path_and_query().map_or("/", PathAndQuery::as_str).as_bytes(),
        version: Version::Http2,
    };
    line.forward(&fields, has_frames, hop)
}

pub(crate) fn from_response(
    head: &response::Parts,
    has_frames: bool,
    context: ResponseContext<'_>,
) -> Result<Response, Break> {
    let reason = head.status.canonical_reason().unwrap_or_default();
    let text = [head.status.as_str(), reason].join(" ");
    let line =
        StatusLine { status: head.status.as_u16(), text: text.as_bytes(), version: Version::Http2 };
    line.forward(&borrow(&head.headers).collect::<Vec<_>>(), has_frames, context)
}

pub(crate) fn from_trailers(trailers: &HeaderMap) -> Result<Bytes, Break> {
    let mut block = Vec::with_capacity(64);
    borrow(trailers).for_each(|one| head::write(&mut block, one.name, one.value));
    block.extend_from_slice(b"\r\n");
    let lines = head::end_to_end_trailers(&block);
    lines.map(Bytes::from).ok_or(Break::Malformed("its trailers are malformed"))
}

fn borrow(headers: &HeaderMap) -> impl Iterator<Item = Header<'_>> {
    headers.iter().map(|(name, value)| Header { name: name.as_str(), value: value.as_bytes() })
}

/// Returns the request for an instance. Its target includes scheme and host, and some servers
/// reject a scheme that does not match the connection.
pub(crate) fn to_request(
    head: &[u8],
    request: &Request,
    upstream: &Upstream,
) -> Result<http::Request<()>, Failure> {
    if request.is_encoded {
        return Err(Failure::Unsupported(
            "the instance supports only HTTP/2, which has no Transfer-Encoding",
        ));
    }
    let convert = || {
        let head = Bytes::copy_from_slice(head);
        let (line, begin) = head::first_line(&head)?;
        let mut words = line.split(|byte| *byte == b' ');
        let method = Method::from_bytes(words.next()?).ok()?;
        let path = path_and_query(head.slice_ref(words.next()?))?;
        let mut headers = to_headers(&head.slice(begin..))?;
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
    PathAndQuery::from_maybe_shared(target.clone()).ok().or_else(|| {
        let encode = |byte: &u8| match byte {
            b'"' | b'<' | b'>' | b'`' | 0x80.. => format!("%{byte:02X}"),
            _ => char::from(*byte).to_string(),
        };
        target.iter().map(encode).collect::<String>().parse().ok()
    })
}

pub(crate) fn to_response(response: Response) -> Option<http::Response<()>> {
    let head = Bytes::from(response.head);
    let (_, begin) = head::first_line(&head)?;
    let mut converted = http::Response::new(());
    *converted.status_mut() = StatusCode::from_u16(response.status).ok()?;
    *converted.headers_mut() = to_headers(&head.slice(begin..))?;
    Some(converted)
}

/// Converts field lines, except for those about an HTTP/1 connection. The values share the block.
pub(crate) fn to_headers(block: &Bytes) -> Option<HeaderMap> {
    let mut headers = HeaderMap::with_capacity(12);
    for (name, value) in head::lines(block) {
        let name = HeaderName::from_bytes(name).ok()?;
        if !matches!(name, CONNECTION | TRANSFER_ENCODING | UPGRADE) {
            let value = HeaderValue::from_maybe_shared(block.slice_ref(value)).ok()?;
            headers.try_append(name, value).ok()?;
        }
    }
    Some(headers)
}
