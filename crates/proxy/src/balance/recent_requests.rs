//! The requests to an endpoint or an upstream within the last minute: how many, how many failed,
//! how long they took.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

/// The length of one window. Requests expire a window at a time.
const WINDOW: Duration = Duration::from_secs(30);
/// Four buckets for each power of two of microseconds, so that a quantile is off by an eighth at
/// most. The last one begins at 56 s.
const BUCKETS: usize = 104;

/// Request statistics of the last minute. Every method takes `&self` and never blocks. `now` is
/// from any monotonic clock, always the same one. While a new window begins, a few requests may be
/// lost.
#[derive(Debug, Default)]
pub struct RecentRequests([HalfMinute; 2]);

#[derive(Debug)]
struct HalfMinute {
    /// The number of the window, counted from the clock's start.
    number: AtomicU64,
    failed: AtomicU32,
    unserved: AtomicU32,
    untimed: AtomicU32,
    continued: AtomicU32,
    /// The number of responses in each latency bucket.
    latencies: [AtomicU32; BUCKETS],
}

// The standard library implements `Default` only for arrays of up to 32 elements.
impl Default for HalfMinute {
    fn default() -> HalfMinute {
        HalfMinute {
            number: AtomicU64::new(0),
            failed: AtomicU32::new(0),
            unserved: AtomicU32::new(0),
            untimed: AtomicU32::new(0),
            continued: AtomicU32::new(0),
            latencies: std::array::from_fn(|_| AtomicU32::new(0)),
        }
    }
}

/// The figures of [`RecentRequests`] at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct RecentSummary {
    /// Requests per second.
    pub rate: f64,
    /// Failed requests, including the unserved ones.
    pub failed: u64,
    /// Requests that got no endpoint.
    pub unserved: u64,
    /// The latency that half of the requests did not exceed. None: there were none.
    pub p50: Option<Duration>,
    pub p99: Option<Duration>,
}

/// The counts of [`RecentRequests`] at one moment.
#[derive(Debug)]
pub struct RecentCounts {
    pub requests: u64,
    /// Requests per second.
    pub rate: f64,
    /// Failed requests, including the unserved ones.
    pub failed: u64,
    unserved: u64,
    latencies: [u64; BUCKETS],
}

impl RecentCounts {
    /// Returns each latency that occurred, with its number of responses.
    pub fn histogram(&self) -> impl Iterator<Item = (Duration, u64)> {
        let buckets = self.latencies.iter().enumerate().filter(|(_, count)| **count > 0);
        buckets.map(|(bucket, count)| (middle(bucket), *count))
    }

    /// Returns the share of the responses that took at least this long. It is 1 if there were few,
    /// which cannot show that something is rare.
    pub fn share_slower_than(&self, latency: Duration) -> f64 {
        const MIN_RESPONSES: u64 = 10;
        let slow: u64 = self.latencies.iter().skip(bucket(latency)).sum();
        let all: u64 = self.latencies.iter().sum();
        if all < MIN_RESPONSES { 1.0 } else { slow as f64 / all as f64 }
    }
}

impl RecentRequests {
    /// Records a request that had a response after this time.
    pub fn responded(&self, now: Duration, latency: Duration) {
        self.at(now).latencies[bucket(latency)].fetch_add(1, Ordering::Relaxed);
    }

