//! Limits how many agents of the cluster run a reload at the same time.
//!
//! Each agent takes a place in a queue: a key `NAME/LEASE` on a lease, as etcd's locks and
//! `remora lock` have it. So `remora lock` with the same name holds reloads back. The agents with
//! the oldest keys have a slot. An agent needs no token for that: its certificate entitles it.

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout};

use remora_cluster::{
    Cluster, Consistency, Credential, KeepAlive, OwnToken, ProposeError, TtlStatus,
};
use remora_lifecycle::rng;
use remora_model::{Feature, KeyRange, LeaseId, Revision, lease_of_lock_key, lock_key};
use remora_replica::Watch;
use remora_state::{
    Command, CommandRejected, Key, NotHeld, Outcome, Put, SlotCommand, State, Topic,
};

use super::config::Slots;

const RENEWAL: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(1);
/// If the cluster cannot be asked for this long, the reload runs without a slot. Otherwise an
/// outage of the cluster would keep programs on their old files for as long as it lasts. Waiting
/// behind other agents does not count towards this time.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to try to give a slot back. It ends with its lease anyway.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// A place in the queue, or a slot.
pub(super) struct Slot {
    cluster: Cluster,
    lease: LeaseId,
    key: Key,
    /// False below `Feature::Slots`, where the agent queues like a client, with its default token.
    by_certificate: bool,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum SlotError {
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Read(#[from] remora_cluster::ReadError),
    #[error(transparent)]
    Refused(CommandRejected),
    #[error(transparent)]
    NotHeld(NotHeld),
    #[error("the queue position is lost")]
    Lost,
    #[error("the lease of the queue position has expired")]
    Expired,
}

impl SlotError {
    /// Returns whether a cluster that works has decided against this agent. That is no reason to do
    /// without a slot: all agents with the same config would reload at once.
    fn is_denial(&self) -> bool {
        matches!(
            self,
            SlotError::Refused(
                CommandRejected::Denied(_)
                    | CommandRejected::NoMember(_)
                    | CommandRejected::TooManySlots
                    | CommandRejected::KeyTooLong { .. }
            ) | SlotError::NotHeld(NotHeld::Denied(_))
        )
    }
}

/// What an agent without a slot is waiting for.
pub(super) enum Wait {
    /// This many agents are ahead in the queue.
    Behind(usize),
    /// The keys of the queue have not arrived within `CLUSTER_TIMEOUT`, although the cluster works.
    OverdueQueue,
}

/// Waits for a slot. Returns `None` if the cluster cannot give any, and an error if it denies one.
pub(super) async fn acquire(
    cluster: &Cluster,
    slots: &Slots,
    waiting: impl Fn(Wait),
) -> Result<Option<Slot>, SlotError> {
    let prefix = Key::from([slots.lock.as_bytes(), b"/"].concat());
    // An edge with a view receives the keys of the queue for as long as it has this subscription.
    let mut queue = cluster.watch([Topic::Prefix(prefix.clone())]);
    let mut lost_since = None;
    loop {
        // An agent that cannot see the queue would reach its front unawares, and hold up all others.
        if !await_queue(cluster, &prefix, &mut queue, &waiting).await {
            tracing::warn!(lock = slots.lock, "reloading without a slot: there is no leader");
            return Ok(None);
        }
        let slot = Slot::new(cluster, slots);
        let error = match slot.enter(slots).await {
            Ok(()) => match slot.reach_front(slots, &prefix, &mut queue, &waiting).await {
                Ok(()) => return Ok(Some(slot)),
                Err(error) => {
                    // An agent that cannot hold the queue would otherwise never reload.
                    if !matches!(error, SlotError::NotHeld(_)) {
                        lost_since = None;
                    }
                    slot.release().await;
                    error
                }
            },
            Err(error) => error,
        };
        // Until all agents are upgraded, one without a token has no way to get a slot. Failing
        // would keep its program on old files for as long as the upgrade takes.
        if error.is_denial() && slot.by_certificate {
            return Err(error);
        }
        let error = error.to_string();
        if lost_since.get_or_insert_with(Instant::now).elapsed() >= CLUSTER_TIMEOUT {
            tracing::warn!(lock = slots.lock, error, "reloading without waiting for a slot");
            return Ok(None);
        }
        tracing::debug!(lock = slots.lock, error, "cannot get a slot for a reload yet");
        sleep(RETRY).await;
    }
}

/// Waits until the keys of the queue are no longer on their way to this agent. Returns false if it has
/// had no leader for `CLUSTER_TIMEOUT` meanwhile.
async fn await_queue(
    cluster: &Cluster,
    prefix: &Key,
    queue: &mut Watch,
    waiting: &impl Fn(Wait),
) -> bool {
    let range = KeyRange::prefix(prefix);
    let begun = Instant::now();
    let mut last_contact = begun;
    while matches!(cluster.snapshot().holds_range(&range), Err(NotHeld::Pending(_))) {
        if cluster.cluster_status().leader.is_some() {
            last_contact = Instant::now();
        } else if last_contact.elapsed() >= CLUSTER_TIMEOUT {
            return false;
        }
        if begun.elapsed() >= CLUSTER_TIMEOUT {
            waiting(Wait::OverdueQueue);
        }
        let _ = timeout(RETRY, queue.changed()).await;
    }
    true
}

fn check_outcome(outcome: Outcome) -> Result<(), SlotError> {
    match outcome {
        Outcome::Refused(refusal) => Err(SlotError::Refused(refusal)),
        _ => Ok(()),
    }
}

impl Slot {
    fn new(cluster: &Cluster, slots: &Slots) -> Slot {
        let lease = LeaseId(rng::random_range(1..=i64::MAX));
        let key = Key::from(lock_key(slots.lock.as_bytes(), lease));
        let by_certificate = cluster.snapshot().supports(Feature::Slots);
        Slot { cluster: cluster.clone(), lease, key, by_certificate }
    }

    /// Takes a place at the end of the queue.
    async fn enter(&self, slots: &Slots) -> Result<(), SlotError> {
        let entered = if self.by_certificate {
            let lock = slots.lock.as_str().into();
            self.propose(SlotCommand::Enter { lock, lease: self.lease }).await
        } else {
            self.enter_as_client().await
        };
        // The command may have been applied, and others would wait for its lease to expire.
        if matches!(entered, Err(SlotError::Propose(ProposeError::Unknown(_)))) {
            self.release().await;
        }
        entered
    }

    async fn propose(&self, command: SlotCommand) -> Result<(), SlotError> {
        let command = Command::Slot(self.cluster.header_info().id, command);
        check_outcome(self.cluster.propose(command).await?)
    }

    async fn enter_as_client(&self) -> Result<(), SlotError> {
        let lease = self.lease;
        self.propose_as_client(Command::LeaseGrant { id: lease, ttl: SlotCommand::TTL }).await?;
        let value = self.cluster.name().as_str().as_bytes().to_vec().into();
        let (prev_kv, ignore_value, ignore_lease) = (false, false, false);
        let put = Put { key: self.key.clone(), value, lease, prev_kv, ignore_value, ignore_lease };
        let put = self.propose_as_client(Command::Put(put)).await;
        if matches!(put, Err(SlotError::Refused(_))) {
            self.release().await;
        }
        put
    }

    async fn propose_as_client(&self, command: Command) -> Result<(), SlotError> {
        // An edge must send the token itself, because servers do not trust its word for a caller.
        let token = self.cluster.own_token(OwnToken::Default);
        let credential = token.map_or(Credential::Nothing, Credential::Token);
        let requester = self.cluster.authenticate(&credential).await?;
        check_outcome(self.cluster.propose_for(&requester, command).await?)
    }

    async fn reach_front(
        &self,
        slots: &Slots,
        prefix: &Key,
        queue: &mut Watch,
        waiting: &impl Fn(Wait),
    ) -> Result<(), SlotError> {
        let entered = self.cluster.snapshot().revision();
        let mut renewal = Instant::now() + RENEWAL;
        loop {
            let state = self.cluster.snapshot();
            if self.sees_queue(prefix, entered, &state)? {
                let mut ahead = self.ahead(slots, prefix, &state)?;
                // With policies, the places ahead come together with this one, and need no check.
                if ahead < slots.count && state.holds_all_keys() {
                    // This agent's state may be stale.
                    let state = self.cluster.read(Consistency::Linearizable).await?;
                    ahead = self.ahead(slots, prefix, &state)?;
                }
                if ahead < slots.count {
                    return Ok(());
                }
                waiting(Wait::Behind(ahead));
            }
            tokio::select! {
                () = queue.changed() => {}
                () = sleep_until(renewal) => {
                    self.renew().await?;
                    renewal = Instant::now() + RENEWAL;
                }
            }
        }
    }

    /// Returns whether this agent has the keys of the queue. An agent with policies receives keys
    /// separately from the log's changes, so its own key may arrive late. If that is missing at the
    /// revision `entered`, it was deleted.
    fn sees_queue(
        &self,
        prefix: &Key,
        entered: Revision,
        state: &State,
    ) -> Result<bool, SlotError> {
        match state.holds_range(&KeyRange::prefix(prefix)) {
            Ok(()) => Ok(state.key(&self.key).is_some() || state.keys_revision() >= entered),
            Err(NotHeld::Pending(_)) => Ok(false),
            Err(why) => Err(SlotError::NotHeld(why)),
        }
    }

    /// Returns how many places are ahead of this one.
    fn ahead(&self, slots: &Slots, prefix: &Key, state: &State) -> Result<usize, SlotError> {
        let own = state.key(&self.key).ok_or(SlotError::Lost)?.create;
        // Other keys below the prefix may belong to a lock with a longer name.
        let is_place = |key: &Key, lease| {
            lease_of_lock_key(key) == Some(lease) && lock_key(slots.lock.as_bytes(), lease) == *key
        };
        let places = state.keys_with_prefix(prefix);
        Ok(places.filter(|(key, row)| is_place(key, row.lease) && row.create < own).count())
    }

    async fn renew(&self) -> Result<(), SlotError> {
        match self.cluster.keep_alive(KeepAlive::Lease(self.lease)).await? {
            TtlStatus::For(_) => Ok(()),
            TtlStatus::Gone => Err(SlotError::Expired),
        }
    }

    /// Keeps the slot while `work` runs, and then gives it back.
    pub(super) async fn during<T>(self, work: impl Future<Output = T>) -> T {
        let renewing = async {
            loop {
                // The wait for the slot may have used up a part of the TTL, so the first renewal
                // comes at once, and a failed one doesn't wait for the next interval.
                match self.renew().await {
                    Ok(()) => sleep(RENEWAL).await,
                    Err(error) => {
                        let error = error.to_string();
                        tracing::debug!(error, "cannot renew the slot of a reload");
                        sleep(RETRY).await;
                    }
                }
            }
        };
        let done = tokio::select! {
            done = work => done,
            never = renewing => never,
        };
        self.release().await;
        done
    }

    async fn release(&self) {
        let leave = async {
            if self.by_certificate {
                self.propose(SlotCommand::Leave(self.lease)).await
            } else {
                self.propose_as_client(Command::LeaseRevoke(self.lease)).await
            }
        };
        let _ = timeout(RELEASE_TIMEOUT, leave).await;
    }
}
