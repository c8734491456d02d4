//! A connection for one conversation, such as a join.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use remora_model::CallError;
use remora_net::Connection;

use crate::PeerCaller;
use crate::auth::connections::ConnectionGuard;
use crate::frame::{self, Frame, Kind, OpenConnection, Reader, Writer};

/// A connection without frames, for a protocol of its own.
pub struct BareConnection {
    pub stream: Connection,
    guard: ConnectionGuard,
}

impl BareConnection {
    pub(crate) fn new(open: OpenConnection) -> BareConnection {
        let OpenConnection { guard, reader, writer, .. } = open;
        BareConnection { stream: frame::bare(reader, writer), guard }
    }

    /// Returns the connection, and a future that ends once the agent at the other end is no longer
    /// a member.
    pub fn split(self) -> (Connection, impl Future<Output = io::Error> + Send) {
        let BareConnection { stream, guard } = self;
        (stream, async move { guard.revoked().await })
    }
}

/// A connection outside the pool, with one call at a time.
pub struct DedicatedConnection {
    /// The agent at the other end.
    pub caller: PeerCaller,
    guard: ConnectionGuard,
    reader: Reader,
    writer: Writer,
    next: u64,
}

impl DedicatedConnection {
    pub(crate) fn new(open: OpenConnection) -> DedicatedConnection {
        let OpenConnection { caller, guard, reader, writer, .. } = open;
        DedicatedConnection { caller, guard, reader, writer, next: 1 }
    }

    /// Sends a request and waits for the answer. After an error the connection cannot be used
    /// again.
    pub async fn call(&mut self, body: Bytes, within: Duration) -> Result<Bytes, CallError> {
        let lost = |error: io::Error| CallError::Lost(error.to_string());
        let (id, addr) = (self.next, self.caller.addr);
        self.next += 1;
        let answered = async {
            self.writer.send(&Frame::new(Kind::Request, id, body)).await.map_err(lost)?;
            loop {
                let frame = self.reader.next().await.map_err(lost)?;
                let frame = frame.ok_or_else(|| lost(io::ErrorKind::UnexpectedEof.into()))?;
                match frame.kind {
                    // The peer refuses a request that is sent too late.
                    Kind::Ping | Kind::Leave => {}
                    Kind::Answer if frame.id == id => return Ok(frame.body),
                    Kind::Refused if frame.id == id => {
                        let why = String::from_utf8_lossy(&frame.body).into_owned();
                        return Err(CallError::NotSent(why));
                    }
                    _ => return Err(lost(io::ErrorKind::InvalidData.into())),
                }
            }
        };
        let answered = async {
            tokio::select! {
                answered = answered => answered,
                error = self.guard.revoked() => Err(lost(error)),
            }
        };
        timeout(within, answered).await.unwrap_or_else(|_| {
            Err(CallError::Lost(format!("the agent at {addr} did not respond within {within:?}")))
        })
    }
}
