//! Moves one body from its sender to its receiver, as fast as the receiver takes it.

use std::collections::VecDeque;
use std::task::{Context, Poll, ready};

use remora_model::limits;

use crate::message::{Break, Frame, Peer};

/// After this many reads, the opposite direction and the timers get their turn. They would starve if
/// one direction used up the budget that tokio gives a task for each poll.
pub(crate) const STEPS_PER_TURN: usize = 16;

/// One direction of an attempt.
#[derive(Default)]
pub(crate) struct Transfer {
    /// How the sender's body has ended. The receiver gets all data before that.
    end: Option<Result<(), Break>>,
    /// All that has arrived is passed on.
    pub waits_for_sender: bool,
    pub waits_for_receiver: bool,
    /// Set by each frame. The owner resets it.
    pub has_progressed: bool,
}

/// The end that has broken a transfer.
pub(crate) enum TransferError {
    Sender(Break),
    Receiver(Break),
}

impl Transfer {
    /// Without a body, the transfer only flushes the head.
    pub(crate) fn new(has_body: bool) -> Transfer {
        Transfer { end: (!has_body).then_some(Ok(())), ..Transfer::default() }
    }

    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        next_frame: impl FnMut(&mut Context<'_>) -> Poll<Result<Frame, Break>>,
        receiver: &mut dyn Peer,
    ) -> Poll<Result<(), TransferError>> {
        self.waits_for_sender = false;
        self.waits_for_receiver = true;
        let poll = self.poll_frames(cx, next_frame, receiver);
        self.waits_for_receiver &= poll.is_pending() && !self.waits_for_sender;
        poll
    }

    fn poll_frames(
        &mut self,
        cx: &mut Context<'_>,
        mut next_frame: impl FnMut(&mut Context<'_>) -> Poll<Result<Frame, Break>>,
        receiver: &mut dyn Peer,
    ) -> Poll<Result<(), TransferError>> {
        for _ in 0..STEPS_PER_TURN {
            if let Some(end) = &self.end {
                ready!(receiver.poll_flush(cx)).map_err(TransferError::Receiver)?;
                return Poll::Ready(end.clone().map_err(TransferError::Sender));
            }
            ready!(receiver.poll_ready(cx)).map_err(TransferError::Receiver)?;
            match next_frame(cx) {
                Poll::Ready(Ok(frame)) => {
                    self.has_progressed = true;
                    self.end = frame.is_end().then_some(Ok(()));
                    receiver.push(frame).map_err(TransferError::Receiver)?;
                }
                Poll::Ready(Err(cause)) => self.end = Some(Err(cause)),
                Poll::Pending => {
                    // Frames that arrived together leave together, and none waits for the next.
                    ready!(receiver.poll_flush(cx)).map_err(TransferError::Receiver)?;
                    self.waits_for_sender = true;
                    return Poll::Pending;
                }
            }
        }
        self.waits_for_receiver = false;
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

/// A client's body. Its beginning is kept, for an instance that does not process the request.
#[derive(Default)]
pub(crate) struct RequestBody {
    kept: VecDeque<Frame>,
    kept_bytes: usize,
    /// The size up to which the request may be repeated although it was processed.
    max_retried: usize,
    /// The number of kept frames that the current attempt has read.
    position: usize,
    /// Frames are not kept any more.
    is_released: bool,
    pub has_begun: bool,
    /// The client has sent the last frame.
    pub is_read: bool,
}

impl RequestBody {
    pub(crate) fn new(has_body: bool, max_retried: usize) -> RequestBody {
        RequestBody { is_read: !has_body, max_retried, ..RequestBody::default() }
    }

    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
        client: &mut dyn Peer,
    ) -> Poll<Result<Frame, Break>> {
        if self.is_released {
            if let Some(frame) = self.kept.pop_front() {
                return Poll::Ready(Ok(frame));
            }
        } else if let Some(frame) = self.kept.get(self.position) {
            self.position += 1;
            return Poll::Ready(Ok(frame.clone()));
        }
        let frame = ready!(client.poll_frame(cx))?;
        if self.is_full() {
            self.release();
        }
        self.has_begun = true;
        self.is_read = frame.is_end();
        if !self.is_released {
            self.kept_bytes += size_of::<Frame>() + frame.size();
            self.kept.push_back(frame.clone());
            self.position += 1;
        }
        Poll::Ready(Ok(frame))
    }

    /// Goes back to the first frame, for the next attempt.
    pub(crate) fn rewind(&mut self) {
        self.position = 0;
    }

    /// Returns whether the body cannot be sent again once another frame is read.
    pub(crate) fn is_full(&self) -> bool {
        !self.is_released
            && self.kept_bytes > limits::PROXY_REPLAY + self.max_retried
            && self.position == self.kept.len()
    }

    pub(crate) fn is_too_large_to_retry(&self) -> bool {
        self.kept.iter().map(Frame::size).sum::<usize>() > self.max_retried
    }

    pub(crate) fn can_rewind(&self) -> bool {
        !self.is_released
    }

    /// Drops the frames that were read, because no further attempt follows.
    pub(crate) fn release(&mut self) {
        self.is_released = true;
        for _ in 0..std::mem::take(&mut self.position) {
            self.kept.pop_front();
        }
    }
}
