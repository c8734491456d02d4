//! Carries each agent's wall clock to its peers, in frames that are written anyway.
//!
//! The time is the id of a hello, of its reply and of a ping. Older releases send 0 there, and
//! ignore both that id and the body of a ping.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use crate::frame::{self, Frame, Kind, Writer};
use crate::{Peer, PeerAuthenticator, RpcChannel};

/// A reading of a peer's wall clock. It may have been under way for any time.
#[derive(Debug, Clone, Copy)]
pub struct ClockSample<'a> {
    pub peer: Peer,
    /// True if this agent has opened the connection.
    pub is_outgoing: bool,
    /// Milliseconds since 1970.
    pub millis: u64,
    /// The peer's [`PeerAuthenticator::clock_report`]. Empty during a handshake.
    pub report: &'a [u8],
}

/// The exchange of clock readings on one connection.
#[derive(Clone)]
pub(crate) struct ClockExchange {
    authenticator: Arc<dyn PeerAuthenticator>,
    peer: Option<Peer>,
    is_outgoing: bool,
    /// When the next reading is due. None if only the handshake carries one.
    next: Option<Instant>,
}

impl ClockExchange {
    pub fn new(
        authenticator: Arc<dyn PeerAuthenticator>,
        peer: Option<Peer>,
        channel: RpcChannel,
        is_outgoing: bool,
    ) -> ClockExchange {
        // Heartbeats keep a control connection of every member open.
        let next = (channel == RpcChannel::Control).then(Instant::now);
        ClockExchange { authenticator, peer, is_outgoing, next }
    }

    /// Returns a frame that carries this agent's time.
    pub fn stamp(&self, kind: Kind, body: Bytes) -> Frame {
        Frame::new(kind, self.authenticator.wall_clock(), body)
    }

    /// Adds a reading to the writer's next flush, if one is due.
    pub async fn put_if_due(&mut self, writer: &mut Writer) -> io::Result<()> {
        if self.next.is_none_or(|next| Instant::now() < next) {
            return Ok(());
        }
        self.next = Some(Instant::now() + frame::PING / 2);
        let ping = self.stamp(Kind::Ping, self.authenticator.clock_report());
        if ping.id == 0 { Ok(()) } else { writer.put(&ping).await }
    }

    /// Records the time in a hello, its reply or a ping.
    pub fn record(&self, frame: &Frame) {
        let Some(peer) = self.peer.filter(|_| frame.id != 0) else { return };
        // A peer with an expired certificate gets no control connection, so it reports on nobody.
        let has_report = frame.kind == Kind::Ping && self.next.is_some();
        let report: &[u8] = if has_report { &frame.body } else { &[] };
        let sample = ClockSample { peer, is_outgoing: self.is_outgoing, millis: frame.id, report };
        self.authenticator.record_clock(sample);
    }
}
