//! Tracks the keys of a watch as last reported. If events are lost, a comparison with a new listing
//! shows what has changed.

use std::collections::BTreeMap;

use anyhow::Context as _;
use bytes::Bytes;

use remora_client::Client;
use remora_etcd_proto::{KeyValue, RangeRequest};

use crate::cli::Result;

/// Maximum number of keys in one range response.
const PAGE_SIZE: i64 = 1000;

/// The mod revision of each key.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct KeyRevisions(BTreeMap<Bytes, i64>);

/// The keys of a range at one revision, without their values.
pub(super) struct Listing {
    pub revision: i64,
    keys: BTreeMap<Bytes, i64>,
}

impl KeyRevisions {
    pub fn from(listing: Listing) -> KeyRevisions {
        KeyRevisions(listing.keys)
    }

    pub fn apply(&mut self, is_put: bool, entry: &KeyValue) {
        if is_put {
            self.0.insert(entry.key.clone(), entry.mod_revision);
        } else {
            self.0.remove(&entry.key);
        }
    }

    /// Returns the deletions (false) and puts (true) that turn these keys into those of `listing`,
    /// without values. A restored key may have an older revision than the key it replaces.
    pub fn changes(&self, listing: &Listing) -> Vec<(bool, KeyValue)> {
        let gone = self.0.keys().filter(|key| !listing.keys.contains_key(*key));
        let gone = gone.map(|key| (false, key, listing.revision));
        let put = listing.keys.iter().filter(|(key, at)| self.0.get(*key) != Some(at));
        let all = gone.chain(put.map(|(key, at)| (true, key, *at)));
        all.map(|(is_put, key, mod_revision)| {
            (is_put, KeyValue { key: key.clone(), mod_revision, ..Default::default() })
        })
        .collect()
    }
}

/// Lists a range at a revision, or at the latest revision for `None`.
pub(super) async fn list(
    api: &Client,
    range: &RangeRequest,
    revision: Option<i64>,
) -> Result<Listing> {
    let mut listing = Listing { revision: revision.unwrap_or(0), keys: BTreeMap::new() };
    if revision == Some(0) {
        // No keys exist before the first revision. etcd would read 0 as the latest revision.
        return Ok(listing);
    }
    let mut request = RangeRequest { keys_only: true, limit: PAGE_SIZE, ..range.clone() };
    loop {
        request.revision = listing.revision;
        let response = api.call(&request).await?;
        if listing.revision == 0 {
            listing.revision = response.header.context("the response has no revision")?.revision;
        }
        // The next page starts right after this page's last key.
        let next = response.kvs.last().map(|last| [&last.key, &b"\0"[..]].concat());
        listing.keys.extend(response.kvs.into_iter().map(|entry| (entry.key, entry.mod_revision)));
        let Some(next) = next.filter(|_| response.more) else { return Ok(listing) };
        request.key = next.into();
    }
}

/// Fetches a key's value at a revision.
pub(super) async fn value(api: &Client, key: Bytes, revision: i64) -> Result<Bytes> {
    let entry = api.call(&RangeRequest { key, revision, ..Default::default() }).await?.kvs.pop();
    Ok(entry.map(|entry| entry.value).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(rows: &[(&'static str, i64)]) -> BTreeMap<Bytes, i64> {
        rows.iter().map(|(key, at)| ((*key).into(), *at)).collect()
    }

    #[test]
    fn changes_are_derived_from_a_listing() {
        let known =
            KeyRevisions(keys(&[("gone", 3), ("same", 4), ("set back", 9), ("written", 5)]));
        let now = keys(&[("new", 12), ("same", 4), ("set back", 2), ("written", 11)]);
        let events = known.changes(&Listing { revision: 14, keys: now });
        let actual: Vec<(bool, &str, i64)> = events
            .iter()
            .map(|(is_put, it)| (*is_put, str::from_utf8(&it.key).unwrap(), it.mod_revision))
            .collect();
        let expected =
            [(false, "gone", 14), (true, "new", 12), (true, "set back", 2), (true, "written", 11)];
        assert_eq!(actual, expected);
    }
}
