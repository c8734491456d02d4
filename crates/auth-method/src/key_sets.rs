//! Verifies a JWT with the keys of its auth method: from the config, or from the issuer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use parking_lot::Mutex;
use serde_json::{Map, Value};

use remora_model::limits;

use super::config::Config;
use super::issuer::Issuer;
use super::jwt::{Jwt, JwtRejected};
use super::key::Key;
use super::key_cache::KeyCache;

/// Cache of the JSON Web Key Sets that were fetched from issuers.
#[derive(Default)]
pub struct KeySets {
    caches: Mutex<BTreeMap<Issuer, Arc<KeyCache>>>,
    may_use_service_account: bool,
}

impl KeySets {
    /// Creates an empty cache. Only the server's config lets it use the pod's service account.
    pub fn new(may_use_service_account: bool) -> KeySets {
        KeySets { caches: Mutex::default(), may_use_service_account }
    }

    /// Verifies a JWT and returns its claims. `now` returns the time since 1970; it is read again
    /// after a fetch, which may take seconds.
    pub async fn verify(
        &self,
        token: &str,
        config: &Config,
        now: impl Fn() -> Duration,
    ) -> Result<Map<String, Value>, JwtRejected> {
        let mut jwt = Jwt::parse(token, config)?;
        if let Some(issuer) = Issuer::of(config) {
            // No new key can make a JWT valid whose claims are not.
            let may_refresh = jwt.check_claims(config, now()).is_ok();
            let fetch = || issuer.clone().fetch(self.may_use_service_account).boxed();
            let cache = self.cache(&issuer);
            // Many unverified logins may wait here, and claims take up to 100 times their text.
            jwt.claims.clear();
            cache.check_signature(&jwt, may_refresh, &fetch).await?;
            jwt = Jwt::parse(token, config)?;
        } else {
            // Earlier releases stored keys that can verify nothing. The others still work.
            let keys = config.public_keys.iter().filter_map(|pem| Key::from_pem(pem).ok());
            if !jwt.is_signed_by(&keys.collect::<Vec<_>>()) {
                return Err(JwtRejected::Signature);
            }
        }
        jwt.check_claims(config, now())?;
        Ok(jwt.claims)
    }

    fn cache(&self, issuer: &Issuer) -> Arc<KeyCache> {
        let mut caches = self.caches.lock();
        // So many entries include issuers of deleted auth methods, which nobody fetches from.
        if caches.len() >= limits::ACL_AUTH_METHODS && !caches.contains_key(issuer) {
            let oldest = caches.iter().min_by_key(|(_, cache)| cache.next_fetch());
            if let Some(oldest) = oldest.map(|(issuer, _)| issuer.clone()) {
                caches.remove(&oldest);
            }
        }
        caches.entry(issuer.clone()).or_default().clone()
    }
}
