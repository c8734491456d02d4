//! Stores the catalog of an edge or a relay, so that DNS and upstreams work after a restart while no
//! server is reachable.
//!
//! The file is a cache. Nothing waits for it, replication never continues from it, and no token is
//! accepted by it. It is a version, a [`Header`], a snapshot without keys, and a checksum.

use std::io;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use remora_identity::DataDir;
use remora_lifecycle::{Level, Repeats, TaskContext, memory, run_blocking};
use remora_model::NodeId;
use remora_replica::Watch;
use remora_state::{Decoder, Extent, SnapshotError, SnapshotScope, State, Topic};

use super::Edge;
use crate::peer::config::Clock;
use crate::peer::messages::encode;
use crate::replication::messages::FollowedHistory;

const SUBJECT: &str = "data_dir/catalog";
const VERSION: u8 = 1;
/// The file is read in pieces of this size, and written in smaller ones. An edge has memory for two
/// states while a snapshot arrives, but not for an encoded copy too.
const PIECE: usize = 256 * 1024;
/// An older catalog is ignored: by then, its addresses may belong to other services.
const MAX_AGE: Duration = Duration::from_hours(72);
/// How long lookups wait for the first sync before the file serves them. It may list a database that
/// is no longer the primary.
const SYNC_WAIT: Duration = Duration::from_secs(2);
/// The pause after a write. It doubles until the catalog has not changed for the longest one.
const PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// How often a catalog without changes is written, so that it does not seem old after a crash.
const REFRESH_INTERVAL: Duration = Duration::from_mins(10);

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Header {
    agent: NodeId,
    /// When the catalog was last known to be current, in seconds since 1970.
    current_at: u64,
    /// No caller had to authenticate then. The snapshot does not tell, because it has no users.
    was_open: bool,
}

/// The content of a file.
struct Stored {
    state: State,
    age: Duration,
    was_open: bool,
}

/// The agent that a file must have been written by.
#[derive(Debug, Clone, Copy)]
pub struct Owner {
    pub cluster: u128,
    pub agent: NodeId,
    /// The newest history that it has followed.
    pub history: Option<FollowedHistory>,
}

/// Why a file is ignored.
#[derive(Debug, thiserror::Error)]
enum LoadError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error("it is damaged, or of a newer release")]
    Format,
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error("it belongs to another agent or cluster, or is from before a restore")]
    Foreign,
    #[error("it is older than {} hours", MAX_AGE.as_secs() / 3600)]
    Expired,
}

/// The task that reads the file once, and then keeps it current.
pub struct CatalogFile {
    pub dir: DataDir,
    pub clock: Clock,
    pub context: TaskContext,
    /// The agent's config enables ACLs, which the cluster may have done since the file was written.
    pub expects_acls: bool,
}

impl CatalogFile {
    pub async fn run(self, edge: &Edge, owner: Owner) {
        let mut repeats = Repeats::default();
        self.context.shutdown.or(self.load(edge, owner)).await;
        self.keep_current(edge, &mut repeats).await;
        self.store(edge, &mut repeats).await;
    }

    async fn load(&self, edge: &Edge, owner: Owner) {
        let (dir, now) = (self.dir.clone(), (self.clock)());
        let read = move || {
            let Some(len) = dir.catalog_len()? else { return Ok(None) };
            let (header, state) = decode_file(len, |offset, len| dir.read_catalog(offset, len))?;
            validate(header, state, owner, now).map(Some)
        };
        let sync_deadline = Instant::now() + SYNC_WAIT;
        match run_blocking(read).await {
            Ok(Ok(Some(Stored { state, age, was_open }))) => {
                edge.was_open.store(was_open && !self.expects_acls, Ordering::Relaxed);
                edge.selector.remember_members(Some(&state));
                let _ = timeout_at(sync_deadline, edge.until_has_state()).await;
                if !edge.replica.lookup_snapshot().has_catalog() {
                    tracing::debug!(?age, "serving the stored catalog until this agent has synced");
                    edge.replica.keep_last_catalog(state, age + SYNC_WAIT);
                }
                edge.selector.remember_members(None);
            }
            Ok(Err(error)) => {
                let file = self.dir.catalog_path();
                tracing::warn!(file = %file.display(), "ignoring the stored catalog: {error}");
            }
            Ok(Ok(_)) | Err(_) => {}
        }
    }

