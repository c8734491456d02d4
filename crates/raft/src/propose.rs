//! Proposes a command, at most once.

use std::sync::Arc;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardReason};
use openraft::metrics::{RaftMetrics, RaftServerMetrics};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};

use remora_access::Caller;
use remora_lifecycle::Repeats;
use remora_lifecycle::memory::{Class, Reservation};
use remora_model::{Applied, ClusterTime, limits};
use remora_replica::Replica;
use remora_state::{Command, CommandRejected, Effect, Outcome, SpaceEffect};

use super::channels::WatchRx;
use super::clock::ClusterClock;
use super::error::ProposeError;
use super::memory_guard::MemoryGuard;
use super::storage::wal::FillLevel;
use super::types::{EncodedProposal, Types, applied};
use super::write_batches::WriteQueue;

/// How long a proposal is retried while no quorum answers this leader. It may just have been
/// elected.
const JUST_ELECTED: Duration = Duration::from_secs(1);
const RETRY: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(20));

/// Proposes commands on the leader, and limits how many are in flight.
pub(super) struct Proposer {
    pub(super) metrics: WatchRx<RaftMetrics<Types>>,
    /// The source of the status. It shows a new leader slightly before `metrics` does.
    pub(super) server_metrics: WatchRx<RaftServerMetrics<Types>>,
    pub(super) queue: WriteQueue,
    pub(super) replica: Replica,
    pub(super) memory: Arc<MemoryGuard>,
    /// The refusals for lack of space that were logged.
    pub(super) refusals: parking_lot::Mutex<Repeats>,
    pub(super) clock: Arc<ClusterClock>,
    pub(super) pressure: Arc<FillLevel>,
    pub(super) permits: Arc<Semaphore>,
    pub(super) timeout: Duration,
    /// Proposals are not retried once no quorum has answered this leader for this long.
    pub(super) lost_after: Duration,
}

impl Proposer {
    pub(super) async fn propose(
        &self,
        command: &Command,
    ) -> Result<(Effect, Applied), ProposeError> {
        let (effect, at) = self.append(command).await?;
        if let Outcome::Refused(
            why @ (CommandRejected::NoSpace | CommandRejected::OverCapacity { .. }),
        ) = &effect.outcome
            && self.refusals.lock().is_new(&why.to_string())
        {
            tracing::warn!("writes are refused: {why}");
        }
        Ok((effect, at))
    }

    async fn append(&self, command: &Command) -> Result<(Effect, Applied), ProposeError> {
        let busy =
            |_| ProposeError::Busy(format!("at most {} are allowed", limits::PROPOSALS_IN_FLIGHT));
        let _permit = self.permits.try_acquire().map_err(busy)?;
        let started = Instant::now();
        let replaced = self.without_expired_token(command, started + self.timeout).await?;
        let command = replaced.as_deref().unwrap_or(command);
        let mut pause = RETRY.0;
        let mut stamp = self.replica.snapshot().stamp();
        loop {
            let term = self.leading()?;
            stamp = self.clock.stamp(term, stamp, Instant::now());
            let logged = EncodedProposal::encode(stamp, command);
            let (len, max) = (logged.len(), limits::LOG_COMMAND);
            if len > max {
                return Err(ProposeError::TooLarge { len, max });
            }
            let _memory = self.admit(command, len)?;
            match self.write(logged, started + self.timeout).await {
                Err(ProposeError::NoQuorum)
                    if started.elapsed() < JUST_ELECTED && !self.has_lost_quorum() =>
                {
                    sleep(pause).await;
                    pause = (pause * 2).min(RETRY.1);
                }
                Err(ProposeError::NoQuorum) => {
                    self.leading()?;
                    return Err(ProposeError::NoQuorum);
                }
                result => return result,
            }
        }
    }

