//! The failure detector: deadlines of everything kept alive by heartbeats, which are agents,
//! leases, sessions and lock delays. Pure.
//!
//! Every server holds this table in memory, and the leader acts on it. Only the first heartbeat of
//! each subject in each term is logged (`StatusSignal::Void`). So the next leader knows which TTLs
//! may have been renewed without its knowledge. Only those start anew, and only once, however many
//! leaders follow. A TTL is a lower bound: if anything is uncertain (a pause, time without a
//! leader, a changed TTL), the deadline moves later.

use std::collections::BTreeMap;
use std::time::Duration;

use remora_model::{Index, LeaseId, NodeId, SessionId};
use remora_raft::StatusSignal;
use remora_state::{Command, Key, LeaseRow, SessionRow, State};

use crate::peer::messages::{Heartbeat, TtlVerdict};

/// Monotonic time since a fixed moment in this process.
pub type Moment = Duration;

/// Interval at which [`TtlTable::advance_clock`] should be called.
pub const TICK: Duration = Duration::from_millis(100);
/// A call of [`TtlTable::advance_clock`] that is this late indicates a pause of the process, not
/// load.
const PAUSE: Duration = Duration::from_millis(500);
/// Maximum number of expirations in one tick, so that heartbeats are handled in between.
const MAX_EXPIRATIONS: usize = 1024;

/// The subject of a deadline.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum TtlOwner {
    /// An agent whose node counts as alive.
    Presence(NodeId),
    Lease(LeaseId),
    /// A session with a TTL.
    Session(SessionId),
    /// The lock delay of a key, during which no session can acquire it. It is never renewed.
    Delay(Key),
    /// The grace time of a failed agent's node, or of an edge without a node. The agent is removed
    /// from the tables when it ends.
    Grace(NodeId),
}

impl TtlOwner {
    fn is_kept_alive(&self) -> bool {
        !matches!(self, TtlOwner::Delay(_))
    }
}

/// The TTL of a subject, and the index at which the subject began. The index distinguishes a lease
/// from an earlier one that was revoked and had the same id.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct TtlEntry {
    ttl: Duration,
    since: Index,
}

#[derive(Debug, Clone, Copy)]
struct Deadline {
    entry: TtlEntry,
    at: Moment,
    /// The last term in which it may have been renewed.
    term: u64,
    /// The expiration has been proposed.
    ending: bool,
}

/// The subjects that have expired.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Due {
    pub silent: Vec<NodeId>,
    pub expired: Vec<LeaseId>,
    pub sessions: Vec<SessionId>,
    /// Keys whose lock delay is over, each with the index at which the delay began.
    pub delays: Vec<(Key, Index)>,
    pub lost: Vec<NodeId>,
}

impl Due {
    fn push(&mut self, subject: TtlOwner, entry: TtlEntry) {
        match subject {
            TtlOwner::Presence(id) => self.silent.push(id),
            TtlOwner::Lease(id) => self.expired.push(id),
            TtlOwner::Session(id) => self.sessions.push(id),
            TtlOwner::Delay(key) => self.delays.push((key, entry.since)),
            TtlOwner::Grace(id) => self.lost.push(id),
        }
    }

    fn subjects(&self) -> impl Iterator<Item = TtlOwner> + '_ {
        let silent = self.silent.iter().map(|id| TtlOwner::Presence(*id));
        let expired = self.expired.iter().map(|id| TtlOwner::Lease(*id));
        let sessions = self.sessions.iter().map(|id| TtlOwner::Session(*id));
        let delays = self.delays.iter().map(|(key, _)| TtlOwner::Delay(key.clone()));
        let lost = self.lost.iter().map(|id| TtlOwner::Grace(*id));
        silent.chain(expired).chain(sessions).chain(delays).chain(lost)
    }

    /// Returns commands that name all subjects, and change nothing.
    fn void(self) -> Vec<Command> {
        let Due { silent, expired, sessions, lost, .. } = self;
        let term = 0;
        let named = [
            (!expired.is_empty()).then_some(Command::LeaseExpire { ids: expired, term }),
            (!sessions.is_empty()).then_some(Command::SessionExpire { ids: sessions, term }),
            (!silent.is_empty()).then_some(Command::MarkAgentFailed { nodes: silent, term }),
            (!lost.is_empty()).then_some(Command::RemoveFailedAgent { nodes: lost, term }),
        ];
        named.into_iter().flatten().collect()
    }

    /// Returns the commands that expire all subjects, as decided by the leader of this term.
    pub fn commands(&self, term: u64) -> Vec<Command> {
        let Due { silent, expired, sessions, delays, lost } = self.clone();
        let mut commands = Vec::new();
        if !silent.is_empty() {
            commands.push(Command::MarkAgentFailed { nodes: silent, term });
        }
        // Each lease expires in a revision of its own, as in etcd. The keys of all leases together
        // may be more than a watcher can receive at once.
        let alone = |id| Command::LeaseExpire { ids: vec![id], term };
        commands.extend(expired.into_iter().map(alone));
        if !sessions.is_empty() {
            commands.push(Command::SessionExpire { ids: sessions, term });
        }
        if !delays.is_empty() {
            commands.push(Command::LockDelayEnd { delays, term });
        }
        if !lost.is_empty() {
            commands.push(Command::RemoveFailedAgent { nodes: lost, term });
        }
        commands
    }
}