    /// Returns at the shutdown, but never during a write: that would go on beside the last one, in the
    /// same temporary file.
    async fn keep_current(&self, edge: &Edge, repeats: &mut Repeats) {
        let shutdown = &self.context.shutdown;
        let mut pause = PAUSE.0;
        while !shutdown.has_begun() {
            let mut changes = watch_catalog(edge);
            let is_stored = self.store(edge, repeats).await;
            shutdown.or(sleep(pause)).await;
            let idle_since = Instant::now();
            if is_stored {
                shutdown.or(timeout(REFRESH_INTERVAL, changes.changed())).await;
            }
            let is_busy = idle_since.elapsed() < PAUSE.1;
            pause = if is_busy { (2 * pause).min(PAUSE.1) } else { PAUSE.0 };
        }
    }

    /// Writes the catalog, if this agent has one. Returns false if that has failed.
    async fn store(&self, edge: &Edge, repeats: &mut Repeats) -> bool {
        // The whole state is not held during the write.
        let (state, was_open) = match edge.replica.snapshot() {
            state if state.has_catalog() => {
                (state.lookup_tables(), !state.requires_authentication())
            }
            _ => return true,
        };
        let age = edge.cluster_status().last_contact;
        let current_at = unix_seconds((self.clock)()).saturating_sub(age.as_secs());
        let (dir, header) = (self.dir.clone(), Header { agent: edge.id(), current_at, was_open });
        let store = move || {
            dir.store_catalog(|file| {
                encode_file(header, &state, |piece, offset| file.write_at(piece, offset))
            })
        };
        let stored = run_blocking(store).await;
        let Ok(Err(error)) = stored else {
            self.context.status_board.clear(SUBJECT);
            return true;
        };
        if repeats.is_new(&error.to_string()) {
            tracing::warn!(%error, "cannot store the catalog");
        }
        let text = format!("cannot write {error}; continuing from memory, and retrying");
        self.context.status_board.set(SUBJECT, Level::Warning, text);
        false
    }
}

/// Subscribes to all that a lookup depends on, in this datacenter and in the linked ones.
fn watch_catalog(edge: &Edge) -> Watch {
    let rows = [Topic::Instances, Topic::Nodes, Topic::Checks];
    let mut topics = vec![Topic::Queries, Topic::Acl, Topic::Links];
    for (name, _) in edge.replica.snapshot().links() {
        topics.extend(rows.iter().flat_map(|topic| topic.clone().in_datacenter(Some(name))));
    }
    edge.replica.watch(topics.into_iter().chain(rows))
}

fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

/// Passes each piece of a file to `write`, with its offset.
fn encode_file(
    header: Header,
    state: &State,
    mut write: impl FnMut(&[u8], u64) -> io::Result<()>,
) -> io::Result<()> {
    let (mut checksum, mut offset) = (crc32fast::Hasher::new(), 0);
    let mut append = |piece: &[u8]| -> io::Result<()> {
        checksum.update(piece);
        write(piece, offset)?;
        offset += piece.len() as u64;
        Ok(())
    };
    append(&encode(&(VERSION, header)))?;
    state.encode_to(SnapshotScope::Shared, append)?;
    write(&checksum.finalize().to_le_bytes(), offset)
}

/// Decodes a file of `len` bytes. `read` returns the piece with an offset and a length.
fn decode_file(
    len: u64,
    read: impl Fn(u64, usize) -> io::Result<Vec<u8>>,
) -> Result<(Header, State), LoadError> {
    let end = len.checked_sub(size_of::<u32>() as u64).ok_or(LoadError::Format)?;
    let mut checksum = crc32fast::Hasher::new();
    let mut pieces = (0..end).step_by(PIECE).map(|offset| {
        let len = usize::try_from(end - offset).map_or(PIECE, |rest| rest.min(PIECE));
        read(offset, len).inspect(|piece| checksum.update(piece))
    });
    let first = pieces.next().ok_or(LoadError::Format)??;
    let content = first.strip_prefix(&[VERSION]).ok_or(LoadError::Format)?;
    let (header, rest) = postcard::take_from_bytes(content).map_err(|_| LoadError::Format)?;
    let mut decoder =
        Decoder::new(SnapshotScope::Shared).with_memory_limit(memory::budget().edge_state());
    decoder.push(rest)?;
    for piece in pieces {
        decoder.push(&piece?)?;
    }
    if read(end, size_of::<u32>())? != checksum.finalize().to_le_bytes() {
        return Err(LoadError::Format);
    }
    Ok((header, decoder.finish()?))
}

