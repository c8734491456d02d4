//! The messages of a replication stream.
//!
//! The receiver sends one [`ReplicationRequest`]. From then on only the upstream sends. A frame is
//! a tag and its content. Changes and snapshot chunks are raw, so that no decoder copies them.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use remora_model::{Applied, NodeId};
use remora_replica::Checksum;
use remora_state::{Extent, HistoryMark, State, ViewChanges};

use crate::peer::messages::{encode, if_sent};
use crate::peer::survey::Survey;

/// Why a source declines a receiver whose `max_state` is too small. Receivers compare this text.
pub const STATE_TOO_LARGE: &str = "the cluster's data does not fit into this agent's memory";

/// Why a source declines a bypass without `anew`. Receivers compare this text.
pub const NEEDS_SNAPSHOT: &str = "the changes since this agent's position are not available";

// Why a source declines a receiver if it cannot serve requests either. Receivers compare these
// texts, so they must not change.
pub const SOURCE_LOST: &str = "this relay has lost its own source";
pub const SERVERS_REPLACED: &str = "this relay's servers were replaced by a different cluster";
pub const NOT_JOINED: &str = "this agent has not joined a cluster";

/// Position of the receiver. `cluster` is 0 if the receiver knows no history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationRequest {
    pub cluster: u128,
    pub lineage: u64,
    pub applied: Applied,
    /// The receiver has only a view, or the last stream did not fit its state. It needs a snapshot
    /// that is not older than `applied`.
    pub anew: bool,
    /// The receiver is a relay.
    pub relay: bool,
    /// Older releases know neither this nor the next fields.
    #[serde(deserialize_with = "if_sent")]
    pub history: HistoryMark,
    /// The memory that the receiver has for a state.
    #[serde(deserialize_with = "if_sent")]
    pub max_state: Option<u64>,
    /// `None` from a receiver that needs all that its policies allow.
    #[serde(deserialize_with = "if_sent")]
    pub extents: Option<Extents>,
    /// The receiver is an edge that has just started, and takes the catalog before the keys.
    #[serde(deserialize_with = "if_sent")]
    pub is_starting: bool,
    /// The stream only serves lookups while the receiver's main stream is congested. Without `anew`,
    /// it has the changes since `applied` without their keys.
    #[serde(deserialize_with = "if_sent")]
    pub is_bypass: bool,
}

/// What a source needs to know to choose the extent of a receiver.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extents {
    /// The most that the receiver wants.
    pub max: Extent,
    /// What it holds now.
    pub held: Extent,
}

impl ReplicationRequest {
    pub fn encode(&self) -> Bytes {
        encode(self)
    }

    pub fn decode(bytes: &[u8]) -> Option<ReplicationRequest> {
        read(bytes).ok()
    }
}

/// The newest history of a cluster that a receiver has followed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowedHistory {
    pub cluster: u128,
    pub mark: HistoryMark,
}

impl FollowedHistory {
    /// Returns `None` for the empty state of an agent that has not synced yet.
    pub fn of(state: &State) -> Option<FollowedHistory> {
        let identity = state.identity();
        let history = FollowedHistory { cluster: identity.cluster, mark: identity.history_mark() };
        state.is_bootstrapped().then_some(history)
    }

    /// Returns whether this history has replaced that of a state.
    pub fn supersedes(self, state: &State) -> bool {
        let identity = state.identity();
        identity.cluster == self.cluster && identity.history_mark().is_superseded_by(self.mark)
    }
}

/// Status of an upstream, sent with each heartbeat. An upstream that is silent counts as failed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceStatus {
    pub id: NodeId,
    pub leader: Option<NodeId>,
    pub term: u64,
    pub voters: Vec<NodeId>,
    /// Time since the upstream was last in contact with the leader.
    pub last_contact: Duration,
    /// Last log entry that the upstream has applied.
    pub applied: Applied,
    /// Relays that the changes have passed, the upstream included. Empty if it is a server.
    pub path: Vec<NodeId>,
    /// The surveys that the receiver should answer. Older releases neither send nor read them.
    #[serde(deserialize_with = "if_sent")]
    pub surveys: Vec<Survey>,
    /// The upstream applies each entry late, because its disk is slow. Older releases do not send it.
    #[serde(deserialize_with = "if_sent")]
    pub is_slow: bool,
    /// The upstream is a relay that lags, and has a newer catalog of this age for streams with `is_bypass`.
    #[serde(deserialize_with = "if_sent")]
    pub bypass_age: Option<Duration>,
}

/// The start of the snapshot of a view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ViewStart {
    pub length: u64,
    pub agent: NodeId,
    /// Older releases do not send it: their views have all that the policies allow.
    #[serde(deserialize_with = "if_sent")]
    pub extent: Extent,
}