/// Returns the command that the leader of a term logs before it accepts heartbeats. From then on,
/// the first heartbeat of each subject is logged. The command changes nothing, like every command
/// of term 0.
pub fn prologue() -> Command {
    Command::LeaseExpire { ids: Vec::new(), term: 0 }
}

/// The deadline of each agent, lease, session and lock delay.
#[derive(Debug)]
pub struct TtlTable {
    table: BTreeMap<TtlOwner, Deadline>,
    last_tick: Moment,
    /// The term that the log has reached.
    term: u64,
    /// True if the leader of `term` logs first heartbeats. Leaders of older releases do not.
    logs_heartbeats: bool,
}

impl TtlTable {
    /// Returns a table in which everything has its full TTL.
    pub fn begin(state: &State, now: Moment) -> TtlTable {
        let term = state.applied().term;
        let mut deadlines =
            TtlTable { table: BTreeMap::new(), last_tick: now, term, logs_heartbeats: false };
        deadlines.sync(state, now);
        deadlines
    }

    /// Returns the current term if its leader logs first heartbeats.
    pub fn logging_term(&self) -> Option<u64> {
        self.logs_heartbeats.then_some(self.term)
    }

    fn fresh(&self, entry: TtlEntry, now: Moment) -> Deadline {
        Deadline { entry, at: now + entry.ttl, term: self.term, ending: false }
    }

    /// Updates the table from the state. New and changed subjects get their full TTL from now on.
    pub fn sync(&mut self, state: &State, now: Moment) {
        let ttl_entries = ttl_entries(state);
        self.table.retain(|subject, deadline| ttl_entries.get(subject) == Some(&deadline.entry));
        for (subject, entry) in ttl_entries {
            let fresh = self.fresh(entry, now);
            self.table.entry(subject).or_insert(fresh);
        }
    }

    /// Applies a signal from the log.
    pub fn apply_signal(&mut self, signal: &StatusSignal, now: Moment) {
        match signal {
            StatusSignal::Term(term) => self.begin_term(*term, now),
            StatusSignal::Void(command) => {
                self.logs_heartbeats = true;
                for subject in named(command) {
                    if let Some(deadline) = self.table.get_mut(&subject) {
                        deadline.at = deadline.at.max(now + deadline.entry.ttl);
                        deadline.term = self.term;
                    }
                }
            }
            StatusSignal::Skipped => {
                self.logs_heartbeats = false;
                for deadline in self.table.values_mut() {
                    deadline.at = now + deadline.entry.ttl;
                    deadline.term = self.term;
                }
            }
        }
    }

    /// Begins the term of another leader. Everything that the previous leader may have renewed gets
    /// its full TTL.
    fn begin_term(&mut self, term: u64, now: Moment) {
        if term <= self.term {
            return;
        }
        // The time without a leader is added first, so that it is not added to the TTLs that start
        // anew below.
        self.advance_clock(now);
        let (ended, logs_heartbeats) = (self.term, self.logs_heartbeats);
        for (subject, deadline) in &mut self.table {
            if subject.is_kept_alive() && (deadline.term == ended || !logs_heartbeats) {
                deadline.at = deadline.at.max(now + deadline.entry.ttl);
            }
            deadline.ending = false;
        }
        (self.term, self.logs_heartbeats) = (term, false);
    }

