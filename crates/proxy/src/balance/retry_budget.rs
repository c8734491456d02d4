//! A retry budget. Without one, an outage multiplies the load on the remaining endpoints.
//!
//! tower's `TpsBudget` reads the clock itself and takes a lock, and this module is pure.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The cost of one retry.
const RETRY_COST: u64 = 100;
/// The credit for each request: one retry for five requests.
const CREDIT_PER_REQUEST: u64 = 20;
/// The credit for each second: ten retries, for services with few requests.
const CREDIT_PER_SECOND: u64 = 10 * RETRY_COST;
/// The maximum balance: a hundred retries.
const MAX_BALANCE: u64 = 100 * RETRY_COST;

/// A token bucket for retries, shared by all requests to a service. It never blocks. `now` is from
/// any monotonic clock, always the same one.
#[derive(Debug)]
pub struct RetryBudget {
    balance: AtomicU64,
    /// The time up to which the credit for each second has been added, in milliseconds.
    added_until: AtomicU64,
}

impl Default for RetryBudget {
    fn default() -> RetryBudget {
        RetryBudget { balance: AtomicU64::new(CREDIT_PER_SECOND), added_until: AtomicU64::new(0) }
    }
}

impl RetryBudget {
    /// Records a request.
    pub fn deposit(&self) {
        if self.balance.load(Ordering::Relaxed) < MAX_BALANCE {
            self.balance.fetch_add(CREDIT_PER_REQUEST, Ordering::Relaxed);
        }
    }

    /// Pays for a retry. Returns false if the budget is used up.
    pub fn withdraw(&self, now: Duration) -> bool {
        let now = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        let since = self.added_until.swap(now, Ordering::Relaxed);
        let added = now.saturating_sub(since).saturating_mul(CREDIT_PER_SECOND) / 1000;
        let pay =
            |balance: u64| balance.saturating_add(added).min(MAX_BALANCE).checked_sub(RETRY_COST);
        let paid = self.balance.try_update(Ordering::Relaxed, Ordering::Relaxed, pay);
        if paid.is_err() && added > 0 {
            self.balance.fetch_add(added, Ordering::Relaxed);
        }
        paid.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn retries(budget: &RetryBudget, now: u64) -> usize {
        let now = Duration::from_millis(now);
        (0..1000).take_while(|_| budget.withdraw(now)).count()
    }

    #[test]
    fn requests_and_time_pay_for_retries() {
        let budget = RetryBudget::default();
        assert_eq!(retries(&budget, 0), 10);
        (0..50).for_each(|_| budget.deposit());
        assert_eq!(retries(&budget, 0), 10);
        assert_eq!(retries(&budget, 500), 5);
        let slowly = (501..=1500).filter(|now| budget.withdraw(Duration::from_millis(*now)));
        assert_eq!(slowly.count(), 10, "no part of a retry is lost");
        (0..100_000).for_each(|_| budget.deposit());
        assert_eq!(retries(&budget, 1_000_000), 100, "the budget has a limit");
    }
}
