//! Encodes the responses of the JSON gateway: one message, or a stream with one message per line.

use axum::body::Body;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _};
use http::header::CONTENT_TYPE;
use http::{HeaderName, HeaderValue, Response};
use serde::Serialize;

use remora_http::{BodyWriter, encode_body, encode_read};

use super::error::Result;

const GRPC_CONTENT_TYPE: HeaderName = HeaderName::from_static("grpc-metadata-content-type");

/// Returns the response of a unary call. That of a read is refused if it finds no memory.
pub(super) fn single<A: Serialize>(answer: &A, is_read: bool) -> Result<Response<Body>> {
    let encode = |out: &mut BodyWriter| write(out, answer, b"");
    let body = if is_read { encode_read(encode)? } else { encode_body(encode) };
    Ok(json_response(Body::from(body)))
}

/// Writes the responses, one per line. The headers are sent with the first one, which may be an
/// error.
pub(super) async fn lines<A: Serialize + Send + 'static>(
    mut answers: BoxStream<'static, Result<A>>,
) -> Result<Response<Body>> {
    let first = match answers.next().await {
        None => {
            let nothing = stream::empty::<Result<Bytes, !>>();
            return Ok(Response::new(Body::from_stream(nothing)));
        }
        Some(Err(error)) => return Ok(error.into_stream()),
        Some(Ok(first)) => first,
    };
    let lines = stream::iter([Ok(first)]).chain(answers).map(|answer| match answer {
        Ok(answer) => result_line(&answer),
        Err(error) => error.line(),
    });
    Ok(json_response(Body::from_stream(lines.map(Ok::<_, !>))))
}

/// Encodes one response of a stream.
fn result_line<A: Serialize>(answer: &A) -> Bytes {
    #[derive(Serialize)]
    struct Line<'a, A> {
        result: &'a A,
    }
    encode_body(|out| write(out, &Line { result: answer }, b"\n")).into()
}

fn write<A: Serialize>(out: &mut BodyWriter, answer: &A, end: &[u8]) {
    // Messages have string keys, and the owner of the writer handles its failures.
    let _ = serde_json::to_writer(&mut *out, answer);
    out.put(end);
}

fn json_response(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(GRPC_CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}
