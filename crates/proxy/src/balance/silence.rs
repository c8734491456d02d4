//! Finds the endpoints that are silent while their peers answer. Such an endpoint is *suspect*.
//!
//! No duration alone tells a hung instance from a long poll, so silence counts only by comparison:
//!
//! * **With the service's past.** Several calls in a row must be unanswered, for longer than the
//!   service's recent answers make plausible. One is enough if the instance's check is silent too.
//! * **With the peers.** One of them must answer. If all are silent alike, the cause is load, and to
//!   move it would only make that worse.
//!
//! That verdict takes long in a service that has slow calls. So a silence also counts as the
//! endpoint's latency, with or without a verdict, and the default policy prefers its peers.
//!
//! Any answer ends the silence. The calls that still wait are thus the trials of a silent endpoint,
//! and it gets only one further call at a time, because each may block a worker of the caller for good.

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::time::Duration;

use remora_model::nanos;

use super::most_ejected;

/// The shortest silence that counts. Garbage collection pauses an app for less.
const MIN_SILENCE: Duration = Duration::from_millis(1500);
/// Fewer unanswered calls in a row may be rare slow ones that have met by chance.
const MIN_UNANSWERED: u32 = 3;
/// A silence counts only if fewer of the service's answers take half as long. More unanswered calls
/// prove no more, because long polls often begin together.
const MAX_SLOW_SHARE: f64 = 0.01;
/// A peer with this many errors in a row does not count as answering.
const MAX_ERRORS: u32 = 3;
/// How long an endpoint is avoided after two unanswered calls. A shorter wait shows nothing.
pub const PAUSE: Duration = Duration::from_millis(500);
/// The most latency that a silence counts as. The endpoints of a protocol without answers, such as
/// syslog, soon all have it.
const MAX_PENALTY: Duration = Duration::from_secs(10);
/// The shortest time from the end of one call at a silent endpoint to the next.
const TRIAL_INTERVAL: Duration = Duration::from_secs(10);
/// The same if its check is silent too, whose next answer would show a recovery for free.
const CHECKED_TRIAL_INTERVAL: Duration = Duration::from_secs(60);
const MAX_TRIAL_INTERVAL: Duration = Duration::from_secs(160);
/// Between those bounds, the interval is this many times as long as the last trial has taken. So trials
/// take a small share of the time of a patient caller, and of the calls of a rare one.
const TRIAL_SPACING: u32 = 4;
/// A peer that has answered within this time works, whatever its check says.
pub const RECENT_ANSWER: Duration = Duration::from_secs(5);

/// The calls and the answers of one endpoint. Every method takes `&self` and never blocks. `now` is
/// from any monotonic clock, always the same one. Times are in nanoseconds.
#[derive(Debug, Default)]
pub struct Silence {
    /// The calls since the last sign of life, including those that their clients have given up.
    unanswered: AtomicU32,
    /// When the first and the second of them were sent.
    first_sent: AtomicU64,
    second_sent: AtomicU64,
    /// When the last successful answer came, or 0, and how long it took.
    answered_at: AtomicU64,
    answer_time: AtomicU64,
    /// The errors since then.
    errors: AtomicU32,
    is_check_silent: AtomicBool,
    is_suspect: AtomicBool,
    /// When the endpoint last got a call or a connection.
    picked_at: AtomicU64,
    /// It has got a trial, and none of its calls has ended since.
    is_on_trial: AtomicBool,
    /// When a review first found it silent and not on trial, or 0 if it was picked after that.
    resting_since: AtomicU64,
}

fn age(now: Duration, time: &AtomicU64) -> Duration {
    now.saturating_sub(Duration::from_nanos(time.load(Relaxed)))
}

impl Silence {
    pub fn record_pick(&self, now: Duration) {
        if self.is_trial_due(now) {
            self.is_on_trial.store(true, Relaxed);
        }
        self.picked_at.store(nanos(now), Relaxed);
        self.resting_since.store(0, Relaxed);
    }

    /// Records that a call no longer blocks a worker of the caller, which can then afford another trial.
    pub fn record_release(&self) {
        self.is_on_trial.store(false, Relaxed);
    }

