//! Tracks the keys of a watch as last reported. If events are lost, a comparison with a new listing
//! shows what has changed.

use std::collections::BTreeMap;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use serde::Deserialize;
use serde_json::Value;

use super::{Event, Header, Row, number};
use crate::cli::Result;
use crate::cli::api::Api;

/// Maximum number of keys in one range response.
const PAGE_SIZE: usize = 1000;

/// The mod revision of each key. Keys are in base64.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct KeyRevisions(BTreeMap<String, i64>);

/// The keys of a range at one revision, without their values.
pub(super) struct Listing {
    pub revision: i64,
    keys: BTreeMap<String, i64>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct RangeResponse {
    header: Header,
    kvs: Vec<Row>,
    more: bool,
}

impl KeyRevisions {
    pub fn from(listing: Listing) -> KeyRevisions {
        KeyRevisions(listing.keys)
    }

    pub fn apply(&mut self, event: &Event) -> Result {
        match event.is_put() {
            true => self.0.insert(event.kv.key.clone(), number(&event.kv.mod_revision)?),
            false => self.0.remove(&event.kv.key),
        };
        Ok(())
    }

    /// Returns the events that turn these keys into those of `listing`, without the values of puts.
    /// A restored key may have an older revision than the key it replaces.
    pub fn changes(&self, listing: &Listing) -> Vec<Event> {
        let event = |kind: &str, key: &String, revision: i64| Event {
            kind: kind.to_owned(),
            kv: Row { key: key.clone(), value: String::new(), mod_revision: revision.to_string() },
        };
        let gone = self.0.keys().filter(|key| !listing.keys.contains_key(*key));
        let gone = gone.map(|key| event("DELETE", key, listing.revision));
        let put = listing.keys.iter().filter(|(key, at)| self.0.get(*key) != Some(at));
        gone.chain(put.map(|(key, at)| event("PUT", key, *at))).collect()
    }
}

/// Lists a range at a revision, or at the latest revision for `None`.
pub(super) async fn list(api: &Api, range: &Value, revision: Option<i64>) -> Result<Listing> {
    let mut listing = Listing { revision: revision.unwrap_or(0), keys: BTreeMap::new() };
    if revision == Some(0) {
        // No keys exist before the first revision. etcd would read 0 as the latest revision.
        return Ok(listing);
    }
    let mut request = range.clone();
    request["keys_only"] = true.into();
    request["limit"] = PAGE_SIZE.into();
    loop {
        request["revision"] = listing.revision.into();
        let response = read(api, &request).await?;
        if listing.revision == 0 {
            listing.revision = number(&response.header.revision)?;
        }
        // The next page starts right after this page's last key.
        let last = response.kvs.last().map(|row| STANDARD.decode(&row.key));
        for row in response.kvs {
            listing.keys.insert(row.key, number(&row.mod_revision)?);
        }
        let Some(last) = last.filter(|_| response.more) else { return Ok(listing) };
        let last = last.context("a key that is not base64")?;
        request["key"] = STANDARD.encode([&last, &b"\0"[..]].concat()).into();
    }
}

/// Fetches a key's value at a revision, in base64.
pub(super) async fn value(api: &Api, key: &str, revision: i64) -> Result<String> {
    let request = serde_json::json!({"key": key, "revision": revision});
    let row = read(api, &request).await?.kvs.pop();
    Ok(row.map(|row| row.value).unwrap_or_default())
}

async fn read(api: &Api, request: &Value) -> Result<RangeResponse> {
    let reply = api.send(Method::POST, "/v3/kv/range", request.to_string().into_bytes()).await?;
    reply.success()?.json()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(rows: &[(&str, i64)]) -> BTreeMap<String, i64> {
        rows.iter().map(|(key, at)| ((*key).to_owned(), *at)).collect()
    }

    #[test]
    fn changes_are_derived_from_a_listing() {
        let known =
            KeyRevisions(keys(&[("gone", 3), ("same", 4), ("set back", 9), ("written", 5)]));
        let now = keys(&[("new", 12), ("same", 4), ("set back", 2), ("written", 11)]);
        let events = known.changes(&Listing { revision: 14, keys: now });
        let actual: Vec<(&str, &str, &str)> = events
            .iter()
            .map(|event| (&*event.kind, &*event.kv.key, &*event.kv.mod_revision))
            .collect();
        let expected = [
            ("DELETE", "gone", "14"),
            ("PUT", "new", "12"),
            ("PUT", "set back", "2"),
            ("PUT", "written", "11"),
        ];
        assert_eq!(actual, expected);
    }
}
