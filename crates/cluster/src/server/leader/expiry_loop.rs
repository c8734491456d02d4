//! The leader's loop that expires agents, leases and sessions, and compacts history.

use std::pin::pin;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use parking_lot::{Mutex, MutexGuard};
use prometheus_client::metrics::counter::Counter;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use remora_access::AclCommand;
use remora_model::{ClusterTime, limits};
use remora_raft::{ProposeError, RaftHandle, Role};
use remora_replica::Replica;
use remora_state::{Command, Proposal, State};
use remora_telemetry::Metrics;

use super::consistency_check::ChecksumReports;
use super::ttl_table::{Due, Moment, TICK, TtlTable, prologue};
use crate::peer::messages::{Heartbeat, TtlVerdict};
use crate::peer::status::LEADERLESS;

/// Interval at which old tombstones and history are pruned.
const PRUNE_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of compactions for the quota in one tick. Expired agents are looked for in
/// between.
const MAX_COMPACTIONS: usize = 8;
/// Maximum number of expirations that are proposed concurrently.
const CONCURRENT_EXPIRATIONS: usize = 256;
/// Once no leader has been heard for this long, time does not count towards TTLs: no heartbeat can
/// be acknowledged meanwhile.
const LEADER_SILENCE: Duration = Duration::from_secs(1);

/// The leader's background work: renews and expires TTLs, and compacts history. Every server has
/// one, and keeps its TTL table up to date.
pub struct LeaderTasks {
    raft: RaftHandle,
    replica: Replica,
    origin: Instant,
    deadlines: Mutex<TtlTable>,
    /// Checksums that the replicas reported.
    pub checksum_reports: ChecksumReports,
    /// Batches of heartbeats and read-index requests that this server answered as the leader.
    pub batches: Counter,
}

impl LeaderTasks {
    pub fn new(
        raft: RaftHandle,
        replica: Replica,
        max_expiry_pause: Duration,
        metrics: &Metrics,
    ) -> LeaderTasks {
        let batches = metrics.counter(
            "cluster_confirmations",
            "Batches of heartbeats and read-index requests handled as the leader",
        );
        // Signals of replayed entries are discarded. The table below starts from the state.
        raft.take_signals();
        let origin = Instant::now();
        let deadlines = TtlTable::begin(&replica.snapshot(), origin.elapsed());
        let deadlines = Mutex::new(deadlines.with_pause(raft.id(), max_expiry_pause));
        let checksum_reports = ChecksumReports::default();
        LeaderTasks { raft, replica, origin, deadlines, checksum_reports, batches }
    }

    fn now(&self) -> Moment {
        self.origin.elapsed()
    }