    /// Starts the interval before the next trial, once the last one is over.
    pub fn record_review(&self, now: Duration) {
        let is_silent = self.is_suspect() || self.of_calls(now).is_some();
        if is_silent && !self.is_on_trial.load(Relaxed) && self.resting_since.load(Relaxed) == 0 {
            self.resting_since.store(nanos(now), Relaxed);
        }
    }

    pub fn record_call(&self, now: Duration) {
        match self.unanswered.fetch_add(1, Relaxed) {
            0 => self.first_sent.store(nanos(now), Relaxed),
            1 => self.second_sent.store(nanos(now), Relaxed),
            _ => {}
        }
    }

    /// Takes back a call that the endpoint could not have answered yet.
    pub fn withdraw_call(&self) {
        let _ = self.unanswered.try_update(Relaxed, Relaxed, |count| count.checked_sub(1));
    }

    /// Takes back a call that its client has cancelled after `waited`, unless an answer was overdue.
    pub fn record_cancellation(&self, waited: Duration) {
        if waited < PAUSE && nanos(waited) < self.answer_time.load(Relaxed) {
            self.withdraw_call();
        }
    }

    /// Records that the endpoint has sent anything, or has closed a connection.
    pub fn record_life(&self) {
        self.unanswered.store(0, Relaxed);
        self.resting_since.store(0, Relaxed);
        self.record_release();
    }

    pub fn record_success(&self, now: Duration, latency: Duration) {
        self.record_life();
        self.answered_at.store(nanos(now), Relaxed);
        self.answer_time.store(nanos(latency), Relaxed);
        self.errors.store(0, Relaxed);
    }

    pub fn record_error(&self) {
        self.record_life();
        self.errors.store(MAX_ERRORS.min(self.errors.load(Relaxed) + 1), Relaxed);
    }

    pub fn set_check_silent(&self, is_silent: bool) {
        if self.is_check_silent.swap(is_silent, Relaxed) && !is_silent {
            // The app has probably recovered, so the length of the last trial no longer matters.
            self.picked_at.fetch_max(self.resting_since.load(Relaxed), Relaxed);
        }
    }

    /// Returns whether a call that is still unanswered was `sent` when the silence had already lasted.
    /// It then waits in a queue. Earlier calls may be running, and be what keeps the app's workers busy.
    pub fn is_queued(&self, sent: Duration) -> bool {
        self.unanswered.load(Relaxed) >= MIN_UNANSWERED && age(sent, &self.second_sent) >= PAUSE
    }

    pub fn is_check_silent(&self) -> bool {
        self.is_check_silent.load(Relaxed)
    }

    pub fn is_suspect(&self) -> bool {
        self.is_suspect.load(Relaxed)
    }

    /// Records a verdict of [`judge`]. Returns whether it differs from the last one.
    pub fn set_suspect(&self, is_suspect: bool) -> bool {
        self.is_suspect.swap(is_suspect, Relaxed) != is_suspect
    }

    /// Returns whether an endpoint that is silent gets one more call.
    pub(super) fn is_trial_due(&self, now: Duration) -> bool {
        let resting_since = Duration::from_nanos(self.resting_since.load(Relaxed));
        if resting_since.is_zero() {
            return false;
        }
        let min = if self.is_check_silent() { CHECKED_TRIAL_INTERVAL } else { TRIAL_INTERVAL };
        let interval = age(resting_since, &self.picked_at) * TRIAL_SPACING;
        now >= resting_since + interval.clamp(min, MAX_TRIAL_INTERVAL)
    }

    /// Returns whether its last few calls have all ended in errors.
    pub fn is_failing(&self) -> bool {
        self.errors.load(Relaxed) >= MAX_ERRORS
    }

    pub fn has_ever_answered(&self) -> bool {
        self.answered_at.load(Relaxed) != 0
    }

    pub fn has_answered_within(&self, time: Duration, now: Duration) -> bool {
        self.has_ever_answered() && age(now, &self.answered_at) < time
    }

