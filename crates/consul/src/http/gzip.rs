//! Compresses responses for clients that accept gzip.

use std::io::{self, Write as _};

use axum::body::Body;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH};
use http::{HeaderMap, HeaderValue, Response};
use http_body::Body as _;
use http_body_util::BodyExt as _;

use remora_lifecycle::memory::{Class, Pool, Reservation};
use remora_lifecycle::run_blocking;
use remora_model::limits;

const GZIP: HeaderValue = HeaderValue::from_static("gzip");
/// The approximate size of the encoder's tables.
const ENCODER_BYTES: usize = 512 * 1024;

/// A compressed body, which counts until it has been sent. Equal queries share only the plain one.
struct CompressedBody {
    bytes: Vec<u8>,
    _reservation: Reservation,
}

impl AsRef<[u8]> for CompressedBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Returns whether the client accepts gzip: the coding is named, with a weight above zero.
pub fn is_accepted(headers: &HeaderMap) -> bool {
    let values = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    let mut codings = values.flat_map(|value| value.split(','));
    codings.any(|coding| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, ""));
        let weight = weight.trim().strip_prefix("q=").map_or(Ok(1.0), str::parse::<f64>);
        name.trim().eq_ignore_ascii_case("gzip") && weight.is_ok_and(|weight| weight > 0.0)
    })
}

/// Compresses the body of a response if it is complete and long enough, and there is memory for it.
pub async fn compressed(response: Response<Body>) -> Response<Body> {
    compress_within(response, Class::Compression.pool()).await
}

async fn compress_within(response: Response<Body>, memory: &'static Pool) -> Response<Body> {
    let len = response.body().size_hint().exact().and_then(|len| usize::try_from(len).ok());
    let is_long_enough = len.is_some_and(|len| len >= limits::GZIP_MIN);
    if !is_long_enough || response.headers().contains_key(CONTENT_ENCODING) {
        return response;
    }
    // The largest responses gain most, so they are compressed too, but only two at a time.
    let needed = (len.unwrap_or_default() + ENCODER_BYTES).min(Class::Compression.pool().max() / 2);
    let Some(reservation) = memory.try_reserve(needed) else { return response };
    let (mut parts, body) = response.into_parts();
    // This does not wait: a body of known length is complete.
    let Ok(body) = body.collect().await.map(|body| body.to_bytes()) else {
        return Response::from_parts(parts, Body::empty());
    };
    let shorter = match body.len() {
        long if long > limits::GZIP_BLOCKING => {
            let plain = body.clone();
            run_blocking(move || gzip(&plain, reservation)).await.and_then(|done| done)
        }
        _ => gzip(&body, reservation),
    };
    match shorter {
        Ok(shorter) => {
            parts.headers.insert(CONTENT_ENCODING, GZIP);
            parts.headers.remove(CONTENT_LENGTH);
            Response::from_parts(parts, Body::from(shorter))
        }
        Err(_) => Response::from_parts(parts, Body::from(body)),
    }
}

/// Uses the fast level, which already achieves most of the compression.
fn gzip(plain: &Bytes, mut reservation: Reservation) -> io::Result<Bytes> {
    let mut encoder = GzEncoder::new(Vec::with_capacity(plain.len() / 4), Compression::fast());
    encoder.write_all(plain)?;
    let bytes = encoder.finish()?;
    reservation.resize(bytes.capacity());
    Ok(Bytes::from_owner(CompressedBody { bytes, _reservation: reservation }))
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use flate2::read::GzDecoder;

    use super::*;

    fn accepts(value: &'static str) -> bool {
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static(value));
        is_accepted(&headers)
    }

    #[test]
    fn gzip_is_accepted_unless_its_weight_is_zero() {
        for yes in ["gzip", "gzip, deflate, br", "br;q=1.0, GZIP;q=0.5", " gzip ; q=1"] {
            assert!(accepts(yes), "{yes}");
        }
        for no in ["", "deflate", "gzip;q=0", "gzip;q=0.0, br", "gzip;q=x", "xgzip"] {
            assert!(!accepts(no), "{no}");
        }
        assert!(!is_accepted(&HeaderMap::new()));
    }

    #[tokio::test(start_paused = true)]
    async fn long_bodies_are_compressed_and_short_ones_left() {
        for len in [0, limits::GZIP_MIN - 1, limits::GZIP_MIN, 10 * limits::GZIP_BLOCKING] {
            let body: Vec<u8> = (0..len).map(|n| (n % 251) as u8).collect();
            let response = compressed(Response::new(Body::from(body.clone()))).await;
            let is_gzip = response.headers().get(CONTENT_ENCODING) == Some(&GZIP);
            let sent = response.into_body().collect().await.unwrap().to_bytes();
            assert_eq!(is_gzip, len >= limits::GZIP_MIN, "{len}");
            let mut plain = Vec::new();
            match is_gzip {
                true => drop(GzDecoder::new(&sent[..]).read_to_end(&mut plain).unwrap()),
                false => plain = sent.to_vec(),
            }
            assert_eq!(plain, body);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn responses_are_plain_while_unsent_ones_hold_the_memory() {
        let one = Pool::fixed(ENCODER_BYTES + limits::GZIP_MIN);
        let respond =
            || compress_within(Response::new(Body::from(vec![0_u8; limits::GZIP_MIN])), one);
        let unsent = respond().await;
        assert!(unsent.headers().contains_key(CONTENT_ENCODING));
        assert!(!respond().await.headers().contains_key(CONTENT_ENCODING));
        drop(unsent);
        assert!(respond().await.headers().contains_key(CONTENT_ENCODING));
    }

    #[tokio::test(start_paused = true)]
    async fn compressed_and_streamed_bodies_are_left_unchanged() {
        let mut done = Response::new(Body::from(vec![b'x'; 2 * limits::GZIP_MIN]));
        done.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("br"));
        assert_eq!(compressed(done).await.headers()[CONTENT_ENCODING], "br");
        let endless = futures::stream::pending::<io::Result<Bytes>>();
        let response = compressed(Response::new(Body::from_stream(endless))).await;
        assert!(response.headers().is_empty());
    }
}
