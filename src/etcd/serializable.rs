//! Detects a serializable range request, which accepts stale keys, before the request is handled.

use http::HeaderMap;
use http::header::CONTENT_TYPE;
use prost::Message as _;

use super::json;
use super::proto::RangeRequest;

/// Returns whether a range request is serializable. `body` is that of a gRPC call or of a request
/// to the JSON gateway.
pub fn is_serializable(headers: &HeaderMap, body: &[u8]) -> bool {
    let kind = headers.get(CONTENT_TYPE).map_or(&b""[..], |kind| kind.as_bytes());
    let request = match (kind.starts_with(b"application/grpc"), body.split_first_chunk()) {
        (false, _) => json::read::<RangeRequest>(body, usize::MAX).ok(),
        // A message begins with a byte that says whether it is compressed, and its length.
        (true, Some(([0, _, _, _, _], message))) => RangeRequest::decode(message).ok(),
        (true, _) => None,
    };
    request.is_some_and(|request| request.serializable)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn only_a_read_that_says_so_accepts_stale_keys() {
        let grpc = HeaderValue::from_static("application/grpc+proto");
        let grpc = HeaderMap::from_iter([(CONTENT_TYPE, grpc)]);
        for serializable in [true, false] {
            let request = RangeRequest { key: "a".into(), serializable, ..Default::default() };
            let json = serde_json::to_vec(&request).unwrap();
            assert_eq!(is_serializable(&HeaderMap::new(), &json), serializable);
            let message = request.encode_to_vec();
            let body = [&[0, 0, 0, 0, message.len() as u8], &message[..]].concat();
            assert_eq!(is_serializable(&grpc, &body), serializable);
            let compressed = [&[1], &body[1..]].concat();
            assert!(!is_serializable(&grpc, &compressed), "nobody can tell");
        }
        for body in [&b""[..], b"{", b"\0\0\0", b"null"] {
            assert!(!is_serializable(&HeaderMap::new(), body));
            assert!(!is_serializable(&grpc, body));
        }
    }
}
