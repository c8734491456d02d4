//! Retries proposals and reads while there is no leader. A command that may have been applied is
//! not retried.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout, timeout_at};

use remora_lifecycle::Backoff;
use remora_model::{CallError, Revision, limits};
use remora_replica::Replica;
use remora_state::{Command, Effect, Outcome, State};

use super::calls::RequestError;
use super::error::{ProposeError, ReadError};
use super::messages::{Heartbeat, PeerResponse, ReadIndex, ReadIndexUnavailable, TtlVerdict};
use super::status::TtlStatus;

/// A leader without a quorum is not asked again if less than this is left before the deadline.
pub const LAST_TRY: Duration = Duration::from_millis(200);

/// Time for a deposed leader to answer requests that it received before.
pub const DEPOSED_LEADER_GRACE: Duration = Duration::from_millis(500);

/// Result of one attempt to propose.
#[derive(Debug)]
pub enum ProposeAttempt {
    /// Applied, at this log index.
    Done(Effect, u64),
    /// Nothing was appended, and a retry may succeed soon.
    NotYet,
    Failed(ProposeError),
}

impl From<RequestError> for ProposeAttempt {
    /// If the other agent may have handled the proposal, its outcome is unknown.
    fn from(error: RequestError) -> ProposeAttempt {
        match error {
            RequestError::Call(CallError::NotSent(_)) | RequestError::Declined(_) => {
                ProposeAttempt::NotYet
            }
            error => ProposeAttempt::Failed(ProposeError::Unknown(error.to_string())),
        }
    }
}

/// How an agent reaches the leader. Each call is one attempt.
pub trait LeaderClient {
    fn propose(&self, command: &Command) -> impl Future<Output = ProposeAttempt> + Send;

    fn confirm(
        &self,
        heartbeats: Vec<Heartbeat>,
    ) -> impl Future<Output = Result<ReadIndex, ReadIndexUnavailable>> + Send;

    /// Resolves once the leader is reached in another way than at the time of the call. Never
    /// resolves if that cannot happen any more.
    fn leader_changed(&self) -> impl Future<Output = ()> + Send + use<Self>;

    /// Returns once this agent has applied the log up to `index`.
    fn catch_up(&self, replica: &Replica, index: u64) -> impl Future<Output = ()> + Send {
        replica.wait_for(index)
    }
}

pub fn pauses() -> Backoff {
    Backoff::new(Duration::from_millis(10), Duration::from_millis(100))
}

/// Waits before the next attempt. Returns at once if there is a new leader.
pub async fn pause(pauses: &mut Backoff, leader_changed: impl Future<Output = ()>) {
    tokio::select! {
        () = leader_changed => {}
        () = sleep(pauses.next_delay()) => {}
    }
}

/// Proposes a command, and retries while there is no leader. Returns its effect and its log index.
pub async fn propose(
    client: &impl LeaderClient,
    command: &Command,
) -> Result<(Effect, u64), ProposeError> {
    let deadline = Instant::now() + limits::LEADER_TIMEOUT;
    let mut pauses = pauses();
    loop {
        let leader_changed = client.leader_changed();
        match client.propose(command).await {
            ProposeAttempt::Done(effect, index) => return Ok((effect, index)),
            // Another leader may be elected before the deadline.
            ProposeAttempt::Failed(ProposeError::NoQuorum) if Instant::now() < deadline => {
                pause(&mut pauses, leader_changed).await;
            }
            ProposeAttempt::Failed(error) => return Err(error),
            ProposeAttempt::NotYet if Instant::now() >= deadline => {
                return Err(ProposeError::NoLeader);
            }
            ProposeAttempt::NotYet => pause(&mut pauses, leader_changed).await,
        }
    }
}

/// Like `propose`, for the command of another agent.
pub async fn propose_for_peer(client: &impl LeaderClient, command: &Command) -> PeerResponse {
    match propose(client, command).await {
        Ok((effect, index)) => PeerResponse::proposed(effect, index),
        Err(error) => PeerResponse::Failed(error),
    }
}

