//! Lists the keys that a file depends on, within a bound.

use std::collections::BTreeSet;

use remora_admin_api::{KeyRead, ReadScope};
use remora_model::KeyRange;
use remora_state::Topic;

/// Returns the keys among the topics, or their common prefix if there are more than `max`.
/// `with_values` are the ranges that had keys.
pub(super) fn list(topics: &BTreeSet<Topic>, with_values: &[KeyRange], max: usize) -> Vec<KeyRead> {
    let with_values: BTreeSet<&KeyRange> = with_values.iter().collect();
    let reads = topics.iter().filter_map(|topic| {
        let (name, scope, range) = match topic {
            Topic::Key(key) => (key, ReadScope::Key, KeyRange::one(key.clone())),
            Topic::Prefix(prefix) => (prefix, ReadScope::Prefix, KeyRange::prefix(prefix)),
            _ => return None,
        };
        let name = String::from_utf8_lossy(name).into_owned();
        Some(KeyRead { name, scope, has_values: with_values.contains(&range) })
    });
    let reads: Vec<KeyRead> = reads.collect();
    if reads.len() <= max {
        return reads;
    }
    let prefix = reads.into_iter().map(|read| read.name).reduce(|a, b| common_prefix(&a, &b));
    let name = prefix.unwrap_or_default();
    vec![KeyRead { name, scope: ReadScope::PartOfPrefix, has_values: true }]
}

fn common_prefix(a: &str, b: &str) -> String {
    a.chars().zip(b.chars()).take_while(|(a, b)| a == b).map(|(shared, _)| shared).collect()
}
