//! Decides whether a new text is good enough to replace the old one.

use std::collections::BTreeSet;

use tokio::time::Instant;

use remora_render::{Dependency, Template};
use remora_state::State;

use super::config::ShrinkLimit;
use super::message::Message;

/// Returns a status message if a service that the template has read has too few healthy instances.
pub(super) fn missing_instances(
    template: &Template,
    min: usize,
    reads: &BTreeSet<Dependency>,
    state: &State,
) -> Option<Message> {
    if min == 0 {
        return None;
    }
    reads.iter().find_map(|read| {
        let (datacenter, Dependency::Service(name)) = read.split() else { return None };
        let remote = datacenter.map(|datacenter| state.link_catalog(datacenter));
        let has = remote.as_ref().unwrap_or(state).healthy(name.as_str(), None).count();
        (has < min).then(|| {
            let text = |what: &str| {
                format!("waiting for {min} healthy instances of {what}: there are {has}")
            };
            let quoted = format!("{:?}", name.as_str());
            let public =
                if template.has_literal(name.as_str()) { quoted.as_str() } else { "a service" };
            Message::public(text(public)).with_detail(text(&quoted))
        })
    })
}

/// Remembers since when the new text is too small. The caller passes the time.
#[derive(Debug, Default)]
pub(super) struct ShrinkGuard {
    since: Option<Instant>,
}

impl ShrinkGuard {
    /// Returns whether a text that is too small may be written, because `limit.wait` has passed.
    pub(super) fn accepts(&self, limit: ShrinkLimit, now: Instant) -> bool {
        self.since.is_some_and(|since| now.duration_since(since) >= limit.wait)
    }

    /// Records that the new text is too small. Returns when it will be written anyway.
    pub(super) fn record_too_small(&mut self, limit: ShrinkLimit, now: Instant) -> Instant {
        *self.since.get_or_insert(now) + limit.wait
    }

    pub(super) fn record_large_enough(&mut self) {
        self.since = None;
    }
}

impl ShrinkLimit {
    /// Returns whether a text of `new` bytes is too small to replace one of `old` bytes.
    pub(super) fn is_exceeded(self, old: u64, new: u64) -> bool {
        let least = u128::from(old) * u128::from(100 - self.percent.min(100));
        u128::from(new) * 100 < least
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::guard::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn a_text_may_lose_the_configured_share() {
        let limit = |percent| ShrinkLimit { percent, wait: MINUTE };
        for (percent, old, new, exceeded) in [
            (50, 100, 50, false),
            (50, 100, 49, true),
            (50, 0, 0, false),
            (50, 1, 0, true),
            (50, 100, 1000, false),
            (0, 100, 99, true),
            (99, 100, 1, false),
            (99, 100, 0, true),
            (50, u64::MAX, u64::MAX / 3, true),
        ] {
            assert_eq!(limit(percent).is_exceeded(old, new), exceeded, "{percent} {old} {new}");
        }
    }

    #[test]
    fn only_a_text_that_stays_too_small_is_accepted() {
        let (limit, start) = (ShrinkLimit { percent: 50, wait: MINUTE }, Instant::now());
        let mut guard = ShrinkGuard::default();
        assert!(!guard.accepts(limit, start));
        assert_eq!(guard.record_too_small(limit, start), start + MINUTE);
        assert_eq!(guard.record_too_small(limit, start + MINUTE / 2), start + MINUTE);
        assert!(!guard.accepts(limit, start + MINUTE / 2));
        assert!(guard.accepts(limit, start + MINUTE));
        guard.record_large_enough();
        assert!(!guard.accepts(limit, start + MINUTE));
        assert_eq!(guard.record_too_small(limit, start + MINUTE), start + MINUTE * 2);
    }
}
