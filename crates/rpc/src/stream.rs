//! A stream from a server to a client, such as replication.

use std::io;
use std::time::Duration;

use bytes::Bytes;

use crate::PeerCaller;
use crate::auth::connections::ConnectionGuard;
use crate::frame::{Frame, Kind, OpenConnection, Reader, Writer};

/// A receiver that accepts nothing for this long is disconnected.
const STALLED: Duration = Duration::from_secs(10);

/// The sending side of a stream.
pub struct StreamSender {
    writer: Writer,
}

impl StreamSender {
    pub(crate) fn new(mut writer: Writer) -> StreamSender {
        writer.stalled = STALLED;
        StreamSender { writer }
    }

    /// Creates a sender on a connection without a handshake.
    #[cfg(feature = "test-util")]
    pub fn over(connection: remora_net::Connection) -> StreamSender {
        StreamSender::new(super::frame::halves(connection, 0).1)
    }

    /// Sets for how long the receiver may accept nothing, if it reads at the pace of a client.
    pub fn set_stall_timeout(&mut self, timeout: Duration) {
        self.writer.stalled = timeout;
    }

    /// Sends one frame. Waits while the receiver is slow, and fails once it is gone.
    pub async fn push(&mut self, body: Bytes) -> io::Result<()> {
        self.push_all([body]).await
    }

    /// Sends one frame of two parts. Many receivers may share the second part, which is not copied
    /// if it is long.
    pub async fn push_prefixed(&mut self, head: &[u8], body: Bytes) -> io::Result<()> {
        self.writer.put_prefixed(head, &Frame::new(Kind::Push, 0, body)).await?;
        self.writer.flush().await
    }

    /// Sends several frames with one flush.
    pub async fn push_all(&mut self, bodies: impl IntoIterator<Item = Bytes>) -> io::Result<()> {
        for body in bodies {
            self.writer.put(&Frame::new(Kind::Push, 0, body)).await?;
        }
        self.writer.flush().await
    }
}

/// The receiving side of a stream.
pub struct StreamReceiver {
    /// The agent at the other end.
    pub caller: PeerCaller,
    reader: Reader,
    guard: ConnectionGuard,
    /// Kept, because dropping it would tell the sender that the receiver is gone.
    _writer: Writer,
}

impl StreamReceiver {
    /// Requests a stream on a connection that was opened for one.
    pub(crate) async fn request(
        open: OpenConnection,
        request: Bytes,
    ) -> io::Result<StreamReceiver> {
        let OpenConnection { caller, guard, reader, mut writer, .. } = open;
        writer.send(&Frame::new(Kind::Request, 0, request)).await?;
        Ok(StreamReceiver { caller, reader, guard, _writer: writer })
    }

    /// Returns the next frame; none once the sender has closed the stream. Fails once nothing at all
    /// has arrived for `silence`: a stream has no pings. Cancel safe.
    pub async fn next_within(&mut self, silence: Duration) -> io::Result<Option<Bytes>> {
        let frame = tokio::select! {
            frame = self.reader.next_within(silence) => frame?,
            error = self.guard.revoked() => return Err(error),
        };
        match frame {
            Some(frame) if frame.kind == Kind::Push => Ok(Some(frame.body)),
            Some(frame) => {
                let why = format!("{:?} on a stream", frame.kind);
                Err(io::Error::new(io::ErrorKind::InvalidData, why))
            }
            None => Ok(None),
        }
    }
}
