//! Rewrites the log of a stopped server so that it is the only voter.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use openraft::EntryPayload;

use remora_lifecycle::disk::Disk;
use remora_lifecycle::run_blocking;
use remora_model::{Applied, NodeId};
use remora_state::{Command, Outcome, Proposal, SnapshotScope, State};

use super::config::Config;
use super::error::OpenError;
use super::storage::open::{Storage, open};
use super::storage::wal::Position;
use super::types::{Membership, SnapshotMeta, StoredMembership, Vote, applied, log_id, position};

/// How far the log's index jumps. Other servers may have applied entries that this server never
/// had, and must not mistake those for the new ones.
const INDEX_GAP: u64 = 1 << 20;

/// The log and state of a stopped server. The data directory is locked against other processes.
pub struct RecoveredLog {
    opened: Storage,
    /// The server that a recovery makes the only voter.
    pub id: NodeId,
    state: State,
    last: Position,
    /// The voters, as far as this server knows. While the voters were changing, the old and the new
    /// ones.
    pub voters: Vec<NodeId>,
    /// Number of entries after the last one that is known to be committed. They are treated as
    /// committed, because they may have been acknowledged.
    pub uncertain_entries: u64,
}

impl RecoveredLog {
    /// Reads the log and the snapshot, and applies every entry.
    pub fn open(disk: &Arc<dyn Disk>, config: &Config) -> Result<RecoveredLog, OpenError> {
        let opened = open(disk, config)?;
        let dir = config.dir.clone();
        let garbled = |why: String| OpenError::Entries { dir: dir.clone(), why };
        let (mut state, mut membership) =
            (State::new(SnapshotScope::Server), StoredMembership::default());
        let mut last = None;
        if let Some(snapshot) = opened.snapshots.newest() {
            state = snapshot.read().map_err(|error| OpenError::Snapshot {
                path: snapshot.path.clone(),
                why: error.to_string(),
            })?;
            membership = snapshot.meta.last_membership.clone();
            last = snapshot.meta.last_log_id.as_ref().map(position);
        }
        let committed = opened.log.committed().map(|id| id.index).max(last.map(|at| at.index));
        let mut entries = VecDeque::new();
        loop {
            if entries.is_empty() {
                let read = opened.log.after(last.map(|at| at.index));
                entries = read.map_err(|error| garbled(error.to_string()))?.into();
            }
            let Some(entry) = entries.pop_front() else { break };
            let at = applied(&entry.log_id);
            let changes = match &entry.payload {
                EntryPayload::Normal(logged) => {
                    let proposal = logged.decode().map_err(|error| garbled(error.to_string()))?;
                    state.apply(at, &proposal).1
                }
                EntryPayload::Membership(next) => {
                    membership = StoredMembership::new(Some(entry.log_id), next.clone());
                    state.blank(at)
                }
                EntryPayload::Blank => state.blank(at),
            };
            state.apply_changes(&changes);
            last = Some(position(&entry.log_id));
        }
        let voters = membership.voter_ids().map(NodeId).collect();
        let last = last.ok_or_else(|| garbled("it is empty".to_owned()))?;
        let uncertain_entries = last.index.saturating_sub(committed.unwrap_or(0));
        Ok(RecoveredLog { opened, id: config.id, state, last, voters, uncertain_entries })
    }

    /// Creates an empty log, which is to start with the state of a backup.
    pub fn create(
        disk: &Arc<dyn Disk>,
        config: &Config,
        state: State,
    ) -> Result<RecoveredLog, OpenError> {
        let Applied { index, term } = state.applied();
        let last = Position { index, term };
        let opened = open(disk, config)?;
        Ok(RecoveredLog {
            opened,
            id: config.id,
            state,
            last,
            voters: vec![],
            uncertain_entries: 0,
        })
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    /// Applies `command` far after the last entry of the old log, and starts a new log there with
    /// this server as the only member. It is safe to repeat this after an interruption. `min_index` must
    /// exceed the log of any earlier recovery of the same data, which this log cannot know.
    pub async fn recover_as_single_voter(
        mut self,
        command: Command,
        min_index: u64,
    ) -> Result<Applied, OpenError> {
        let failed = |error: io::Error| OpenError::Raft(error.to_string());
        let voted = self.opened.log.vote().map_or(0, |vote| vote.leader_id().term);
        let term = voted.max(self.last.term) + 1;
        let at = Position { index: min_index.max(self.last.index + INDEX_GAP), term };
        let id = log_id(at);
        let proposal = Proposal { stamp: self.state.stamp(), command };
        let (outcome, changes) = self.state.apply(applied(&id), &proposal);
        if let Outcome::Refused(refusal) = outcome {
            return Err(OpenError::Raft(refusal.to_string()));
        }
        self.state.apply_changes(&changes);
        let alone = Membership::new_with_defaults(vec![[self.id.0].into()], [self.id.0]);
        let meta = SnapshotMeta {
            last_log_id: Some(id),
            last_membership: StoredMembership::new(Some(id), alone),
        };
        // The snapshot is saved first. Until the log starts after it, it is merely ahead of the
        // log.
        self.opened.snapshots.save(&meta, &self.state).map_err(failed)?;
        self.opened.log.begin_at(id, Vote::new(term, self.id.0)).await.map_err(failed)?;
        let log = self.opened.log;
        let _ = run_blocking(move || log.close()).await;
        Ok(applied(&id))
    }
}
