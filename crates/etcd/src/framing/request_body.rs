//! Reads the messages of a gRPC request, within the limits of every request body.
//!
//! tonic's server would allocate the announced length at once, wait for the rest forever, decode any
//! number of operations, and copy each message into a buffer of 8 KiB.

use axum::body::Body;
use bytes::{Buf, Bytes};
use futures::FutureExt as _;
use futures::stream::{self, StreamExt as _};
use prost::Message;

use remora_http::collect;
use remora_http::grpc_framing::{PREFIX, message_len};
use remora_model::limits;

use super::response_body::Messages;
use crate::error::{Code, EtcdError, Result};
use crate::frame_reader::FrameReader;
use crate::protocol::Protocol;

pub(crate) fn decode<M: Message + Default>(message: impl Buf) -> Result<M> {
    M::decode(message).map_err(|error| malformed(error.to_string()))
}

fn malformed(why: impl Into<String>) -> EtcdError {
    EtcdError::new(Code::Internal, why)
}

/// The messages of a request.
pub(crate) struct RequestMessages {
    reader: FrameReader,
    /// The maximum length of a message.
    max: usize,
}

impl RequestMessages {
    pub(crate) fn new(body: Body, max: usize) -> RequestMessages {
        RequestMessages { reader: FrameReader::new(body), max }
    }

    /// Returns the message of a call that has one, once the request has ended.
    pub(crate) async fn single(&mut self) -> Result<Bytes> {
        let message = self.next().await?.ok_or_else(|| malformed("Missing request message."))?;
        while !self.reader.is_at_end() && self.next().await?.is_some() {}
        Ok(message)
    }

    /// Returns the stream of messages. It ends after its first error.
    pub(crate) fn decoded<M: Message + Default + 'static>(self) -> Messages<M> {
        let messages = stream::try_unfold(self, async |mut messages| {
            let Some(message) = messages.next().await? else { return Ok(None) };
            // Copied, so that the key of a watch doesn't keep the connection's buffer in memory.
            Ok(Some((decode(&message[..])?, messages)))
        });
        messages
            .map(|message| {
                message.map_err(|error: EtcdError| EtcdError::unavailable(error.message))
            })
            .boxed()
    }

    async fn next(&mut self) -> Result<Option<Bytes>> {
        if !self.reader.fill().await? {
            return Ok(None);
        }
        let prefix = self.read(PREFIX).await?;
        if prefix.first() != Some(&0) {
            return Err(malformed("grpc: compressed flag set with identity or empty encoding"));
        }
        match message_len(&prefix).unwrap_or(usize::MAX) {
            len if len > self.max => Err(EtcdError::message_too_long(len as u64, self.max)),
            len => self.read(len).await.map(Some),
        }
    }

    async fn read(&mut self, len: usize) -> Result<Bytes> {
        // Small messages that have arrived count against no limit.
        if len <= self.reader.unread.len().min(limits::REQUEST_SMALL) {
            return Ok(self.reader.unread.split_to(len));
        }
        let mut left = len;
        let message = self.reader.message(move |piece| {
            let end = (left <= piece.len()).then_some(left);
            left = left.saturating_sub(piece.len());
            end
        });
        let read = collect(message, len, limits::HTTP_BODY_TIMEOUT).boxed().await;
        let read = read.map_err(|error| EtcdError::from_body(&error, Protocol::Grpc, self.max))?;
        if read.len() == len { Ok(read) } else { Err(malformed("Unexpected EOF decoding stream.")) }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn messages_are_read_however_they_are_framed() {
        let sent: &[u8] = b"\0\0\0\0\x03abc\0\0\0\0\0\0\0\0\0\x02de\0\0\0\0\x09cut";
        for size in 1..=sent.len() {
            let frames = sent.chunks(size).map(Bytes::from_static).map(Ok::<_, !>);
            let mut messages = RequestMessages::new(Body::from_stream(stream::iter(frames)), 9);
            for expected in ["abc", "", "de"] {
                assert_eq!(messages.next().await.unwrap().unwrap(), expected, "{size}");
            }
            assert_eq!(messages.next().await.unwrap_err().code, Code::Internal, "{size}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_needs_a_whole_uncompressed_message_within_the_limit() {
        let table: [(&[u8], Code, &str); 5] = [
            (b"", Code::Internal, "Missing request"),
            (b"\0\0", Code::Internal, "Unexpected EOF"),
            (b"\0\0\0\0\x01a\0", Code::Internal, "Unexpected EOF"),
            (b"\x01\0\0\0\x01a", Code::Internal, "compressed flag"),
            (b"\0\0\0\0\x0a", Code::ResourceExhausted, "larger than max (10 vs. 9)"),
        ];
        for (body, code, text) in table {
            let error = RequestMessages::new(Body::from(body), 9).single().await.unwrap_err();
            assert!(error.code == code && error.message.contains(text), "{body:?}: {error:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_that_stalls_is_rejected() {
        let begun = stream::iter([Ok::<_, !>(Bytes::from_static(b"\0\0\0\0\x03a"))]);
        let body = Body::from_stream(begun.chain(stream::pending()));
        let error = RequestMessages::new(body, 9).single().await.unwrap_err();
        assert!(error.message.contains("did not arrive"), "{error:?}");
    }
}
