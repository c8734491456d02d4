//! The lingering close of RFC 9112, section 9.6. Closing a socket with unread bytes resets the
//! connection, and a client that is still sending would lose its response, such as a 413.

use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead as _, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use remora_model::limits;
use remora_net::Connection;

pub struct Linger {
    deadline: Instant,
    silence: Pin<Box<Sleep>>,
}

impl Linger {
    pub fn begin() -> Linger {
        let deadline = Instant::now() + limits::HTTP_BODY_TIMEOUT;
        Linger { deadline, silence: Box::pin(sleep(limits::HTTP_LINGER)) }
    }

    /// Discards what the client sends, until it closes, is silent or takes too long.
    pub fn poll(&mut self, stream: &mut Connection, cx: &mut Context<'_>) -> Poll<()> {
        let mut space = [0; 16 * 1024];
        let mut buffer = ReadBuf::new(&mut space);
        while let Poll::Ready(read) = Pin::new(&mut *stream).poll_read(cx, &mut buffer) {
            if read.is_err() || buffer.filled().is_empty() || Instant::now() >= self.deadline {
                return Poll::Ready(());
            }
            buffer.clear();
            self.silence.as_mut().reset(Instant::now() + limits::HTTP_LINGER);
        }
        self.silence.as_mut().poll(cx)
    }
}
