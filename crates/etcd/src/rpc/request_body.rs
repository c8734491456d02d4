//! Passes only complete messages of a gRPC request on to tonic, which would allocate the announced
//! length at once, wait for the rest forever, and decode any number of operations.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::{Body, BodyDataStream};
use bytes::Bytes;
use futures::stream::{self, Fuse, StreamExt as _, TryStreamExt as _};
use http_body::Frame;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use tonic::Status;
use tower::BoxError;

use remora_model::limits;
use remora_net::http::{BodyError, collect};

use crate::error::{EtcdError, Transport};
use crate::grpc_framing::{PREFIX, message_len};
use crate::txn;

/// The field numbers of `TxnRequest`.
const COMPARE: u32 = 1;
const FAILURE: u32 = 3;
/// The field number of a nested transaction in `RequestOp`.
const REQUEST_TXN: u32 = 4;

/// Returns the same body, read within the limits of every request body. `max` is the maximum length
/// of a message.
pub(super) fn limited(body: Body, max: usize, is_txn: bool) -> Body {
    let frames = body.into_data_stream().fuse();
    let reader = Reader { frames, unread: Bytes::new(), left: 0 };
    let messages = stream::try_unfold(reader, move |mut reader| async move {
        let Some(parts) = reader.next_message(max).await? else { return Ok(None) };
        if is_txn {
            check_txn(&parts[1], 1, &mut 0).map_err(Status::from)?;
        }
        let parts = parts.into_iter().filter(|part| !part.is_empty());
        Ok::<_, BoxError>(Some((stream::iter(parts.map(Ok::<_, BoxError>)), reader)))
    });
    Body::from_stream(messages.try_flatten())
}

/// A request body. As an `http_body::Body`, it has only the next `left` bytes.
struct Reader {
    frames: Fuse<BodyDataStream>,
    /// The rest of the last frame.
    unread: Bytes,
    left: usize,
}

impl Reader {
    /// Returns the prefix and the content of the next message. One that is too long or truncated is
    /// passed on as far as it was read, and tonic reports it.
    async fn next_message(&mut self, max: usize) -> Result<Option<[Bytes; 2]>, BoxError> {
        // A stream may be idle between messages for any time.
        while self.unread.is_empty() {
            let Some(frame) = self.frames.next().await else { return Ok(None) };
            self.unread = frame?;
        }
        let to_status =
            |error: BodyError| Status::from(EtcdError::from_body(&error, Transport::Grpc, max));
        let prefix = self.read(PREFIX).await.map_err(to_status)?;
        let len = message_len(&prefix).unwrap_or(0);
        let content =
            if len <= max { self.read(len).await.map_err(to_status)? } else { Bytes::new() };
        Ok(Some([prefix, content]))
    }

    async fn read(&mut self, len: usize) -> Result<Bytes, BodyError> {
        self.left = len;
        collect(self, len, limits::HTTP_BODY_TIMEOUT).await
    }
}

impl http_body::Body for Reader {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let reader = self.get_mut();
        if reader.left == 0 {
            return Poll::Ready(None);
        }
        if reader.unread.is_empty() {
            match ready!(reader.frames.poll_next_unpin(cx)) {
                Some(Ok(frame)) => reader.unread = frame,
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            }
        }
        let data = reader.unread.split_to(reader.left.min(reader.unread.len()));
        reader.left -= data.len();
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.left == 0
    }
}

/// Checks the depth and the total size of an encoded `TxnRequest`. Decoded, each operation of two
/// bytes takes more than a hundred.
fn check_txn(message: &[u8], depth: usize, total: &mut usize) -> Result<(), EtcdError> {
    if depth > limits::TXN_NESTING {
        return Err(txn::too_deep());
    }
    let items = nested_messages(message).filter(|(field, _)| (COMPARE..=FAILURE).contains(field));
    for (field, item) in items {
        *total += 1;
        if *total > limits::TXN_TOTAL_OPS {
            return Err(txn::too_many_in_total());
        }
        if field != COMPARE {
            nested_messages(item)
                .filter(|(field, _)| *field == REQUEST_TXN)
                .try_for_each(|(_, inner)| check_txn(inner, depth + 1, total))?;
        }
    }
    Ok(())
}

/// Returns the length-delimited fields of a message with their numbers, up to the first malformed
/// field. Decoding fails at that one too.
fn nested_messages(mut message: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        loop {
            let (field, wire_type) = decode_key(&mut message).ok()?;
            if wire_type != WireType::LengthDelimited {
                skip_field(wire_type, field, &mut message, DecodeContext::default()).ok()?;
                continue;
            }
            let len = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
            let (content, rest) = message.split_at_checked(len)?;
            message = rest;
            return Some((field, content));
        }
    })
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    #[tokio::test]
    async fn messages_pass_unchanged_however_they_are_framed() {
        let sent: &[u8] = b"\0\0\0\0\x03abc\0\0\0\0\0\0\0\0\0\x02de\0\0\0\0\x09cut";
        for size in 1..=sent.len() {
            let frames = sent.chunks(size).map(Bytes::from_static).map(Ok::<_, Infallible>);
            let body = limited(Body::from_stream(stream::iter(frames)), 9, false);
            assert_eq!(axum::body::to_bytes(body, 100).await.unwrap(), sent, "{size}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_that_stalls_is_rejected() {
        let begun = stream::iter([Ok::<_, Infallible>(Bytes::from_static(b"\0\0\0\0\x03a"))]);
        let body = limited(Body::from_stream(begun.chain(stream::pending())), 9, false);
        let error = axum::body::to_bytes(body, 100).await.unwrap_err();
        assert!(error.to_string().contains("did not arrive"), "{error}");
    }
}
