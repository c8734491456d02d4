//! Caches the keys of one issuer, and decides when they are fetched.
//!
//! At most one fetch runs at a time, and all logins share it. The last good keys stay in use until
//! a fetch succeeds.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep_until, timeout};

use remora_model::limits;

use super::issuer::{FetchError, hide_credentials};
use super::jwt::{Jwt, JwtRejected};
use super::key::Key;

/// How long keys are used before they are fetched again, so that a withdrawn key stops working.
pub(super) const CACHE_TTL: Duration = Duration::from_secs(300);
/// The pause after a fetch that brought other keys than before.
const PAUSE_AFTER_CHANGE: Duration = Duration::from_millis(500);
/// The pause after a fetch that brought nothing new. It limits the requests that forged JWTs cause.
const PAUSE_AFTER_NO_CHANGE: Duration = Duration::from_secs(4);
/// For how many seconds the first, second, … failure in a row is cached. The last value repeats.
const FAILURE_SECONDS: [u64; 5] = [0, 1, 2, 4, 5];
/// How long a login waits for a fetch while keys older than `CACHE_TTL` are at hand.
const STALE_WAIT: Duration = Duration::from_secs(2);
/// How long a login waits for an unknown key: less than an edge waits for the login.
const REFRESH_WAIT: Duration = Duration::from_secs(6);

/// Starts a request for the keys.
pub(super) type Fetch<'a> =
    &'a (dyn Fn() -> BoxFuture<'static, Result<Vec<Key>, FetchError>> + Sync);

/// The cached keys of one issuer.
pub(super) struct KeyCache {
    entry: watch::Sender<Entry>,
    waiting: Semaphore,
}

#[derive(Clone)]
struct Entry {
    /// The last good keys, and when they were fetched.
    keys: Option<(Arc<[Key]>, Instant)>,
    /// The error of the last fetch, if it failed.
    error: Option<String>,
    /// The number of failures since the last success.
    failures: usize,
    /// The number of fetches that were started.
    started: u64,
    is_fetching: bool,
    /// The earliest time of the next fetch.
    next_fetch: Instant,
}

impl Entry {
    fn verifies(&self, jwt: &Jwt<'_>) -> bool {
        self.keys.as_ref().is_some_and(|(keys, _)| jwt.is_signed_by(keys))
    }

    fn finish(&mut self, result: Result<Vec<Key>, FetchError>, now: Instant) {
        self.is_fetching = false;
        let pause = match result {
            Ok(keys) => {
                let is_same = self.keys.as_ref().is_some_and(|(old, _)| **old == *keys);
                self.keys = Some((keys.into(), now));
                self.error = None;
                self.failures = 0;
                if is_same { PAUSE_AFTER_NO_CHANGE } else { PAUSE_AFTER_CHANGE }
            }
            Err(error) => {
                // Clients that have not authenticated get this text.
                let error = hide_credentials(&error.to_string());
                tracing::warn!(%error, "cannot fetch the keys of an auth method");
                let seconds = FAILURE_SECONDS.get(self.failures).or(FAILURE_SECONDS.last());
                self.error = Some(error);
                self.failures += 1;
                Duration::from_secs(seconds.copied().unwrap_or_default())
            }
        };
        self.next_fetch = now + pause;
    }
}

impl Default for KeyCache {
    fn default() -> KeyCache {
        let entry = Entry {
            keys: None,
            error: None,
            failures: 0,
            started: 0,
            is_fetching: false,
            next_fetch: Instant::now(),
        };
        KeyCache {
            entry: watch::Sender::new(entry),
            waiting: Semaphore::new(limits::JWT_LOGINS_WAITING),
        }
    }
}

impl KeyCache {
    /// Checks that a key of the issuer has signed the JWT. If no cached key has, and `may_refresh`
    /// is set, the issuer may have a new key: the login waits for a fetch that starts after it.
    pub async fn check_signature(
        &self,
        jwt: &Jwt<'_>,
        may_refresh: bool,
        fetch: Fetch<'_>,
    ) -> Result<(), JwtRejected> {
        let at_arrival = self.entry();
        match &at_arrival.keys {
            Some((_, fetched)) if fetched.elapsed() < CACHE_TTL => {}
            keys => {
                self.start_if_due(fetch);
                let wait = if keys.is_some() { STALE_WAIT } else { REFRESH_WAIT };
                // After a timeout, the login goes on with the keys that there are.
                let _ = timeout(wait, self.wait_for_fetch()).await;
            }
        }
        if self.entry().verifies(jwt) {
            return Ok(());
        }
        if may_refresh {
            let _ = timeout(REFRESH_WAIT, self.refresh(&at_arrival, fetch)).await;
            if self.entry().verifies(jwt) {
                return Ok(());
            }
        }
        Err(self.entry().error.map_or(JwtRejected::Signature, JwtRejected::Fetch))
    }

    /// Returns the earliest time of the next fetch, which is shortly after the last one.
    pub fn next_fetch(&self) -> Instant {
        self.entry.borrow().next_fetch
    }

    fn entry(&self) -> Entry {
        self.entry.borrow().clone()
    }

    /// Returns once a fetch that started after `since` has ended, or the issuer is known to fail.
    async fn refresh(&self, since: &Entry, fetch: Fetch<'_>) {
        self.wait_for_fetch().await;
        let entry = self.entry();
        if entry.started > since.started || entry.failures > since.failures {
            return;
        }
        if entry.error.is_none() && entry.next_fetch > Instant::now() {
            let Ok(_permit) = self.waiting.try_acquire() else { return };
            sleep_until(entry.next_fetch).await;
        }
        self.start_if_due(fetch);
        self.wait_for_fetch().await;
    }

    async fn wait_for_fetch(&self) {
        let mut entries = self.entry.subscribe();
        // The sender lives as long as `self`.
        let _ = entries.wait_for(|entry| !entry.is_fetching).await;
    }

    /// Starts a fetch, unless one is running or the pause after the last one is not over. It runs
    /// in a task of its own, so that a client that disconnects does not cancel it for the others.
    fn start_if_due(&self, fetch: Fetch<'_>) {
        let is_due = self.entry.send_if_modified(|entry| {
            let is_due = !entry.is_fetching && entry.next_fetch <= Instant::now();
            if is_due {
                entry.is_fetching = true;
                entry.started += 1;
            }
            is_due
        });
        if !is_due {
            return;
        }
        let request = fetch();
        let entry = self.entry.clone();
        tokio::spawn(async move {
            let result = request.await;
            entry.send_modify(|entry| entry.finish(result, Instant::now()));
        });
    }
}
