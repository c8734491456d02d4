//! The failure detector: deadlines of everything kept alive by heartbeats, which are agents,
//! leases, sessions and lock delays. Pure.
//!
//! Every server holds this table in memory, and the leader acts on it. Only the first heartbeat of
//! each subject in each term is logged (`StatusSignal::Void`). So the next leader knows which TTLs
//! may have been renewed without its knowledge. Only those start anew, and only once, however many
//! leaders follow. A TTL is a lower bound: if anything is uncertain (a pause, time without a
//! leader, a changed TTL), the deadline moves later.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use remora_model::{Feature, Index, LeaseId, NodeId, SessionId};
use remora_raft::StatusSignal;
use remora_state::names::{LONG_PRESENCE_TTL, SeenClaims};
use remora_state::{Command, Key, LivenessRows, State};

use super::expiry_pause::{ExpiryPause, Presence};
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
/// Interval at which a node whose expiry is paused is checked again.
const PAUSE_REVIEW: Duration = Duration::from_secs(1);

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
    /// It only ever moves later.
    at: Moment,
    /// Its place in `TtlTable::queue`: an earlier value of `at`.
    queued: Moment,
    /// The last term in which it may have been renewed.
    term: u64,
    /// The other servers know that too, so a heartbeat need not be logged.
    is_logged: bool,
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

    /// Returns the commands that expire all subjects, as decided in `state` by the leader of this
    /// term.
    pub fn commands(&self, term: u64, state: &State) -> Vec<Command> {
        let Due { silent, expired, sessions, delays, lost } = self.clone();
        let mut commands = Vec::new();
        let notices = silent.iter().filter_map(|agent| state.expiry_notice(*agent));
        commands.extend(notices.map(|notice| Command::Catalog(vec![notice])));
        if !silent.is_empty() {
            commands.push(Command::MarkAgentFailed { nodes: silent, term });
        }
        // Each lease expires in a revision of its own, as in etcd. The keys of all leases together
        // may be more than a watcher can receive at once.
        let alone = |id| {
            if state.supports(Feature::ExpireGrant) {
                Command::LeaseExpireGrant { id, decided: state.index(), term }
            } else {
                Command::LeaseExpire { ids: vec![id], term }
            }
        };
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
#[derive(Default)]
pub struct TtlTable {
    table: BTreeMap<TtlOwner, Deadline>,
    /// When to look at each subject next. A heartbeat does not reorder the queue: the subject moves
    /// when its turn comes.
    queue: BTreeSet<(Moment, TtlOwner)>,
    /// The subjects whose turn has come, and that are no longer in the queue. Agents come first, so
    /// that their failure does not wait behind many leases.
    overdue: BTreeSet<TtlOwner>,
    /// The rows and the settings that the table was last updated from.
    rows: LivenessRows,
    settings: (Duration, u32),
    /// The number of subjects that `sync` and `tick` have looked at.
    #[cfg(test)]
    pub visits: usize,
    last_tick: Moment,
    /// The term that the log has reached.
    term: u64,
    /// True if the leader of `term` logs first heartbeats. Leaders of older releases do not.
    logs_heartbeats: bool,
    /// The leader, which is this server whenever the table is acted on.
    me: NodeId,
    servers: BTreeSet<NodeId>,
    pause: ExpiryPause,
    claims: SeenClaims,
}

impl TtlTable {
    /// Returns a table in which everything has its full TTL.
    pub fn begin(state: &State, now: Moment) -> TtlTable {
        let term = state.applied().term;
        let settings = ttl_settings(state);
        let mut deadlines = TtlTable { settings, last_tick: now, term, ..TtlTable::default() };
        deadlines.sync(state, now);
        deadlines
    }

    /// Lets the server `me` pause the expiry of nodes, for at most `max`.
    pub fn with_pause(self, me: NodeId, max: Duration) -> TtlTable {
        TtlTable { me, pause: ExpiryPause::new(max), ..self }
    }

    /// Gives everything its full TTL, after the state was replaced.
    pub fn restart(&mut self, state: &State, now: Moment) {
        let old = std::mem::replace(self, TtlTable::begin(state, now));
        (self.me, self.pause) = (old.me, old.pause);
    }

    /// Pauses the expiry of every node until its agent's next heartbeat.
    pub fn await_all_agents(&mut self, now: Moment) {
        let agents = self.presences();
        self.pause.await_all(agents.iter().map(|agent| agent.id), now);
    }

    /// Returns the number of nodes that would have expired without a pause.
    pub fn paused_expiries(&self) -> usize {
        self.pause.overdue()
    }

    fn presences(&self) -> Vec<Presence> {
        // Agents come first in the table.
        let agents = self.table.iter().map_while(|(subject, deadline)| match subject {
            TtlOwner::Presence(id) => Some(Presence {
                id: *id,
                is_server: self.servers.contains(id),
                deadline: deadline.at,
                ttl: deadline.entry.ttl,
            }),
            _ => None,
        });
        let agents = agents.filter(|agent| agent.ttl < LONG_PRESENCE_TTL);
        // The silence of a stopped agent is no sign of a partition.
        agents.filter(|agent| agent.id != self.me && !self.claims.is_released(agent.id)).collect()
    }

    /// Ends the pause for a subject that was renewed, or is gone.
    fn release(&mut self, subject: &TtlOwner) {
        if let TtlOwner::Presence(id) = subject {
            self.pause.release(*id);
        }
    }

    /// Returns the current term if its leader logs first heartbeats.
    pub fn logging_term(&self) -> Option<u64> {
        self.logs_heartbeats.then_some(self.term)
    }

    /// Updates the table from the state. New and changed subjects get their full TTL from now on.
    /// Only what has changed since the last call is looked at.
    pub fn sync(&mut self, state: &State, now: Moment) {
        self.claims = state.seen_claims();
        let old = std::mem::replace(&mut self.rows, state.liveness_rows());
        let mut subjects = changed_subjects(state, &old);
        if self.settings != ttl_settings(state) {
            self.settings = ttl_settings(state);
            subjects.extend(self.table.keys().cloned());
        }
        #[cfg(test)]
        {
            self.visits += subjects.len();
        }
        if !subjects.is_empty() {
            self.servers = state.servers().map(|server| server.id).collect();
        }
        for subject in subjects {
            let entry = ttl_entry(state, &subject);
            self.set(subject, entry, now);
        }
    }

    /// Adds, replaces or removes the deadline of a subject, unless its entry is unchanged.
    fn set(&mut self, subject: TtlOwner, entry: Option<TtlEntry>, now: Moment) {
        if self.table.get(&subject).map(|deadline| deadline.entry) == entry {
            return;
        }
        self.release(&subject);
        if let Some(old) = self.table.remove(&subject) {
            self.queue.remove(&(old.queued, subject.clone()));
            self.overdue.remove(&subject);
        }
        if let Some(entry) = entry {
            let at = now + entry.ttl;
            self.queue.insert((at, subject.clone()));
            // Another server may have seen the subject in the term before, or may not have seen
            // that an agent has failed and returned.
            let is_logged = self.logs_heartbeats && entry.since != 0;
            let term = self.term;
            let deadline = Deadline { entry, at, queued: at, term, is_logged, ending: false };
            self.table.insert(subject, deadline);
        }
    }

    /// Applies a signal from the log.
    pub fn apply_signal(&mut self, signal: &StatusSignal, now: Moment) {
        match signal {
            StatusSignal::Term(term) => self.begin_term(*term, now),
            StatusSignal::Void(command) => {
                self.logs_heartbeats = true;
                for subject in named(command) {
                    self.release(&subject);
                    if let Some(deadline) = self.table.get_mut(&subject) {
                        deadline.at = deadline.at.max(now + deadline.entry.ttl);
                        (deadline.term, deadline.is_logged) = (self.term, true);
                    }
                }
            }
            StatusSignal::Skipped => {
                self.logs_heartbeats = false;
                for deadline in self.table.values_mut() {
                    deadline.at = now + deadline.entry.ttl;
                    (deadline.term, deadline.is_logged) = (self.term, false);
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
            (deadline.is_logged, deadline.ending) = (false, false);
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
            (deadline.term, deadline.is_logged) = (0, false);
        }
    }

    /// Returns commands for those heartbeats that are the first of their subject in this term. They
    /// tell the other servers of the heartbeats.
    pub fn first_heartbeats(&self, heartbeats: &[Heartbeat]) -> Vec<Command> {
        let subjects = heartbeats.iter().filter_map(|heartbeat| self.subject(*heartbeat));
        let is_first = |subject: &TtlOwner| {
            let deadline = self.table.get(subject);
            deadline.is_some_and(|deadline| !deadline.is_logged && !deadline.ending)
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
        while self.queue.first().is_some_and(|(queued, _)| *queued <= now) {
            self.overdue.extend(self.queue.pop_first().map(|(_, subject)| subject));
        }
        if self.has_expired_agent(now) {
            let agents = self.presences();
            self.pause.review(&agents, now);
        }
        let mut due = Due::default();
        let mut expirations = 0;
        let mut renewed = Vec::new();
        for subject in &self.overdue {
            if expirations == MAX_EXPIRATIONS {
                break;
            }
            #[cfg(test)]
            {
                self.visits += 1;
            }
            let Some(deadline) = self.table.get_mut(subject) else { continue };
            let next_turn = match subject {
                _ if deadline.at > now => Some(deadline.at),
                TtlOwner::Presence(id) if !deadline.ending && self.pause.holds(*id, now) => {
                    Some(now + PAUSE_REVIEW)
                }
                _ => None,
            };
            if let Some(at) = next_turn {
                deadline.queued = at;
                renewed.push((at, subject.clone()));
            } else if !deadline.ending {
                deadline.ending = true;
                due.push(subject.clone(), deadline.entry);
                expirations += 1;
            }
        }
        for (at, subject) in renewed {
            self.overdue.remove(&subject);
            self.queue.insert((at, subject));
        }
        due
    }

    fn has_expired_agent(&self, now: Moment) -> bool {
        let agents = self.overdue.iter().take_while(|it| matches!(it, TtlOwner::Presence(_)));
        agents.filter_map(|agent| self.table.get(agent)).any(|it| it.at <= now && !it.ending)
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
        self.release(&subject);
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

/// Returns the settings that TTLs depend on.
fn ttl_settings(state: &State) -> (Duration, u32) {
    let settings = &state.identity().settings;
    (settings.node_grace, settings.session_factor)
}

/// Returns the subjects whose rows differ from `old`.
fn changed_subjects(state: &State, old: &LivenessRows) -> Vec<TtlOwner> {
    let agents = state.agents_changed_since(old).into_iter();
    let mut subjects: Vec<TtlOwner> =
        agents.flat_map(|id| [TtlOwner::Presence(id), TtlOwner::Grace(id)]).collect();
    subjects.extend(state.leases_changed_since(old).into_iter().map(TtlOwner::Lease));
    subjects.extend(state.sessions_changed_since(old).into_iter().map(TtlOwner::Session));
    subjects.extend(state.lock_delays_changed_since(old).into_iter().map(TtlOwner::Delay));
    subjects
}

/// Returns the TTL of a subject, or None if it has no deadline in this state.
fn ttl_entry(state: &State, subject: &TtlOwner) -> Option<TtlEntry> {
    let (grace, session_factor) = ttl_settings(state);
    match subject {
        TtlOwner::Presence(id) => {
            state.living_agent(*id).map(|agent| TtlEntry { ttl: agent.ttl, since: 0 })
        }
        TtlOwner::Lease(id) => {
            state.lease(*id).map(|lease| TtlEntry { ttl: lease.ttl, since: lease.index })
        }
        TtlOwner::Session(id) => {
            let session = state.session(*id)?;
            let ttl = session.def.ttl?.saturating_mul(session_factor);
            Some(TtlEntry { ttl, since: session.index })
        }
        TtlOwner::Delay(key) => {
            state.lock_delay(key).map(|delay| TtlEntry { ttl: delay.lasts, since: delay.index })
        }
        TtlOwner::Grace(id) => {
            let has_failed = state.health_of_agent(*id).any(|agent| agent.silent);
            has_failed.then_some(TtlEntry { ttl: grace, since: 0 })
        }
    }
}