/// Like `propose`, and waits until this agent has applied the command. Returns the key space's
/// revision right after the command, because other clients may have written since.
pub async fn propose_and_wait(
    client: &impl LeaderClient,
    replica: &Replica,
    command: &Command,
) -> Result<(Outcome, Revision), ProposeError> {
    let (effect, index) = propose(client, command).await?;
    // The leader has applied it already, and is spared the timer and the subscription.
    if replica.snapshot().applied().index < index {
        Box::pin(wait_for_entry(index, client.catch_up(replica, index))).await?;
    }
    let revision = effect.revision().unwrap_or_else(|| replica.snapshot().revision());
    Ok((effect.outcome, revision))
}

/// Waits up to `limits::LEADER_TIMEOUT` for `applied`, which resolves once this agent has the
/// committed entry at `index`.
pub async fn wait_for_entry(
    index: u64,
    applied: impl Future<Output = ()>,
) -> Result<(), ProposeError> {
    timeout(limits::LEADER_TIMEOUT, applied).await.map_err(|_| {
        ProposeError::Unknown(format!(
            "it is in the log at {index}, but this agent does not receive the log"
        ))
    })
}

/// Returns a state with everything that was acknowledged before the call.
pub async fn read(client: &impl LeaderClient, replica: &Replica) -> Result<Arc<State>, ReadError> {
    read_until(client, replica, Instant::now() + limits::LEADER_TIMEOUT).await
}

/// Like `read`, with a deadline.
pub async fn read_until(
    client: &impl LeaderClient,
    replica: &Replica,
    deadline: Instant,
) -> Result<Arc<State>, ReadError> {
    let read = async {
        // Each attempt needs a new read index: an older one proves nothing.
        let confirmed = confirmed(client, &[], deadline).await?;
        client.catch_up(replica, confirmed.index).await;
        Ok(replica.snapshot())
    };
    timeout_at(deadline, read).await.unwrap_or(Err(ReadError::NoLeader))
}

/// Retries until a leader with a quorum answers. Gives up on a leader without a quorum if less than
/// `LAST_TRY` is left.
async fn confirmed(
    client: &impl LeaderClient,
    heartbeats: &[Heartbeat],
    deadline: Instant,
) -> Result<ReadIndex, ReadError> {
    let mut pauses = pauses();
    loop {
        let leader_changed = client.leader_changed();
        match client.confirm(heartbeats.to_vec()).await {
            Ok(confirmed) => return Ok(confirmed),
            Err(ReadIndexUnavailable::NoQuorum) if Instant::now() + LAST_TRY >= deadline => {
                return Err(ReadError::NoQuorum);
            }
            Err(_) => pause(&mut pauses, leader_changed).await,
        }
    }
}

/// Sends one heartbeat, and returns the leader's final verdict. Waits while the leader is deciding
/// on an expiry.
pub async fn keep_alive(
    client: &impl LeaderClient,
    heartbeat: Heartbeat,
) -> Result<TtlStatus, ReadError> {
    let deadline = Instant::now() + limits::LEADER_TIMEOUT;
    let mut pauses = pauses();
    loop {
        let until = Instant::now() + limits::LEADER_TIMEOUT;
        let answer = timeout_at(until, confirmed(client, &[heartbeat], until)).await;
        let confirmed = answer.map_err(|_| ReadError::NoLeader)??;
        match confirmed.verdicts.first() {
            Some(TtlVerdict::For(ttl)) => return Ok(TtlStatus::For(*ttl)),
            Some(TtlVerdict::Gone) => return Ok(TtlStatus::Gone),
            Some(TtlVerdict::Undecided) | None if Instant::now() >= deadline => {
                return Err(ReadError::NoLeader);
            }
            Some(TtlVerdict::Undecided) | None => sleep(pauses.next_delay()).await,
        }
    }
}