    /// Records a request that counts in the rate, but has no latency.
    pub fn untimed(&self, now: Duration) {
        self.at(now).untimed.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a request again that has expired, but is still served. That does not add to the rate.
    pub fn continued(&self, now: Duration) {
        self.at(now).continued.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns when a request that is recorded now expires.
    pub fn expiry(now: Duration) -> Duration {
        Duration::from_secs((number(now) + 1) * WINDOW.as_secs())
    }

    /// Records that a request has failed, with or without a response.
    pub fn failed(&self, now: Duration) {
        self.at(now).failed.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that a request got no endpoint. It counts in the rate and as failed, but has no
    /// latency.
    pub fn unserved(&self, now: Duration) {
        self.at(now).unserved.fetch_add(1, Ordering::Relaxed);
    }

    fn at(&self, now: Duration) -> &HalfMinute {
        let number = number(now);
        let [even, odd] = &self.0;
        let half = if number.is_multiple_of(2) { even } else { odd };
        if half.number.load(Ordering::Relaxed) != number
            && half.number.swap(number, Ordering::Relaxed) != number
        {
            half.failed.store(0, Ordering::Relaxed);
            half.unserved.store(0, Ordering::Relaxed);
            half.untimed.store(0, Ordering::Relaxed);
            half.continued.store(0, Ordering::Relaxed);
            half.latencies.iter().for_each(|count| count.store(0, Ordering::Relaxed));
        }
        half
    }

    pub fn summary(&self, now: Duration) -> RecentSummary {
        let RecentCounts { rate, failed, unserved, latencies, .. } = self.counts(now);
        let (p50, p99) = (quantile(&latencies, 50), quantile(&latencies, 99));
        RecentSummary { rate, failed, unserved, p50, p99 }
    }

    pub fn counts(&self, now: Duration) -> RecentCounts {
        let current = number(now);
        let mut failed = 0_u64;
        let mut unserved = 0_u64;
        let mut untimed = 0_u64;
        let mut continued = 0_u64;
        let mut latencies = [0; BUCKETS];
        for half in &self.0 {
            if half.number.load(Ordering::Relaxed) + 1 >= current {
                failed += u64::from(half.failed.load(Ordering::Relaxed));
                unserved += u64::from(half.unserved.load(Ordering::Relaxed));
                untimed += u64::from(half.untimed.load(Ordering::Relaxed));
                continued += u64::from(half.continued.load(Ordering::Relaxed));
                for (sum, count) in latencies.iter_mut().zip(&half.latencies) {
                    *sum += u64::from(count.load(Ordering::Relaxed));
                }
            }
        }
        let begun = WINDOW * u32::try_from(current.saturating_sub(2)).unwrap_or(u32::MAX);
        let seconds = now.saturating_sub(begun).as_secs_f64().max(1.0);
        let new = latencies.iter().sum::<u64>() + unserved + untimed;
        let (requests, rate) = (new + continued, new as f64 / seconds);
        RecentCounts { requests, rate, failed: failed + unserved, unserved, latencies }
    }
}

/// Returns the number of the current window. Numbers begin at 1, because 0 marks an unused window.
fn number(now: Duration) -> u64 {
    now.as_secs() / WINDOW.as_secs() + 1
}

fn bucket(latency: Duration) -> usize {
    let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX).max(4);
    let power = micros.ilog2();
    // The two bits after the highest one.
    let quarter = (micros >> (power - 2)) & 3;
    let bucket = (power as usize - 2) * 4 + quarter as usize;
    bucket.min(BUCKETS - 1)
}

/// Returns the middle of a bucket.
fn middle(bucket: usize) -> Duration {
    let width = 1_u64 << (bucket / 4);
    Duration::from_nanos((4 + bucket as u64 % 4) * width * 1000 + width * 500)
}

fn quantile(latencies: &[u64], percent: u64) -> Option<Duration> {
    let wanted = (latencies.iter().sum::<u64>() * percent).div_ceil(100);
    let mut seen = 0;
    let found = latencies.iter().position(|count| {
        seen += count;
        seen >= wanted
    });
    found.filter(|_| wanted > 0).map(middle)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    fn summary(requests: &RecentRequests, now: u64) -> RecentSummary {
        requests.summary(seconds(now))
    }

    #[test]
    fn quantiles_are_off_by_an_eighth_at_most() {
        for micros in (4..1000).chain((1000..50_000_000).step_by(99_991)) {
            let latency = Duration::from_micros(micros);
            let requests = RecentRequests::default();
            requests.responded(seconds(1), latency);
            let seen = summary(&requests, 1).p50.expect("a request").as_secs_f64();
            assert!((seen / latency.as_secs_f64() - 1.0).abs() <= 0.126, "{latency:?}: {seen}");
        }
    }

    #[test]
    fn a_few_slow_requests_show_in_the_highest_percent_only() {
        let requests = RecentRequests::default();
        for n in 0..100 {
            let latency = if n < 98 { 10 } else { 1000 };
            requests.responded(seconds(n / 2), Duration::from_millis(latency));
        }
        let RecentSummary { rate, p50, p99, .. } = summary(&requests, 50);
        assert_eq!(rate, 2.0);
        assert!(p50.expect("requests") < Duration::from_millis(12));
        assert!(p99.expect("requests") > Duration::from_millis(870));
    }

    #[test]
    fn unserved_requests_count_in_rate_and_failures_until_they_expire() {
        let requests = RecentRequests::default();
        (0..20).for_each(|_| requests.unserved(seconds(1)));
        let expected = RecentSummary { rate: 2.0, failed: 20, unserved: 20, p50: None, p99: None };
        assert_eq!(summary(&requests, 10), expected);
        requests.unserved(seconds(61));
        assert_eq!(summary(&requests, 61).unserved, 1);
    }

    #[test]
    fn requests_expire_after_a_minute() {
        let requests = RecentRequests::default();
        requests.responded(seconds(29), seconds(1));
        requests.failed(seconds(31));
        assert_eq!(summary(&requests, 59).failed, 1);
        assert!(summary(&requests, 59).p50.is_some());
        assert!(summary(&requests, 60).p50.is_none());
        assert_eq!(summary(&requests, 90), RecentSummary::default());
        requests.failed(seconds(200));
        assert_eq!(summary(&requests, 200).failed, 1);
    }
}