    /// Returns whether the endpoint has answered while a call has waited elsewhere, and in far less time.
    pub fn has_overtaken(&self, wait: Duration, now: Duration) -> bool {
        self.has_answered_within(wait, now) && self.slowness(now) < wait / 2
    }

    /// Returns the latency that a silence stands for. Without it, a hung endpoint would seem the
    /// quickest, and take all workers of a caller. After two unanswered calls, it only pauses: a third
    /// has to show whether they were merely slow.
    pub(super) fn penalty(&self, now: Duration) -> Duration {
        let silence = || age(now, &self.second_sent);
        match self.unanswered.load(Relaxed) {
            2 if silence() < PAUSE => silence(),
            MIN_UNANSWERED.. if !self.is_trial_due(now) => silence().min(MAX_PENALTY),
            _ => Duration::ZERO,
        }
    }

    /// Returns whether the endpoint has a [`Silence::penalty`], and is silent for more than twice as long
    /// as its last answer took. A short silence may be a burst of calls, so it must also exceed twice the
    /// smoothed `latency`. A long one need not: the calls that were given up have raised that.
    pub(super) fn is_stalled(&self, now: Duration, latency: impl FnOnce() -> Duration) -> bool {
        if self.penalty(now).is_zero() {
            return false;
        }
        let silence = age(now, &self.second_sent);
        nanos(silence / 2) > self.answer_time.load(Relaxed)
            && (silence >= MIN_SILENCE || self.has_ever_answered() && silence / 2 > latency())
    }

    /// Returns false if the endpoint has only left calls unanswered, as in a protocol without answers.
    pub(super) fn may_answer(&self) -> bool {
        self.has_ever_answered() || self.unanswered.load(Relaxed) == 0
    }

    /// Returns false if [`judge`] would find the endpoint answering, whatever its peers do.
    pub fn needs_review(&self, now: Duration) -> bool {
        self.is_suspect() || self.is_check_silent() || self.of_calls(now).is_some()
    }

    /// Returns for how long enough calls have been unanswered, if that is long enough.
    fn of_calls(&self, now: Duration) -> Option<Duration> {
        let silence = age(now, &self.second_sent);
        (self.unanswered.load(Relaxed) >= MIN_UNANSWERED && silence >= MIN_SILENCE)
            .then_some(silence)
    }

    /// Returns for how long the oldest unanswered call has waited.
    fn wait(&self, now: Duration) -> Duration {
        if self.unanswered.load(Relaxed) > 0 { age(now, &self.first_sent) } else { Duration::ZERO }
    }

    /// Returns how long the endpoint has taken for its last answer, or is taking for the next one.
    fn slowness(&self, now: Duration) -> Duration {
        self.wait(now).max(Duration::from_nanos(self.answer_time.load(Relaxed)))
    }
}

/// An endpoint among those that share the calls of one target.
#[derive(Debug, Clone, Copy)]
pub struct Peer<'a> {
    pub silence: &'a Silence,
    pub is_ejected: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Answering,
    Suspect,
    /// It would be suspect, but half of the endpoints are already.
    Spared,
}