    /// Checks that the disk and the memory have room for a command of `len` bytes.
    fn admit(&self, command: &Command, len: usize) -> Result<Option<Reservation>, ProposeError> {
        if self.pressure.refuses(len)
            && (command.space_effect() != SpaceEffect::Frees
                || self.pressure.refuses_with_reserve(len))
        {
            return Err(ProposeError::NoSpace);
        }
        // The writes of agents pass, or a failed check would stay unknown.
        if self.memory.is_full()
            && command.space_effect() == SpaceEffect::Grows
            && !matches!(command, Command::Name(_))
        {
            return Err(ProposeError::Busy("the leader's memory is full".to_owned()));
        }
        if len <= limits::REQUEST_SMALL {
            return Ok(None);
        }
        // The command and its encoding.
        let memory = Class::Proposals.pool().try_reserve_any_size(2 * len);
        memory
            .map(Some)
            .ok_or_else(|| ProposeError::Busy("they exceed the leader's memory".to_owned()))
    }

    /// Returns the command with an invalid token, if its own has expired by the wall clock. Commands
    /// are authorized when they are applied, which knows only the cluster's clock.
    async fn without_expired_token(
        &self,
        command: &Command,
        deadline: Instant,
    ) -> Result<Option<Box<Command>>, ProposeError> {
        let Command::OnBehalfOf(on_behalf) = command else { return Ok(None) };
        let Caller::TokenHash(digest) = &on_behalf.caller else { return Ok(None) };
        // A new leader knows all tokens only once it has applied an entry of its own term.
        let term = self.leading()?;
        let mut applied = self.replica.applied();
        let caught_up = applied.wait_for(|applied| applied.term >= term);
        if timeout_at(deadline, caught_up).await.is_err() {
            return Err(ProposeError::NoQuorum);
        }
        let is_expired = self.replica.snapshot().acl().is_expired_secret(digest);
        Ok(is_expired.then(|| Box::new(on_behalf.command.clone().by(Caller::InvalidToken))))
    }

    /// Returns the cluster time, which runs only if this server leads.
    pub(super) fn now(&self) -> ClusterTime {
        let state = self.replica.snapshot().stamp();
        match self.leading() {
            Ok(term) => self.clock.stamp(term, state, Instant::now()),
            Err(_) => state,
        }
    }

    /// Returns the term in which this server leads.
    fn leading(&self) -> Result<u64, ProposeError> {
        if let Err(fatal) = &self.metrics.borrow_watched().running_state {
            return Err(ProposeError::Stopped(fatal.to_string()));
        }
        let server = self.server_metrics.borrow_watched();
        if server.current_leader == Some(server.id) {
            return Ok(server.vote.leader_id().term);
        }
        Err(ProposeError::NoLeader)
    }

    /// Returns true if a quorum has answered this leader before, but not within `lost_after`.
    fn has_lost_quorum(&self) -> bool {
        let data = self.metrics.borrow_watched();
        data.last_quorum_acked.as_deref().is_some_and(|acked| acked.elapsed() > self.lost_after)
    }

    async fn write(
        &self,
        logged: EncodedProposal,
        deadline: Instant,
    ) -> Result<(Effect, Applied), ProposeError> {
        let unknown = ProposeError::Unknown;
        match timeout_at(deadline, self.queue.write(logged)).await {
            Ok(Ok(Ok(written))) => {
                let at = applied(&written.log_id);
                match written.response.0 {
                    Some(effect) => Ok((effect, at)),
                    None => {
                        Err(unknown(format!("entry {} was replaced by another leader's", at.index)))
                    }
                }
            }
            Ok(Ok(Err(ClientWriteError::ForwardToLeader(forward)))) => {
                // The command was never appended. Right after an election, openraft knows no leader
                // until a quorum has answered this one. The proposal is then worth a retry, unless
                // the quorum was lost.
                match (forward.leader_id, forward.reason) {
                    (None, ForwardReason::LeaseExpired) => Err(ProposeError::NoQuorum),
                    _ => Err(ProposeError::NoLeader),
                }
            }
            Ok(Ok(Err(ClientWriteError::LogEntryDiscarded(_)))) => {
                Err(unknown("the leader changed meanwhile".to_owned()))
            }
            // The other errors concern membership changes.
            Ok(Ok(Err(error))) => Err(unknown(error.to_string())),
            Ok(Err(fatal)) => Err(unknown(fatal.to_string())),
            Err(_) => Err(unknown(format!("no quorum committed it within {:?}", self.timeout))),
        }
    }
}
