//! Limits failed join requests per address. Pure.
//!
//! A request is checked before it is served, and charged only if it is rejected. The governor crate
//! charges with every check, and its table of keys has no bound.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use remora_model::limits;

/// Number of rejected requests that an address may make at once. One more is allowed after each
/// `PAUSE`.
const BURST: u32 = 20;
const PAUSE: Duration = Duration::from_secs(1);

/// A rate limiter for rejected join requests. Times are durations since the agent's start.
#[derive(Default)]
pub struct JoinRateLimiter {
    /// For each address, the time when all its rejections will be forgotten.
    until: BTreeMap<IpAddr, Duration>,
    /// Like `until`, shared by all addresses that do not fit into the table.
    overflow_until: Duration,
}

impl JoinRateLimiter {
    /// Returns true if this address may make a join request now.
    pub fn may_try(&self, from: IpAddr, now: Duration) -> bool {
        let is_full = self.until.len() >= limits::REJECTED_JOINS;
        let unlisted = if is_full { self.overflow_until } else { Duration::ZERO };
        let until = self.until.get(&from).copied().unwrap_or(unlisted);
        until.saturating_sub(now) + PAUSE <= PAUSE * BURST
    }

    /// Records a rejected request from this address.
    pub fn record_rejection(&mut self, from: IpAddr, now: Duration) {
        if self.until.len() >= limits::REJECTED_JOINS {
            self.until.retain(|_, until| *until > now);
        }
        let until = if self.until.len() < limits::REJECTED_JOINS || self.until.contains_key(&from) {
            self.until.entry(from).or_default()
        } else {
            &mut self.overflow_until
        };
        *until = (*until).max(now) + PAUSE;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(n: u32) -> IpAddr {
        IpAddr::from(n.to_be_bytes())
    }

    #[test]
    fn only_an_address_with_too_many_rejections_is_limited() {
        let (mut rate_limiter, mut now) = (JoinRateLimiter::default(), Duration::from_secs(100));
        for _ in 0..BURST {
            assert!(rate_limiter.may_try(at(1), now));
            rate_limiter.record_rejection(at(1), now);
        }
        assert!(!rate_limiter.may_try(at(1), now));
        assert!(rate_limiter.may_try(at(2), now));
        now += PAUSE;
        assert!(!rate_limiter.may_try(at(1), now - Duration::from_millis(1)));
        assert!(rate_limiter.may_try(at(1), now + Duration::from_millis(1)), "one try each pause");
    }

    #[test]
    fn the_table_is_bounded_and_further_addresses_share_one_limit() {
        let (mut rate_limiter, now) = (JoinRateLimiter::default(), Duration::from_secs(100));
        for n in 0..u32::try_from(limits::REJECTED_JOINS).unwrap() + BURST {
            rate_limiter.record_rejection(at(n), now);
        }
        assert_eq!(rate_limiter.until.len(), limits::REJECTED_JOINS);
        assert!(!rate_limiter.may_try(at(u32::MAX), now), "the shared limit is used up");
        assert!(rate_limiter.may_try(at(5), now), "an address in the table has its own limit");
        let later = now + PAUSE + PAUSE;
        rate_limiter.record_rejection(at(u32::MAX), later);
        assert!(rate_limiter.until.len() == 1, "expired rows are removed");
    }
}
