//! Encodes the messages and the final status of a gRPC response.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use bytes::{BufMut as _, Bytes, BytesMut};
use futures::stream::{BoxStream, StreamExt as _};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response};
use http_body::Frame;
use prost::Message;
use tonic::Status;

use remora_http::grpc_framing::PREFIX;

use crate::error::{Code, EtcdError, Result};

/// Messages of a stream that are ready together are sent in one frame, until it has this size.
const COALESCED: usize = 32 * 1024;

pub(crate) type Messages<M> = BoxStream<'static, Result<M>>;

pub(crate) fn encoded<M: Message + 'static>(responses: Messages<M>) -> Messages<Bytes> {
    responses.map(|response| encode(&response?)).boxed()
}

/// Returns a message with its prefix.
pub(crate) fn encode(message: &impl Message) -> Result<Bytes> {
    let mut bytes = Vec::new();
    encode_into(&mut bytes, message, &[])?;
    Ok(bytes.into())
}

/// Appends a message with its prefix, and with further fields that are encoded already.
pub(crate) fn encode_into(
    bytes: &mut Vec<u8>,
    message: &impl Message,
    fields: &[u8],
) -> Result<()> {
    let len = message.encoded_len() + fields.len();
    bytes.reserve_exact(PREFIX + len);
    append_prefix(bytes, len)?;
    message.encode_raw(bytes);
    bytes.extend_from_slice(fields);
    Ok(())
}

pub(crate) fn append_prefix(bytes: &mut Vec<u8>, len: usize) -> Result<()> {
    let Ok(announced) = u32::try_from(len) else {
        let why = format!("grpc: message too large ({len} bytes)");
        return Err(EtcdError::new(Code::ResourceExhausted, why));
    };
    bytes.put_u8(0);
    bytes.put_u32(announced);
    Ok(())
}

/// Returns the response with one encoded message.
pub(crate) fn single(message: Bytes) -> Response<Body> {
    response(ResponseBody { ready: Some(message), rest: Rest::Status(None) })
}

/// Returns the response with a stream of encoded messages, which ends at its first error.
pub(crate) fn streamed(messages: Messages<Bytes>) -> Response<Body> {
    response(ResponseBody { ready: None, rest: Rest::Messages(messages) })
}

fn response(body: ResponseBody) -> Response<Body> {
    let mut response = Response::new(Body::new(body));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, const { HeaderValue::from_static("application/grpc") });
    response
}

struct ResponseBody {
    /// The next message.
    ready: Option<Bytes>,
    rest: Rest,
}

enum Rest {
    Messages(Messages<Bytes>),
    /// Only the trailers remain, with an error or without.
    Status(Option<EtcdError>),
    Nothing,
}

impl ResponseBody {
    fn next_ready(&mut self, cx: &mut Context<'_>) -> Option<Bytes> {
        if let Some(message) = self.ready.take() {
            return Some(message);
        }
        let Rest::Messages(messages) = &mut self.rest else { return None };
        match messages.poll_next_unpin(cx) {
            Poll::Ready(Some(Ok(message))) => return Some(message),
            Poll::Ready(end) => self.rest = Rest::Status(end.and_then(Result::err)),
            Poll::Pending => {}
        }
        None
    }

    /// Returns `first` with the messages that are ready after it. None is kept for a later frame,
    /// because no budget would count it.
    fn coalesce(&mut self, first: Bytes, cx: &mut Context<'_>) -> Bytes {
        let mut frame = BytesMut::new();
        while first.len().max(frame.len()) < COALESCED
            && let Some(next) = self.next_ready(cx)
        {
            if frame.is_empty() {
                frame.extend_from_slice(&first);
            }
            frame.extend_from_slice(&next);
        }
        if frame.is_empty() { first } else { frame.freeze() }
    }
}

pub(crate) fn trailers(error: Option<EtcdError>) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    match error {
        None => _ = trailers.insert(Status::GRPC_STATUS, const { HeaderValue::from_static("0") }),
        // This cannot fail, because the message is percent-encoded.
        Some(error) => _ = Status::from(error).add_header(&mut trailers),
    }
    trailers
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        let body = self.get_mut();
        if let Some(first) = body.next_ready(cx) {
            return Poll::Ready(Some(Ok(Frame::data(body.coalesce(first, cx)))));
        }
        let error = match &mut body.rest {
            Rest::Messages(_) => return Poll::Pending,
            Rest::Status(error) => error.take(),
            Rest::Nothing => return Poll::Ready(None),
        };
        body.rest = Rest::Nothing;
        Poll::Ready(Some(Ok(Frame::trailers(trailers(error)))))
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.rest, Rest::Nothing)
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use http_body_util::BodyExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn small_messages_share_a_frame_and_an_error_ends_the_stream() {
        let message = |len| Ok(Bytes::from(vec![0; len]));
        let error = Err(EtcdError::unavailable("gone"));
        let messages = [message(5), message(6), message(COALESCED), message(7), error, message(8)];
        let mut body = streamed(stream::iter(messages).boxed()).into_body();
        let mut next = async || body.frame().await.map(Result::unwrap);
        for len in [11 + COALESCED, 7] {
            assert_eq!(next().await.unwrap().into_data().unwrap().len(), len);
        }
        let status =
            Status::from_header_map(next().await.unwrap().trailers_ref().unwrap()).unwrap();
        assert_eq!((status.code(), status.message()), (Code::Unavailable, "gone"));
        assert!(next().await.is_none());
    }
}