/// Returns the content of a file if `owner` may use it now.
fn validate(
    header: Header,
    state: State,
    owner: Owner,
    now: SystemTime,
) -> Result<Stored, LoadError> {
    // A clock that is behind makes the file seem new, which is better than no catalog.
    let age = Duration::from_secs(unix_seconds(now).saturating_sub(header.current_at));
    if age > MAX_AGE {
        return Err(LoadError::Expired);
    }
    let is_own = (state.identity().cluster, header.agent) == (owner.cluster, owner.agent);
    if !is_own || owner.history.is_some_and(|history| history.supersedes(&state)) {
        return Err(LoadError::Foreign);
    }
    // Services outside of a view must not seem to have no instances.
    let state = match state.policies_of(owner.agent) {
        Some(_) => state.into_view(owner.agent, Extent::Catalog).ok_or(LoadError::Format)?,
        None => state,
    };
    Ok(Stored { state, age, was_open: header.was_open })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use remora_model::NodeName;
    use remora_state::{CatalogOp, Command, HistoryMark, KvCommand};

    use super::*;
    use crate::Cluster;
    use crate::tests::extents::external_node;

    const WRITTEN: u64 = 1_000_000;
    const OWNER: Owner = Owner { cluster: 1, agent: NodeId(1), history: None };

    fn file() -> Vec<u8> {
        let cluster = Cluster::solo(NodeName::new("n1").unwrap());
        let (key, value) = (Bytes::from_static(b"key"), Bytes::from_static(b"s3cret"));
        cluster.overtake(Command::Kv(KvCommand::Set { key, value, flags: 0, cas: None }));
        let header = Header { agent: OWNER.agent, current_at: WRITTEN, was_open: true };
        encode_to_vec(header, &cluster.snapshot().lookup_tables())
    }

    fn encode_to_vec(header: Header, state: &State) -> Vec<u8> {
        let mut bytes = Vec::new();
        let append = |piece: &[u8], offset| {
            assert!(offset == bytes.len() as u64 && piece.len() <= PIECE);
            bytes.extend_from_slice(piece);
            Ok(())
        };
        encode_file(header, state, append).unwrap();
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<(Header, State), LoadError> {
        decode_file(bytes.len() as u64, |offset, len| {
            assert!(len <= PIECE);
            Ok(bytes[usize::try_from(offset).unwrap()..][..len].to_vec())
        })
    }

    fn age_of(bytes: &[u8], owner: Owner, now: u64) -> Result<u64, LoadError> {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(now);
        let (header, state) = decode(bytes)?;
        validate(header, state, owner, now).map(|stored| stored.age.as_secs())
    }

    #[tokio::test]
    async fn the_file_has_no_value_and_every_damage_is_detected() {
        let bytes = file();
        assert!(!bytes.windows(6).any(|window| window == b"s3cret"));
        for bit in 0..8 * bytes.len() {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            for damaged in [&flipped, &bytes[..bit / 8]] {
                assert!(decode(damaged).is_err(), "{bit}");
            }
        }
    }

    #[tokio::test]
    async fn a_large_catalog_is_written_and_read_in_pieces() {
        let cluster = Cluster::solo(NodeName::new("n1").unwrap());
        for n in 0..10_000 {
            let node = external_node(&format!("{n:0>100}"));
            cluster.overtake(Command::Catalog(vec![CatalogOp::PutNode(node)]));
        }
        let header = Header { agent: OWNER.agent, current_at: WRITTEN, was_open: true };
        let bytes = encode_to_vec(header, &cluster.snapshot().lookup_tables());
        assert!(bytes.len() > 4 * PIECE);
        assert_eq!(decode(&bytes).unwrap().1.nodes().count(), 10_000);
    }

    #[tokio::test]
    async fn only_a_recent_file_of_this_agent_and_history_counts() {
        let bytes = file();
        let mark = HistoryMark { restored: 500, next_node: 9 };
        let restored = Some(FollowedHistory { cluster: 1, mark });
        for (case, owner, now, expected) in [
            ("recent", OWNER, WRITTEN + 7, Some(7)),
            ("the clock is behind", OWNER, 5, Some(0)),
            ("too old", OWNER, WRITTEN + MAX_AGE.as_secs() + 1, None),
            ("another cluster", Owner { cluster: 2, ..OWNER }, WRITTEN, None),
            ("another agent", Owner { agent: NodeId(2), ..OWNER }, WRITTEN, None),
            ("before a restore", Owner { history: restored, ..OWNER }, WRITTEN, None),
        ] {
            assert_eq!(age_of(&bytes, owner, now).ok(), expected, "{case}");
        }
    }
}