    /// Locks the TTL table, and applies all signals that the log has given since the last call.
    fn deadlines(&self) -> MutexGuard<'_, TtlTable> {
        let mut deadlines = self.deadlines.lock();
        let now = self.now();
        self.raft.take_signals().iter().for_each(|signal| deadlines.apply_signal(signal, now));
        deadlines
    }

    /// Pauses the expiry of every node until its agent's next heartbeat.
    pub fn await_all_agents(&self) {
        self.deadlines().await_all_agents(self.now());
    }

    /// Returns the number of nodes that this server, as the leader, keeps beyond their TTL.
    pub fn paused_expiries(&self) -> u64 {
        self.leading().map_or(0, |_| self.deadlines.lock().paused_expiries() as u64)
    }

    /// Renews TTLs by heartbeats, after a quorum has confirmed this leader. Returns None if this
    /// server is not the leader, or cannot log the first heartbeat of a subject.
    pub async fn renew(&self, heartbeats: &[Heartbeat]) -> Option<Vec<TtlVerdict>> {
        let (term, first_heartbeats) = self.prepare(heartbeats)?;
        let mut logged = true;
        for first in first_heartbeats {
            // The command changes nothing. Its log entry tells the next leader of this heartbeat.
            logged &= self.raft.propose(first).await.is_ok();
        }
        let mut deadlines = self.deadlines();
        if deadlines.logging_term() != Some(term) {
            return None;
        }
        let now = self.now();
        let verdicts = heartbeats.iter().map(|it| deadlines.answer(*it, now)).collect();
        // If the log accepts no entry, the TTL is renewed all the same, but the heartbeat is not
        // acknowledged.
        logged.then_some(verdicts)
    }

    /// Returns the term in which this server accepts heartbeats, and the commands that must be
    /// logged first.
    fn prepare(&self, heartbeats: &[Heartbeat]) -> Option<(u64, Vec<Command>)> {
        let term = self.leading()?;
        let (mut deadlines, now) = (self.deadlines(), self.now());
        // A lease that was revoked since the last tick must not be renewed.
        deadlines.sync(&self.replica.snapshot(), now);
        (deadlines.logging_term() == Some(term))
            .then(|| (term, deadlines.first_heartbeats(heartbeats)))
    }

    /// Returns the term in which this server leads and has applied the first entry. Returns None if
    /// no quorum answers the leader, because no heartbeat can be acknowledged then.
    fn leading(&self) -> Option<u64> {
        let status = self.raft.status();
        let reached = self.replica.snapshot().applied().term == status.term;
        let answered = status.quorum_silence(Instant::now()) < LEADERLESS;
        (status.leads() && reached && answered).then_some(status.term)
    }

    /// Expires agents, leases and sessions while this server leads. Keeps the TTL table up to date
    /// while it does not.
    pub async fn run(&self) {
        let mut lineage = self.lineage();
        while self.raft.status().role != Role::Stopped {
            if std::mem::replace(&mut lineage, self.lineage()) != lineage {
                // Nothing in a restored state has been kept alive yet, so every TTL starts anew.
                self.deadlines().restart(&self.replica.snapshot(), self.now());
            }
            if let Some(term) = self.leading() {
                self.lead(term, lineage).await;
            }
            self.deadlines().sync(&self.replica.snapshot(), self.now());
            self.advance_clock();
            sleep(TICK).await;
        }
    }

    /// Advances the clock of the TTL table, but only while heartbeats can be accepted.
    fn advance_clock(&self) {
        let mut deadlines = self.deadlines();
        if deadlines.logging_term().is_some() && self.raft.silence() < LEADER_SILENCE {
            deadlines.advance_clock(self.now());
        }
    }

    fn lineage(&self) -> u64 {
        self.replica.snapshot().identity().lineage
    }

    /// Logs the prologue of this term, unless it is logged already. Returns false if that failed.
    async fn begin(&self, term: u64) -> bool {
        {
            let (mut deadlines, now) = (self.deadlines(), self.now());
            deadlines.sync(&self.replica.snapshot(), now);
            if deadlines.logging_term() == Some(term) {
                deadlines.resume(now);
                return true;
            }
        }
        let logged = self.while_leading(term, self.raft.propose(prologue())).await;
        logged.is_some_and(|logged| logged.is_ok())
    }

    async fn lead(&self, number: u64, lineage: u64) {
        if !self.begin(number).await {
            return;
        }
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut forgotten, mut old) = (Instant::now(), None);
        while self.leading() == Some(number) && self.lineage() == lineage {
            tick.tick().await;
            let (due, commands) = self.take_due(number);
            if old.is_none() && forgotten.elapsed() >= PRUNE_INTERVAL {
                (forgotten, old) = (Instant::now(), Some(self.raft.now()));
            }
            let work = async {
                self.expire(number, due, commands).await;
                self.compact_for_quota().await;
                self.expire_tokens().await;
                match old {
                    Some(now) => self.prune(now).await,
                    None => false,
                }
            };
            let Some(more) = self.while_leading(number, work).await else { return };
            if !more {
                old = None;
            }
        }
    }

    /// Waits for `work`, which depends on the log, and advances the clock of the TTL table
    /// meanwhile. Otherwise a slow log would look like a pause of this process, and the deadlines
    /// would move. A real pause in that time still moves them. Returns None if the quorum was lost
    /// in the meantime, even if it is back: no heartbeat could be acknowledged then, so the
    /// deadlines are not valid.
    async fn while_leading<T>(&self, term: u64, work: impl Future<Output = T>) -> Option<T> {
        let (mut work, mut led) = (pin!(work), true);
        loop {
            tokio::select! {
                done = &mut work => return led.then_some(done),
                () = sleep(TICK) => {
                    led &= self.leading() == Some(term);
                    self.advance_clock();
                }
            }
        }
    }

    /// Returns what has expired, and the commands that end it.
    fn take_due(&self, term: u64) -> (Due, Vec<Command>) {
        let (mut deadlines, now) = (self.deadlines(), self.now());
        let state = self.replica.snapshot();
        deadlines.sync(&state, now);
        let was_paused = deadlines.paused_expiries() > 0;
        let due = deadlines.tick(now);
        if !was_paused && deadlines.paused_expiries() > 0 {
            tracing::warn!("expiry of nodes paused: most agents are unreachable, or servers moved");
        }
        let commands = due.commands(term, &state);
        (due, commands)
    }

    /// Proposes the expirations. Each command carries the term, and is void in an entry of another
    /// term.
    async fn expire(&self, term: u64, due: Due, commands: Vec<Command>) {
        stream::iter(commands)
            .for_each_concurrent(CONCURRENT_EXPIRATIONS, |command| self.decide(term, command))
            .await;
        if due != Due::default() {
            let Due { expired, sessions, .. } = &due;
            // Only sessions are logged at the info level. Leases expire all the time: Kubernetes
            // uses them for its events.
            if !sessions.is_empty() {
                tracing::info!(sessions = sessions.len(), "sessions expired");
            }
            tracing::debug!(?expired, ?sessions, "leases and sessions expired");
            if self.leads(term) {
                self.deadlines().settle(&due, &self.replica.snapshot(), self.now());
            }
        }
    }

    /// Proposes a command until its outcome is known, or until this server is no longer the leader.
    /// A command with an unknown outcome may be in the log, and still expires its subjects if a
    /// quorum commits it later. A heartbeat that was acknowledged meanwhile would be lost. The
    /// repeated command comes after the first one in the log, so its outcome settles both.
    async fn decide(&self, term: u64, command: Command) {
        let mut logged = false;
        loop {
            let Err(error) = self.raft.propose(&command).await else { return };
            tracing::debug!(%error, "cannot expire an agent, lease or session yet");
            logged |= matches!(error, ProposeError::Unknown(_));
            if !logged || !self.leads(term) {
                return;
            }
            sleep(TICK).await;
        }
    }

    fn leads(&self, term: u64) -> bool {
        let status = self.raft.status();
        status.leads() && status.term == term
    }

    /// Compacts history for the quota, long before a write would be rejected.
    async fn compact_for_quota(&self) {
        for _ in 0..MAX_COMPACTIONS {
            if !self.replica.snapshot().needs_compaction() {
                return;
            }
            if let Err(error) = self.raft.propose(Command::CompactForQuota).await {
                tracing::debug!(%error, "cannot compact history for the quota");
                return;
            }
        }
    }

    /// Removes expired ACL tokens from the state. They are invalid from their expiration on, even
    /// if this fails.
    async fn expire_tokens(&self) {
        let first = self.replica.snapshot().acl().next_expiry();
        if first.is_some_and(|ends| ends <= self.raft.now())
            && let Err(error) = self.raft.propose(Command::Acl(AclCommand::Expire)).await
        {
            tracing::debug!(%error, "cannot expire ACL tokens");
        }
    }

    /// Prunes one step of what is old at `now`, so that other writes can go in between. Returns
    /// false once nothing is left, or if the step failed.
    async fn prune(&self, now: ClusterTime) -> bool {
        let state = self.replica.snapshot();
        let abandoned =
            state.staging().filter(|staging| now.since(staging.at) >= limits::STAGING_IDLE);
        let abandoned = abandoned.map(|staging| Command::Unstage(staging.id));
        let Some(command) = abandoned.or_else(|| prune(&state, now)) else { return false };
        let done = self.raft.propose(command).await;
        done.inspect_err(|error| tracing::debug!(%error, "cannot prune history")).is_ok()
    }
}

/// Returns the command that prunes what is old at `now`, or None if it would change nothing. The
/// state's own time cannot be used: it stands still while nothing is written, so nothing would ever
/// become old.
pub fn prune(state: &State, now: ClusterTime) -> Option<Command> {
    let before =
        |age: Duration| ClusterTime(now.0.saturating_sub(ClusterTime::default().plus(age).0));
    let command = Command::PruneHistory {
        tombstones: before(limits::TOMBSTONE_AGE),
        history: state.age_compaction_limit(before(state.identity().settings.history)),
    };
    let proposal = Proposal { stamp: now, command };
    let (_, changes) = state.apply(state.applied(), &proposal);
    (!changes.rows.is_empty()).then_some(proposal.command)
}
