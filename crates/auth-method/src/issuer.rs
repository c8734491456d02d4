//! Fetches an issuer's JSON Web Key Set, directly or through OIDC discovery.

use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;
use tokio::time::timeout;
use url::Url;

use remora_kubernetes::ApiServer;
use remora_model::{check_json_tree, limits};

use super::config::Config;
use super::document::fetch_document;
use super::key::Key;

/// The time for one fetch, discovery included. An edge waits `limits::LEADER_TIMEOUT` for a login.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The source of an auth method's keys. Methods share keys only if all of this is equal: keys that
/// one certificate authority vouches for must not serve a method that trusts another.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Issuer {
    url: String,
    /// True if `url` is the base of a discovery document, false if it is that of the key set.
    discovery: bool,
    /// PEM. Empty: the system's authorities.
    ca: String,
    /// True if the keys come from this pod's API server, whatever `url` and `ca` say.
    is_api_server: bool,
}

#[derive(Deserialize)]
struct Discovery {
    issuer: String,
    jwks_uri: String,
}

#[derive(Deserialize)]
struct KeySet {
    keys: Vec<Value>,
}

impl Issuer {
    /// Returns `None` if the configuration itself contains the keys.
    pub fn of(config: &Config) -> Option<Issuer> {
        let discovery = config.jwks_url.is_empty();
        let (url, ca) = if discovery {
            (&config.discovery_url, &config.discovery_ca)
        } else {
            (&config.jwks_url, &config.jwks_ca)
        };
        let is_api_server = config.use_service_account;
        (!url.is_empty()).then(|| Issuer {
            url: url.clone(),
            discovery,
            ca: ca.clone(),
            is_api_server,
        })
    }

    /// Fetches the keys. The error is shown to clients that have not authenticated.
    pub async fn fetch(self, may_use_service_account: bool) -> Result<Vec<Key>, String> {
        if self.is_api_server && !may_use_service_account {
            let why = "JWKSUseServiceAccount needs acl.use_service_account in the servers' config";
            return Err(why.to_owned());
        }
        let fetched = timeout(FETCH_TIMEOUT, self.fetch_keys()).await;
        let fetched = fetched.unwrap_or_else(|_| {
            Err(format!("{} did not respond within {FETCH_TIMEOUT:?}", self.url))
        });
        fetched.map_err(|why| hide_credentials(&why))
    }

    async fn fetch_keys(&self) -> Result<Vec<Key>, String> {
        if self.is_api_server {
            let keys = get_api_server_keys().await?;
            return parse_key_set(&keys).map_err(|why| format!("the API server {why}"));
        }
        let url = if self.discovery { self.discover().await? } else { self.url.clone() };
        parse_key_set(&self.get(&url).await?).map_err(|why| format!("{url} {why}"))
    }

    /// Returns the URL of the key set from the provider's discovery document.
    async fn discover(&self) -> Result<String, String> {
        let url = format!("{}/.well-known/openid-configuration", self.url.trim_end_matches('/'));
        parse_discovery(&self.get(&url).await?, &self.url).map_err(|why| format!("{url} {why}"))
    }

    async fn get(&self, url: &str) -> Result<String, String> {
        fetch_document(url, &self.ca).await.map_err(|error| format!("{url} {error}"))
    }
}

async fn get_api_server_keys() -> Result<String, String> {
    let api_server = ApiServer::of_this_pod().map_err(|error| error.to_string())?;
    match api_server.get("/openid/v1/jwks", FETCH_TIMEOUT).await {
        Ok((status, keys)) if status.is_success() => Ok(keys),
        Ok((status, _)) => Err(format!("the API server returned {status}")),
        Err(error) => Err(error.to_string()),
    }
}

/// Returns the usable keys of a key set. The others are ignored (RFC 7517, 5).
pub(super) fn parse_key_set(text: &str) -> Result<Vec<Key>, String> {
    check_json_tree(text.as_bytes()).map_err(|error| format!("returns too much: {error}"))?;
    let set: KeySet = serde_json::from_str(text)
        .map_err(|error| format!("does not return a JSON Web Key Set: {error}"))?;
    if set.keys.len() > limits::JWT_KEYS {
        return Err(format!("has more than {} keys", limits::JWT_KEYS));
    }
    Ok(set.keys.iter().filter_map(Key::from_jwk).collect())
}

/// Returns the URL of the key set in the discovery document of `issuer`.
pub(super) fn parse_discovery(text: &str, issuer: &str) -> Result<String, String> {
    let found: Discovery = serde_json::from_str(text)
        .map_err(|error| format!("is not an OIDC discovery document: {error}"))?;
    if found.issuer != issuer {
        return Err(format!("specifies the issuer {} instead of {issuer}", found.issuer));
    }
    let is_https = |url: &str| Url::parse(url).is_ok_and(|url| url.scheme() == "https");
    if is_https(issuer) && !is_https(&found.jwks_uri) {
        return Err(format!("specifies a jwks_uri without TLS: {}", found.jwks_uri));
    }
    Ok(found.jwks_uri)
}

/// Removes the user name, the password and the query from each URL in a text.
pub(super) fn hide_credentials(text: &str) -> String {
    let hide = |word: &str| {
        let Some((scheme, rest)) = word.split_once("://") else { return word.to_owned() };
        let rest = rest.split('?').next().unwrap_or_default();
        let authority = rest.split('/').next().unwrap_or_default();
        let host_at = authority.rfind('@').map_or(0, |at| at + 1);
        format!("{scheme}://{}", rest.get(host_at..).unwrap_or_default())
    };
    text.split(' ').map(hide).collect::<Vec<_>>().join(" ")
}
