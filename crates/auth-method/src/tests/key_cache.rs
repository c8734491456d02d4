//! When the keys of an issuer are fetched, on paused time.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::Signer;
use crate::document::DocumentError;
use crate::issuer::FetchError;
use crate::jwt::Jwt;
use crate::key::Key;
use crate::key_cache::{CACHE_TTL, KeyCache};
use crate::{Config, JwtRejected};

const DOWN: &str = "https://a.test did not respond within 10ms";
const LATENCY: Duration = Duration::from_millis(10);

/// A cache, and the issuer behind it.
#[derive(Default)]
struct Fixture {
    cache: KeyCache,
    /// `None`: the issuer is down.
    published: Mutex<Option<Key>>,
    fetches: AtomicUsize,
}

impl Fixture {
    fn publish(&self, signer: Option<&Signer>) {
        let key = signer.map(|signer| Key::from_pem(&signer.public).unwrap());
        *self.published.lock() = key;
    }

    fn fetches(&self) -> usize {
        self.fetches.load(Ordering::Relaxed)
    }

    async fn log_in(&self, signer: &Signer) -> Result<(), JwtRejected> {
        self.check(signer, true).await
    }

    async fn check(&self, signer: &Signer, may_refresh: bool) -> Result<(), JwtRejected> {
        let fetch = || {
            self.fetches.fetch_add(1, Ordering::Relaxed);
            let key = self.published.lock().clone();
            let url = "https://user:secret@a.test".to_owned();
            let down = FetchError::Document(url, DocumentError::Timeout(LATENCY));
            let keys = key.map(|key| vec![key]).ok_or(down);
            sleep(LATENCY).map(move |()| keys).boxed()
        };
        let text = signer.sign(&json!({}), &json!({}));
        let jwt = Jwt::parse(&text, &Config::default()).unwrap();
        self.cache.check_signature(&jwt, may_refresh, &fetch).await
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_logins_share_a_fetch_that_outlives_the_first_of_them() {
    let fixture = Fixture::default();
    let signer = Signer::new();
    fixture.publish(Some(&signer));
    assert!(timeout(LATENCY / 2, fixture.log_in(&signer)).await.is_err());
    let logins = join_all((0..30).map(|_| fixture.log_in(&signer))).await;
    assert!(logins.iter().all(Result::is_ok));
    assert_eq!(fixture.fetches(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_new_key_works_at_once_and_forged_jwts_cause_few_fetches() {
    let fixture = Fixture::default();
    let [old, new, forger] = [Signer::new(), Signer::new(), Signer::new()];
    fixture.publish(Some(&old));
    assert_eq!(fixture.log_in(&old).await, Ok(()));
    assert_eq!(fixture.check(&forger, false).await, Err(JwtRejected::Signature));
    assert_eq!(fixture.fetches(), 1);
    let flood = join_all((0..30).map(|_| async {
        loop {
            assert_eq!(fixture.log_in(&forger).await, Err(JwtRejected::Signature));
        }
    }));
    assert!(timeout(Duration::from_secs(20), flood).await.is_err());
    assert!(fixture.fetches() <= 7, "{}", fixture.fetches());
    fixture.publish(Some(&new));
    let logins = join_all((0..30).map(|_| fixture.log_in(&new))).await;
    assert!(logins.iter().all(Result::is_ok));
    assert_eq!(fixture.log_in(&old).await, Err(JwtRejected::Signature));
}

#[tokio::test(start_paused = true)]
async fn a_failure_is_cached_briefly() {
    let fixture = Fixture::default();
    let signer = Signer::new();
    for _ in 0..200 {
        assert_eq!(fixture.log_in(&signer).await, Err(JwtRejected::Fetch(DOWN.to_owned())));
        sleep(Duration::from_millis(100)).await;
    }
    assert!(fixture.fetches() <= 7, "{}", fixture.fetches());
    fixture.publish(Some(&signer));
    sleep(Duration::from_secs(5)).await;
    assert_eq!(fixture.log_in(&signer).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn the_last_good_keys_survive_an_outage_but_not_their_withdrawal() {
    let fixture = Fixture::default();
    let [old, new] = [Signer::new(), Signer::new()];
    fixture.publish(Some(&old));
    assert_eq!(fixture.log_in(&old).await, Ok(()));
    fixture.publish(None);
    sleep(CACHE_TTL * 100).await;
    assert_eq!(fixture.log_in(&new).await, Err(JwtRejected::Fetch(DOWN.to_owned())));
    assert_eq!(fixture.log_in(&old).await, Ok(()));
    fixture.publish(Some(&new));
    sleep(CACHE_TTL).await;
    assert_eq!(fixture.log_in(&old).await, Err(JwtRejected::Signature));
}
