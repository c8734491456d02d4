//! The keys that verify JWTs: from the config, or fetched from the issuer and cached.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jsonwebtoken::jwk::JwkSet;
use serde::Deserialize;
use tokio::time::Instant;

use crate::health::document;
use crate::model::limits;

use super::config::Config;
use super::jwt::Key;

/// How long a key set is cached before it is fetched again.
const CACHE_TTL: Duration = Duration::from_secs(300);
/// The shortest time between two fetches of a key set when JWTs fail to verify. It limits the
/// requests to the issuer, no matter which JWTs clients send.
const MIN_REFETCH_INTERVAL: Duration = Duration::from_secs(5);
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

struct KeySet {
    keys: Arc<[Key]>,
    fetched: Instant,
}

/// Cache of the JSON Web Key Sets that were fetched from issuers.
#[derive(Default)]
pub struct KeySets(Mutex<BTreeMap<String, KeySet>>);

#[derive(Deserialize)]
struct Discovery {
    issuer: String,
    jwks_uri: String,
}

impl KeySets {
    fn sets(&self) -> MutexGuard<'_, BTreeMap<String, KeySet>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the keys of an auth method. `refresh`: the cached keys did not verify a JWT, so they
    /// are fetched again.
    pub async fn keys(&self, config: &Config, refresh: bool) -> Result<Arc<[Key]>, String> {
        let source = [&config.jwks_url, &config.discovery_url].into_iter().find(|s| !s.is_empty());
        let Some(source) = source else {
            return config.keys().map(Arc::from).map_err(|error| error.to_string());
        };
        let max_age = if refresh { MIN_REFETCH_INTERVAL } else { CACHE_TTL };
        if let Some(known) = self.sets().get(source)
            && known.fetched.elapsed() < max_age
        {
            return Ok(known.keys.clone());
        }
        let keys = fetched(config).await?;
        let set = KeySet { keys: keys.clone(), fetched: Instant::now() };
        let mut sets = self.sets();
        // So many entries include sources of deleted auth methods.
        if sets.len() >= limits::ACL_AUTH_METHODS {
            sets.clear();
        }
        sets.insert(source.clone(), set);
        Ok(keys)
    }
}

async fn fetched(config: &Config) -> Result<Arc<[Key]>, String> {
    let (url, ca) = match config.jwks_url.as_str() {
        "" => (discovered(config).await?, &config.discovery_ca),
        url => (url.to_owned(), &config.jwks_ca),
    };
    let text = get(&url, ca).await?;
    let set: JwkSet = serde_json::from_str(&text).map_err(|error| {
        format!("fetching keys: {url} does not return a JSON Web Key Set: {error}")
    })?;
    Ok(set.keys.iter().filter_map(Key::of_set).collect())
}

/// Returns the URL of the key set from the provider's discovery document.
async fn discovered(config: &Config) -> Result<String, String> {
    let issuer = &config.discovery_url;
    let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
    let text = get(&url, &config.discovery_ca).await?;
    let found: Discovery = serde_json::from_str(&text).map_err(|error| {
        format!("fetching keys: {url} is not an OIDC discovery document: {error}")
    })?;
    if found.issuer != *issuer {
        let other = found.issuer;
        return Err(format!("fetching keys: {url} names the issuer {other} instead of {issuer}"));
    }
    Ok(found.jwks_uri)
}

async fn get(url: &str, ca: &str) -> Result<String, String> {
    let authority = (!ca.is_empty()).then_some(ca);
    let got = document(url, authority, limits::PEM_FILE, FETCH_TIMEOUT).await;
    got.map_err(|why| format!("fetching keys: {why}"))
}
