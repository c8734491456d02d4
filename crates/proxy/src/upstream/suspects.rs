//! Applies the rules of [`silence`] to the instances of an upstream.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::sleep;

use remora_model::{Endpoint, nanos};

use super::Upstream;
use super::endpoint::{EndpointTarget, WeightedTarget};
use crate::balance::silence::{self, PAUSE, Peer, RECENT_ANSWER, Verdict};
use crate::balance::{LocalitySet, RecentRequests};
use crate::policy::Outcome;

/// A review visits every instance, so the picks of this period share one.
const REVIEW_INTERVAL: Duration = Duration::from_millis(100);
/// How often a request that waits beside a silent check looks for a better instance.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
pub(crate) const REASON: &str = "it is silent while its peers answer";

/// Identifies an instance by its datacenter, node and id.
pub(crate) type InstanceId = (Option<Arc<str>>, Arc<str>, Arc<str>);

pub(crate) fn instance_id(endpoint: &Endpoint) -> InstanceId {
    (endpoint.datacenter.clone(), endpoint.node.clone(), endpoint.id.clone())
}

/// What the instances of an upstream are compared with.
#[derive(Default)]
pub(crate) struct Comparison {
    /// The latencies of all answers. For TCP, those between the bytes of a client and of its instance.
    answers: RecentRequests,
    next_review: AtomicU64,
    /// The instances of a TCP upstream speak first, as MySQL does. A new connection is then a call.
    pub instances_greet: AtomicBool,
    /// An instance of a TCP upstream has answered, so its protocol is not one that only writes.
    pub instances_answer: AtomicBool,
}

impl Upstream {
    /// Records that an instance has answered a call.
    pub(crate) fn record_answer(
        &self,
        target: &EndpointTarget,
        now: Duration,
        latency: Duration,
        outcome: Outcome,
    ) {
        let silence = &target.load.silence;
        match outcome {
            Outcome::Good | Outcome::Open | Outcome::ClientError => {
                self.comparison.answers.responded(now, latency);
                silence.record_success(now, latency);
            }
            Outcome::Bad | Outcome::Tolerated | Outcome::Refused => silence.record_error(),
            Outcome::Neutral => silence.record_life(),
        }
    }

    /// Marks the instances whose checks are silent, and unmarks the others.
    pub(crate) fn set_silent_checks(&self, silent: &BTreeSet<InstanceId>) {
        let set = self.set.current.load();
        for member in set.iter().flat_map(|set| set.members()) {
            let target = &member.target;
            target.set_check_silent(
                !silent.is_empty() && silent.contains(&instance_id(&target.endpoint)),
            );
        }
        self.comparison.next_review.store(0, Ordering::Relaxed);
    }

    /// Updates which instances are suspect, if that is due.
    pub(crate) fn review_suspects(&self, now: Duration) {
        if nanos(now) < self.comparison.next_review.load(Ordering::Relaxed) {
            return;
        }
        self.comparison.next_review.store(nanos(now + REVIEW_INTERVAL), Ordering::Relaxed);
        let set = self.set.current.load();
        for level in set.iter().flat_map(|set| set.levels()) {
            if level.members().any(|member| member.target.load.silence.needs_review(now)) {
                self.review_level(level, now);
            }
        }
    }

    /// A fallback is no peer: it may be far away or read-only, and must not take over at a pause.
    /// Neither is an instance without a weight.
    fn review_level(&self, level: &LocalitySet<WeightedTarget>, now: Duration) {
        let (members, spares): (Vec<_>, Vec<_>) =
            level.members().partition(|member| member.weight > 0);
        let peers = members.iter().map(|member| Peer {
            silence: &member.target.load.silence,
            is_ejected: member.target.health.is_out(now),
        });
        let answers = self.comparison.answers.counts(now);
        let verdicts =
            silence::judge(&Vec::from_iter(peers), now, |time| answers.share_slower_than(time));
        let spares = spares.into_iter().map(|spare| (spare, Verdict::Answering));
        for (WeightedTarget { target, .. }, verdict) in
            members.into_iter().zip(verdicts).chain(spares)
        {
            if verdict == Verdict::Spared {
                target.load.observe_at_least(now, PAUSE);
            }
            let has_changed = target.load.silence.set_suspect(verdict == Verdict::Suspect);
            target.load.silence.record_review(now);
            if !has_changed {
                continue;
            }
            let (service, instance) = (&self.label, target.address());
            if verdict == Verdict::Suspect {
                tracing::warn!(%service, %instance, "instance is suspect: {REASON}");
            } else {
                tracing::info!(%service, %instance, "instance is no longer suspect");
            }
        }
    }

    /// Returns once a request that has waited for this instance since `sent` is better off at another
    /// one: its check is silent, it gets no new calls, and a peer answers far more quickly. Without
    /// the last, retries would add to an overload that has silenced every check.
    ///
    /// A request that may be running stays, however long it takes. A frozen app looks like one whose
    /// workers are all busy with slow requests, and their copies would block the next instance too.
    pub(crate) async fn until_hopeless(&self, target: &EndpointTarget, sent: Duration) {
        let silence = &target.load.silence;
        loop {
            target.until_check_silent().await;
            sleep(RETRY_INTERVAL).await;
            let now = self.now();
            self.review_suspects(now);
            let wait = now.saturating_sub(sent);
            if silence.is_check_silent()
                && silence.is_queued(sent)
                && (silence.is_suspect() || target.has_departed())
                && self.targets().iter().any(|peer| peer.load.silence.has_overtaken(wait, now))
            {
                return;
            }
        }
    }

    /// Returns whether another instance works, so that this one's silence on the network is not that
    /// of the agent's own link.
    pub(crate) fn has_working_peer(&self, target: &EndpointTarget) -> bool {
        let now = self.now();
        self.targets().iter().filter(|peer| peer.address() != target.address()).any(|peer| {
            target.has_departed() || peer.load.silence.has_answered_within(RECENT_ANSWER, now)
        })
    }
}