/// Returns a verdict for each peer. `share_slower_than` is the share of the service's recent answers
/// that took at least this long, and 1 if there were too few.
pub fn judge(
    peers: &[Peer<'_>],
    now: Duration,
    share_slower_than: impl Fn(Duration) -> f64,
) -> Vec<Verdict> {
    let witnesses = peers
        .iter()
        .filter(|peer| !peer.is_ejected && !peer.silence.is_failing())
        .map(|peer| peer.silence)
        .filter(|silence| silence.of_calls(now).is_none());
    let quickest = |is_witness: &dyn Fn(&Silence) -> bool| {
        let times = witnesses.clone().filter(|it| is_witness(it)).map(|it| it.slowness(now));
        times.min().unwrap_or(Duration::MAX)
    };
    // If every health endpoint is slow, a silent check says nothing, but the calls still do.
    let quickest_checked = quickest(&|it| !it.is_check_silent());
    let quickest = quickest_checked.min(quickest(&|it| it.has_answered_within(RECENT_ANSWER, now)));
    let is_silent = |silence: &Silence| {
        // Slow answers of its peers do not end the suspicion of an endpoint that has not answered.
        let is_unusual = |time: Duration| {
            quickest < time / 2
                && (silence.is_suspect() || share_slower_than(time / 2) < MAX_SLOW_SHARE)
        };
        // An app whose health endpoint alone is slow keeps its calls.
        let wait = silence.wait(now);
        silence.is_check_silent() && wait >= MIN_SILENCE && quickest_checked < wait / 2
            || silence.of_calls(now).is_some_and(is_unusual)
    };
    let mut verdicts = vec![Verdict::Answering; peers.len()];
    let (mut silent, others): (Vec<_>, Vec<_>) =
        peers.iter().zip(&mut verdicts).partition(|(peer, _)| is_silent(peer.silence));
    let ejected = others.iter().filter(|(peer, _)| peer.is_ejected).count();
    let max = most_ejected(peers.len()).saturating_sub(ejected).min(peers.len() / 2);
    silent
        .sort_by_key(|(peer, _)| Reverse((peer.silence.is_suspect(), peer.silence.slowness(now))));
    for (rank, (_, verdict)) in silent.into_iter().enumerate() {
        *verdict = if rank < max { Verdict::Suspect } else { Verdict::Spared };
    }
    verdicts
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(100);

    fn ago(millis: u64) -> Duration {
        NOW - Duration::from_millis(millis)
    }

    /// Returns an endpoint by a word for what it has done.
    fn endpoint(word: &str) -> Silence {
        let silence = Silence::default();
        silence.record_success(ago(20_000), Duration::from_millis(5));
        let send = |count, millis| (0..count).for_each(|_| silence.record_call(ago(millis)));
        match word.trim_end_matches('?') {
            "idle" => {}
            "quick" | "ejected" => silence.record_success(ago(1), Duration::from_millis(5)),
            "late" => silence.record_success(ago(1), Duration::from_secs(10)),
            "failing" => (0..3).for_each(|_| silence.record_error()),
            "paused" => send(8, 1000),
            "hung" => send(3, 2000),
            "long-hung" => send(3, 20_000),
            "suspect" => {
                send(3, 2000);
                silence.set_suspect(true);
            }
            "one" => send(1, 10_000),
            "two" => send(2, 10_000),
            other => panic!("{other}"),
        }
        silence.set_check_silent(word.ends_with('?'));
        silence
    }

    /// A `?` marks a silent check. In the verdicts, `S` is suspect and `s` is spared.
    #[test]
    fn only_silence_beside_an_answering_peer_counts() {
        for (words, slow_share, expected) in [
            ("hung quick quick", 0.001, "S.."),
            ("hung idle", 0.001, "S."),
            ("hung? quick? quick?", 0.001, "S.."),
            ("one? idle idle", 1.0, "S.."),
            ("hung hung quick", 0.001, "Ss."),
            ("hung hung quick quick", 0.001, "SS.."),
            ("hung ejected quick", 0.001, "S.."),
            ("hung ejected ejected quick", 0.001, "s..."),
            ("suspect quick quick", 0.5, "S.."),
            // All must keep their traffic.
            ("long-hung hung", 0.001, ".."),
            ("hung hung hung", 0.001, "..."),
            ("hung hung one", 0.001, "..."),
            ("hung hung late", 0.001, "..."),
            ("hung? hung? hung?", 0.001, "..."),
            ("hung quick quick", 0.05, "..."),
            ("one? quick? quick?", 0.001, "..."),
            ("hung idle idle", 1.0, "..."),
            ("hung? hung? failing", 0.001, "..."),
            ("hung hung ejected", 0.001, "..."),
            ("hung?", 0.001, "."),
            ("one quick quick", 0.001, "..."),
            ("two quick quick", 0.001, "..."),
            ("paused quick quick", 0.001, "..."),
            ("quick? quick quick", 0.001, "..."),
            ("idle? quick quick", 0.001, "..."),
            ("one? late late", 1.0, "..."),
            ("hung? hung hung", 0.001, "..."),
        ] {
            let endpoints: Vec<_> = words.split(' ').map(|word| (word, endpoint(word))).collect();
            let peers = endpoints
                .iter()
                .map(|(word, silence)| Peer { silence, is_ejected: *word == "ejected" });
            let verdicts = judge(&Vec::from_iter(peers), NOW, |_| slow_share);
            let letters = verdicts.iter().map(|verdict| match verdict {
                Verdict::Answering => '.',
                Verdict::Suspect => 'S',
                Verdict::Spared => 's',
            });
            assert_eq!(letters.collect::<String>(), expected, "{words}");
        }
    }

    /// Returns after how many seconds a trial is due, if a review runs every second from `start` on.
    fn seconds_to_trial(silence: &Silence, start: Duration) -> Option<u64> {
        (0..3600).find(|seconds| {
            let now = start + Duration::from_secs(*seconds);
            silence.record_review(now);
            silence.is_trial_due(now)
        })
    }

    #[test]
    fn a_trial_follows_the_end_of_the_last_one_and_is_rare_if_that_was_long() {
        for (word, took, expected) in [
            ("hung", Some(1), Some(10)),
            ("hung", Some(10), Some(40)),
            ("hung", Some(60), Some(160)),
            ("hung?", Some(1), Some(60)),
            ("hung", None, None),
        ] {
            let silence = endpoint(word);
            silence.record_pick(NOW);
            let first = NOW + Duration::from_secs(seconds_to_trial(&silence, NOW).unwrap());
            silence.record_pick(first);
            took.inspect(|_| silence.record_release());
            let end = first + Duration::from_secs(took.unwrap_or(0));
            assert_eq!(seconds_to_trial(&silence, end), expected, "{word} {took:?}");
        }
    }

    #[test]
    fn a_check_that_answers_again_brings_the_trial_forward() {
        let silence = endpoint("hung?");
        assert_eq!(seconds_to_trial(&silence, NOW), Some(160));
        silence.set_check_silent(false);
        assert_eq!(seconds_to_trial(&silence, NOW), Some(10));
    }

    #[test]
    fn only_a_call_that_was_sent_into_the_silence_is_queued() {
        let silence = endpoint("hung?");
        let are_queued = || [3000, 2000, 1900, 1500].map(|millis| silence.is_queued(ago(millis)));
        assert_eq!(are_queued(), [false, false, false, true]);
        silence.record_life();
        assert_eq!(are_queued(), [false; 4]);
    }

    #[test]
    fn an_expired_deadline_does_not_excuse_the_next() {
        for (waited, remaining) in [(1, 0), (1000, 3)] {
            let silence = endpoint("hung");
            (0..3).for_each(|_| silence.record_cancellation(Duration::from_millis(waited)));
            assert_eq!(silence.unanswered.load(Relaxed), remaining);
        }
    }

    #[test]
    fn only_a_recent_and_quick_answer_overtakes_a_waiting_call() {
        for (word, expected) in [("quick", true), ("idle", false), ("late", false), ("hung", false)]
        {
            assert_eq!(
                endpoint(word).has_overtaken(Duration::from_secs(3), NOW),
                expected,
                "{word}"
            );
        }
    }

    #[test]
    fn the_penalty_lets_a_third_call_through_and_then_only_trials() {
        let silence = Silence::default();
        let after = |millis| NOW + Duration::from_millis(millis);
        let penalty = |millis| {
            silence.record_review(after(millis));
            silence.penalty(after(millis)).as_millis()
        };
        let send = |millis| {
            silence.record_pick(after(millis));
            silence.record_call(after(millis));
        };
        send(0);
        assert_eq!(penalty(400), 0);
        send(0);
        assert_eq!([400, 600].map(penalty), [400, 0]);
        send(600);
        assert_eq!([700, 2000, 11_900, 12_000].map(penalty), [700, 2000, 10_000, 0]);
        send(12_000);
        assert_eq!(penalty(40_000), 10_000);
        silence.record_life();
        assert_eq!(penalty(40_000), 0);
    }
}
