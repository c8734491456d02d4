//! Cuts the frames of a request body into messages, for gRPC and for the JSON gateway.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::{Body, BodyDataStream};
use bytes::Bytes;
use futures::stream::{Fuse, StreamExt as _};
use http_body::{Body as _, Frame};

use super::error::{EtcdError, Result};

pub(super) struct FrameReader {
    frames: Fuse<BodyDataStream>,
    /// The rest of the last frame.
    pub unread: Bytes,
}

impl FrameReader {
    pub fn new(body: Body) -> FrameReader {
        FrameReader { frames: body.into_data_stream().fuse(), unread: Bytes::new() }
    }

    /// Returns true if the end of the body has arrived and all of it was read. Asking is cheaper than
    /// a poll through all layers of the body.
    pub fn is_at_end(&self) -> bool {
        self.unread.is_empty() && self.frames.get_ref().is_end_stream()
    }

    /// Waits until there are unread bytes, and returns false if the body has ended instead. It has
    /// no timeout: a stream may be idle between messages for any time.
    pub async fn fill(&mut self) -> Result<bool> {
        while self.unread.is_empty() {
            let Some(frame) = self.frames.next().await else { return Ok(false) };
            self.unread = frame.map_err(|error| EtcdError::unavailable(error.to_string()))?;
        }
        Ok(true)
    }

    /// Returns the next message as a body of its own, so that the limits of every body apply to it.
    /// `find_end` gets each piece, and returns how many of its bytes complete the message.
    pub fn message<F>(&mut self, find_end: F) -> MessageBody<'_, F>
    where
        F: FnMut(&[u8]) -> Option<usize>,
    {
        MessageBody { reader: self, find_end: Some(find_end) }
    }
}

pub(super) struct MessageBody<'a, F> {
    reader: &'a mut FrameReader,
    /// None once the message is complete.
    find_end: Option<F>,
}

impl<F: FnMut(&[u8]) -> Option<usize> + Unpin> http_body::Body for MessageBody<'_, F> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let body = self.get_mut();
        let Some(find_end) = &mut body.find_end else { return Poll::Ready(None) };
        let FrameReader { frames, unread } = body.reader;
        if unread.is_empty() {
            let Some(frame) = ready!(frames.poll_next_unpin(cx)) else { return Poll::Ready(None) };
            *unread = frame?;
        }
        let end = find_end(unread);
        if end.is_some() {
            body.find_end = None;
        }
        Poll::Ready(Some(Ok(Frame::data(unread.split_to(end.unwrap_or(unread.len()))))))
    }

    fn is_end_stream(&self) -> bool {
        self.find_end.is_none()
    }
}
