//! Receives a response that lasts as long as its client wants.

use axum::body::Body;
use bytes::{Buf as _, Bytes};
use futures::stream::{self, Stream};
use http::Response;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};

use super::BoxError;
use crate::grpc_framing::{PREFIX, is_grpc, message_len};
use crate::{Charge, prefetch};

/// Returns the response with a prefetched body. Each frame of a gRPC response is one message.
pub(super) fn prefetched(response: Response<Body>) -> Response<Body> {
    let is_grpc = is_grpc(response.headers());
    response.map(|body| Body::new(StreamBody::new(prefetch(messages(body, is_grpc)))))
}

fn messages(
    body: Body,
    is_grpc: bool,
) -> impl Stream<Item = Result<(Frame<Bytes>, Charge), BoxError>> {
    let reader = Reader { body, chunk: Bytes::new(), is_grpc };
    let next = async |mut reader: Reader| Ok(reader.next().await?.map(|it| (it, reader)));
    stream::try_unfold(reader, next)
}

struct Reader {
    body: Body,
    /// The unread part of the last frame.
    chunk: Bytes,
    is_grpc: bool,
}

impl Reader {
    /// A message is charged before it arrives, so that one which is admitted can be completed.
    async fn next(&mut self) -> Result<Option<(Frame<Bytes>, Charge)>, BoxError> {
        while self.chunk.is_empty() {
            let Some(frame) = self.body.frame().await else { return Ok(None) };
            match frame?.into_data() {
                Ok(data) => self.chunk = data,
                Err(trailers) => return Ok(Some((trailers, Charge::new(0).await?))),
            }
        }
        let (mut message, mut len) = (Vec::new(), self.chunk.len());
        if self.is_grpc {
            self.fill(&mut message, PREFIX).await?;
            len = PREFIX + message_len(&message).unwrap_or(0);
        }
        let charge = Charge::new(len).await?;
        self.fill(&mut message, len).await?;
        Ok(Some((Frame::data(message.into()), charge)))
    }

    /// Extends `message` to `len` bytes. It copies, because a chunk shares the connection's buffer.
    async fn fill(&mut self, message: &mut Vec<u8>, len: usize) -> Result<(), BoxError> {
        message.reserve_exact(len - message.len());
        while message.len() < len {
            if self.chunk.is_empty() {
                let frame = self.body.frame().await.transpose()?;
                self.chunk =
                    frame.and_then(|it| it.into_data().ok()).ok_or("incomplete message")?;
            }
            let taken = self.chunk.len().min(len - message.len());
            message.extend_from_slice(&self.chunk[..taken]);
            self.chunk.advance(taken);
        }
        if self.chunk.is_empty() {
            self.chunk = Bytes::new();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;

    use super::*;

    #[tokio::test]
    async fn messages_are_found_wherever_the_frames_end() {
        let sent = b"\0\0\0\0\x02ab\0\0\0\0\0\0\0\0\0\x02c";
        for len in 1..=sent.len() {
            let body = || Body::from_stream(stream::iter(sent.chunks(len).map(Ok::<_, BoxError>)));
            let received = async |is_grpc| -> Vec<_> {
                let frames = messages(body(), is_grpc);
                frames.map(|it| it.ok()?.0.into_data().ok()).collect().await
            };
            let expected = [Some(&sent[..7]), Some(&sent[7..12]), None];
            assert_eq!(received(true).await, expected.map(|it| it.map(Bytes::from)), "{len}");
            assert!(received(false).await.into_iter().flatten().eq(sent.chunks(len)), "{len}");
        }
    }
}
