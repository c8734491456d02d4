//! Keys through Consul's API.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{Method, StatusCode};
use serde::{Deserialize, Deserializer};

use crate::escape::escape_path;
use crate::{Client, Consistency, Document, Error, Listing, Result, escape, fits_in_url};

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct KeyEntry {
    pub key: String,
    #[serde(deserialize_with = "KeyEntry::decode_value")]
    pub value: Vec<u8>,
    pub flags: u64,
    pub create_index: u64,
    pub modify_index: u64,
    pub lock_index: u64,
    pub session: Option<String>,
}

impl KeyEntry {
    /// Decodes a value from base64. Consul writes an empty one as null.
    pub fn decode_value<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> std::result::Result<Vec<u8>, D::Error> {
        let text = Option::<String>::deserialize(deserializer)?.unwrap_or_default();
        STANDARD.decode(text).map_err(serde::de::Error::custom)
    }
}

/// Fails unless Consul's API can name the key.
pub fn check_key(key: &str) -> Result {
    if key.is_empty() { Err(Error::EmptyKey) } else { check_prefix(key) }
}

/// Fails unless Consul's API can name the prefix.
pub fn check_prefix(prefix: &str) -> Result {
    if fits_in_url(prefix) { Ok(()) } else { Err(Error::KeyNotInUrl(prefix.to_owned())) }
}

fn key_path(key: &str) -> Result<String> {
    check_key(key)?;
    prefix_path(key)
}

fn prefix_path(prefix: &str) -> Result<String> {
    check_prefix(prefix)?;
    Ok(format!("/v1/kv/{}", escape_path(prefix)))
}

impl Client {
    pub async fn key(&self, key: &str) -> Result<Option<Document<KeyEntry>>> {
        let mut entries: Vec<_> = self.fetch(&key_path(key)?).await?.json_or_default()?;
        Ok(entries.pop())
    }

    pub async fn value(&self, key: &str) -> Result<Option<Vec<u8>>> {
        let reply = self.fetch(&format!("{}?raw", key_path(key)?)).await?;
        if reply.status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        reply.check()?;
        Ok(Some(reply.body))
    }

    pub async fn keys(
        &self,
        prefix: &str,
        mode: Consistency,
    ) -> Result<Listing<Vec<Document<KeyEntry>>>> {
        let path = format!("{}?recurse&{}", prefix_path(prefix)?, mode.query());
        self.fetch(&path).await?.listing_or_default()
    }

    /// Returns the names of the keys with a prefix, each up to the next separator.
    pub async fn key_names(
        &self,
        prefix: &str,
        separator: &str,
        mode: Consistency,
    ) -> Result<Listing<Vec<String>>> {
        let separator = escape(separator);
        let path = format!("{}?keys&separator={separator}&{}", prefix_path(prefix)?, mode.query());
        self.fetch(&path).await?.listing_or_default()
    }

    /// Returns false if the key is not at the revision `cas`.
    pub async fn put_key(
        &self,
        key: &str,
        value: Vec<u8>,
        flags: Option<u64>,
        cas: Option<u64>,
    ) -> Result<bool> {
        let params = [("cas", cas), ("flags", flags)].into_iter();
        let params: Vec<_> =
            params.filter_map(|(name, n)| Some(format!("{name}={}", n?))).collect();
        let path = format!("{}?{}", key_path(key)?, params.join("&"));
        self.send(Method::PUT, &path, value).await?.json()
    }

    /// Returns false if the key is not at the revision `cas`.
    pub async fn delete_key(&self, key: &str, cas: Option<u64>) -> Result<bool> {
        let cas = cas.map(|revision| format!("?cas={revision}")).unwrap_or_default();
        self.send(Method::DELETE, &format!("{}{cas}", key_path(key)?), Vec::new()).await?.json()
    }

    pub async fn delete_prefix(&self, prefix: &str) -> Result<bool> {
        let path = format!("{}?recurse", prefix_path(prefix)?);
        self.send(Method::DELETE, &path, Vec::new()).await?.json()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_become_paths() {
        assert_eq!(key_path("a/b c").unwrap(), "/v1/kv/a/b%20c");
        assert_eq!(key_path("/a").unwrap(), "/v1/kv//a");
        assert!(matches!(key_path("a/../b"), Err(Error::KeyNotInUrl(_))));
        assert!(matches!(key_path(""), Err(Error::EmptyKey)));
    }
}