    /// Continues after the same leader has regained its quorum, without which it could not accept
    /// heartbeats. Everything that was renewed before gets its full TTL. It gets that only once,
    /// until its next heartbeat.
    pub fn resume(&mut self, now: Moment) {
        self.advance_clock(now);
        let renewed = self
            .table
            .iter_mut()
            .filter(|(subject, deadline)| subject.is_kept_alive() && deadline.term == self.term);
        for (_, deadline) in renewed {
            deadline.at = deadline.at.max(now + deadline.entry.ttl);
            deadline.term = 0;
        }
    }

    /// Returns commands for those heartbeats that are the first of their subject in this term. They
    /// tell the other servers of the heartbeats.
    pub fn first_heartbeats(&self, heartbeats: &[Heartbeat]) -> Vec<Command> {
        let subjects = heartbeats.iter().filter_map(|heartbeat| self.subject(*heartbeat));
        let is_first = |subject: &TtlOwner| {
            let deadline = self.table.get(subject);
            deadline.is_some_and(|deadline| deadline.term != self.term && !deadline.ending)
        };
        let mut first = Due::default();
        subjects.filter(is_first).for_each(|subject| first.push(subject, TtlEntry::default()));
        first.void()
    }

    /// Returns the subject that a heartbeat renews. An agent that sends heartbeats is not removed,
    /// even while its node is still marked as failed.
    fn subject(&self, heartbeat: Heartbeat) -> Option<TtlOwner> {
        match heartbeat {
            Heartbeat::Lease(id) => Some(TtlOwner::Lease(id)),
            Heartbeat::Session(id) => Some(TtlOwner::Session(id)),
            Heartbeat::Presence(id) if self.table.contains_key(&TtlOwner::Presence(id)) => {
                Some(TtlOwner::Presence(id))
            }
            Heartbeat::Presence(id) => Some(TtlOwner::Grace(id)),
            Heartbeat::LeaseLeft(_) => None,
        }
    }

    /// Updates the subject of one heartbeat from the state, without waiting for the sync of the
    /// next tick. So a revoked lease is not renewed.
    pub fn sync_subject(&mut self, heartbeat: Heartbeat, state: &State, now: Moment) {
        let (subject, entry) = match heartbeat {
            Heartbeat::Lease(id) | Heartbeat::LeaseLeft(id) => {
                (TtlOwner::Lease(id), state.lease(id).map(lease_entry))
            }
            Heartbeat::Session(id) => {
                let session = state.session(id);
                (TtlOwner::Session(id), session.and_then(|session| session_entry(state, session)))
            }
            Heartbeat::Presence(id) if self.table.contains_key(&TtlOwner::Presence(id)) => return,
            Heartbeat::Presence(id) => {
                let Some(agent) = state.living_agent(id) else { return };
                self.table.remove(&TtlOwner::Grace(id));
                (TtlOwner::Presence(id), Some(TtlEntry { ttl: agent.ttl, since: 0 }))
            }
        };
        let Some(entry) = entry else {
            self.table.remove(&subject);
            return;
        };
        if self.table.get(&subject).is_none_or(|deadline| deadline.entry != entry) {
            self.table.insert(subject, self.fresh(entry, now));
        }
    }

    /// Advances the table's clock. The caller must do so every [`TICK`], whatever else it waits
    /// for: a later call indicates a pause. All deadlines then move by the length of the pause,
    /// because no heartbeat could be handled. None moves beyond its full TTL: it may have been set
    /// during the pause, and a follower's clock can stand still for a whole term.
    pub fn advance_clock(&mut self, now: Moment) {
        let late = now.saturating_sub(self.last_tick).saturating_sub(TICK);
        self.last_tick = now;
        if late > PAUSE {
            for deadline in self.table.values_mut() {
                deadline.at = (deadline.at + late).min(now + deadline.entry.ttl);
            }
        }
    }

    /// Advances the clock, marks the expired subjects as ending, and returns them.
    pub fn tick(&mut self, now: Moment) -> Due {
        self.advance_clock(now);
        let mut due = Due::default();
        let over = self.table.iter_mut().filter(|(_, d)| !d.ending && d.at <= now);
        for (subject, deadline) in over.take(MAX_EXPIRATIONS) {
            deadline.ending = true;
            due.push(subject.clone(), deadline.entry);
        }
        due
    }