/// A message from an upstream to its receiver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ReplicationFrame {
    /// Start of a snapshot of this many bytes, which follows in chunks.
    Snapshot(u64),
    /// Sent again when the receiver's permissions change.
    View(ViewStart),
    Chunk(Bytes),
    /// Encoded changes, oldest first.
    Changes(Vec<Bytes>),
    Heartbeat(SourceStatus),
    /// The upstream is behind the receiver, whose state must not go back.
    Behind(Applied),
    /// The upstream accepts no receiver now, for this reason.
    Declined(String),
    /// Checksum of the shared state after a checkpoint, on which the servers agree. For an agent
    /// with policies: that of its view, as it was last sent.
    Agreed(Checksum),
    ViewChanges(Box<ViewChanges>),
    /// The time between heartbeats from now on. Only edges with views get it.
    HeartbeatInterval(Duration),
    /// This stream has only the catalog, although the keys fit. The receiver opens another one for
    /// them. Only an edge that is starting gets it.
    CatalogFirst,
}

/// Bytes of a snapshot in one frame.
pub(super) const CHUNK: usize = 256 << 10;

const SNAPSHOT: u8 = 1;
const CHUNK_OF: u8 = 2;
const CHANGES: u8 = 3;
const HEARTBEAT: u8 = 4;
const BEHIND: u8 = 5;
const DECLINED: u8 = 6;
const AGREED: u8 = 7;
const VIEW: u8 = 10;
const VIEW_CHANGES: u8 = 11;
const HEARTBEAT_INTERVAL: u8 = 12;
const CATALOG_FIRST: u8 = 13;

/// Returns the header of a frame with the changes of a single entry. It is separate so that all
/// receivers can be sent the same bytes.
pub(super) fn changes_frame_header(changes: &Bytes) -> [u8; 9] {
    let mut head = [CHANGES; 9];
    head[1..].copy_from_slice(&(changes.len() as u64).to_le_bytes());
    head
}

/// A frame that cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the source sent invalid data: {0}")]
pub struct BadFrame(pub &'static str);

impl ReplicationFrame {
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        match self {
            ReplicationFrame::Snapshot(length) => {
                out.put_u8(SNAPSHOT);
                out.put_u64_le(*length);
            }
            ReplicationFrame::View(start) => put_tagged(&mut out, VIEW, start),
            ReplicationFrame::Chunk(bytes) => {
                out.put_u8(CHUNK_OF);
                out.put_slice(bytes);
            }
            ReplicationFrame::Changes(all) => {
                out.put_u8(CHANGES);
                for changes in all {
                    out.put_u64_le(changes.len() as u64);
                    out.put_slice(changes);
                }
            }
            ReplicationFrame::Heartbeat(status) => put_tagged(&mut out, HEARTBEAT, status),
            ReplicationFrame::Behind(applied) => put_tagged(&mut out, BEHIND, applied),
            ReplicationFrame::Declined(why) => {
                out.put_u8(DECLINED);
                out.put_slice(why.as_bytes());
            }
            ReplicationFrame::Agreed(checksum) => put_tagged(&mut out, AGREED, checksum),
            ReplicationFrame::ViewChanges(changes) => put_tagged(&mut out, VIEW_CHANGES, changes),
            ReplicationFrame::HeartbeatInterval(interval) => {
                put_tagged(&mut out, HEARTBEAT_INTERVAL, interval)
            }
            ReplicationFrame::CatalogFirst => out.put_u8(CATALOG_FIRST),
        }
        out.freeze()
    }

    pub fn decode(mut bytes: Bytes) -> Result<ReplicationFrame, BadFrame> {
        let tag = bytes.try_get_u8().map_err(|_| BadFrame("an empty frame"))?;
        match tag {
            SNAPSHOT => {
                let length = bytes.try_get_u64_le().map_err(|_| BadFrame("no length"))?;
                Ok(ReplicationFrame::Snapshot(length))
            }
            VIEW => read(&bytes).map(ReplicationFrame::View),
            CHUNK_OF => Ok(ReplicationFrame::Chunk(bytes)),
            CHANGES => {
                let mut all = Vec::new();
                while bytes.has_remaining() {
                    let length =
                        bytes.try_get_u64_le().map_err(|_| BadFrame("a truncated length"))?;
                    let length = usize::try_from(length).unwrap_or(usize::MAX);
                    if length > bytes.len() {
                        return Err(BadFrame("changes cut short"));
                    }
                    all.push(bytes.split_to(length));
                }
                Ok(ReplicationFrame::Changes(all))
            }
            HEARTBEAT => read(&bytes).map(ReplicationFrame::Heartbeat),
            BEHIND => read(&bytes).map(ReplicationFrame::Behind),
            DECLINED => {
                Ok(ReplicationFrame::Declined(String::from_utf8_lossy(&bytes).into_owned()))
            }
            AGREED => read(&bytes).map(ReplicationFrame::Agreed),
            VIEW_CHANGES => read(&bytes).map(ReplicationFrame::ViewChanges),
            HEARTBEAT_INTERVAL => read(&bytes).map(ReplicationFrame::HeartbeatInterval),
            CATALOG_FIRST => Ok(ReplicationFrame::CatalogFirst),
            _ => Err(BadFrame("a frame of an unknown kind")),
        }
    }
}

fn put_tagged<T: Serialize>(out: &mut BytesMut, tag: u8, value: &T) {
    out.put_u8(tag);
    out.put_slice(&encode(value));
}

fn read<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, BadFrame> {
    postcard::from_bytes(bytes).map_err(|_| BadFrame("a frame that cannot be read"))
}