    /// Applies a heartbeat or answers a question about a TTL, after a quorum has confirmed this
    /// leader.
    pub fn answer(&mut self, heartbeat: Heartbeat, now: Moment) -> TtlVerdict {
        match heartbeat {
            Heartbeat::Presence(id) => self.renew(TtlOwner::Presence(id), now),
            Heartbeat::Lease(id) => self.renew(TtlOwner::Lease(id), now),
            Heartbeat::Session(id) => self.renew(TtlOwner::Session(id), now),
            Heartbeat::LeaseLeft(id) => match self.table.get(&TtlOwner::Lease(id)) {
                Some(deadline) if deadline.ending => TtlVerdict::Undecided,
                Some(deadline) => TtlVerdict::For(deadline.at.saturating_sub(now)),
                None => TtlVerdict::Gone,
            },
        }
    }

    /// Renews a TTL, after a quorum has confirmed this leader.
    pub fn renew(&mut self, subject: TtlOwner, now: Moment) -> TtlVerdict {
        match self.table.get_mut(&subject) {
            Some(deadline) if deadline.ending => TtlVerdict::Undecided,
            Some(deadline) => {
                deadline.at = now + deadline.entry.ttl;
                TtlVerdict::For(deadline.entry.ttl)
            }
            None => {
                // An agent that sends heartbeats is not removed, even while its node is still
                // marked as failed.
                if let TtlOwner::Presence(id) = subject {
                    self.renew(TtlOwner::Grace(id), now);
                }
                TtlVerdict::Gone
            }
        }
    }

    /// Finishes the proposed expirations once they are decided. Subjects that still exist get their
    /// full TTL.
    pub fn settle(&mut self, due: &Due, state: &State, now: Moment) {
        self.sync(state, now);
        for subject in due.subjects() {
            if let Some(deadline) = self.table.get_mut(&subject)
                && deadline.ending
            {
                deadline.at = now + deadline.entry.ttl;
                deadline.ending = false;
            }
        }
    }
}

/// Returns the subjects that a void command names.
fn named(command: &Command) -> Vec<TtlOwner> {
    match command {
        Command::LeaseExpire { ids, .. } => ids.iter().copied().map(TtlOwner::Lease).collect(),
        Command::SessionExpire { ids, .. } => ids.iter().copied().map(TtlOwner::Session).collect(),
        Command::MarkAgentFailed { nodes, .. } => {
            nodes.iter().copied().map(TtlOwner::Presence).collect()
        }
        Command::RemoveFailedAgent { nodes, .. } => {
            nodes.iter().copied().map(TtlOwner::Grace).collect()
        }
        _ => Vec::new(),
    }
}

fn lease_entry(lease: &LeaseRow) -> TtlEntry {
    TtlEntry { ttl: lease.ttl, since: lease.index }
}

/// Returns None for a session without a TTL, which is never renewed.
fn session_entry(state: &State, session: &SessionRow) -> Option<TtlEntry> {
    let factor = state.identity().settings.session_factor;
    let ttl = session.def.ttl?.saturating_mul(factor);
    Some(TtlEntry { ttl, since: session.index })
}

/// Returns everything that has a deadline.
fn ttl_entries(state: &State) -> BTreeMap<TtlOwner, TtlEntry> {
    let grace = state.identity().settings.node_grace;
    let leases = state.leases().map(|lease| (TtlOwner::Lease(lease.id), lease_entry(lease)));
    let mut ttl_entries: BTreeMap<TtlOwner, TtlEntry> = leases.collect();
    ttl_entries.extend(state.sessions().filter_map(|session| {
        Some((TtlOwner::Session(session.def.id), session_entry(state, session)?))
    }));
    ttl_entries.extend(state.lock_delays().map(|(key, delay)| {
        (TtlOwner::Delay(key.clone()), TtlEntry { ttl: delay.lasts, since: delay.index })
    }));
    for presence in state.agent_health() {
        let (subject, ttl) = if presence.silent {
            (TtlOwner::Grace(presence.agent), grace)
        } else {
            (TtlOwner::Presence(presence.agent), presence.ttl)
        };
        ttl_entries.insert(subject, TtlEntry { ttl, since: 0 });
    }
    ttl_entries
}
