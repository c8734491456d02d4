//! What a rendering has read, and a bounded list of the keys among that.

use std::collections::BTreeSet;

use bytes::Bytes;

use remora_admin_api::{KeyRead, ReadScope};
use remora_model::KeyRange;
use remora_state::{State, Topic};

#[derive(Clone, Default)]
pub(super) struct Reads {
    pub(super) topics: BTreeSet<Topic>,
    /// The keys whose values the rendering has read.
    pub(super) keys: Vec<KeyRange>,
}

fn keys_of(topic: &Topic) -> Option<(&Bytes, ReadScope, KeyRange)> {
    match topic {
        Topic::Key(key) => Some((key, ReadScope::Key, KeyRange::one(key.clone()))),
        Topic::Prefix(prefix) => Some((prefix, ReadScope::Prefix, KeyRange::prefix(prefix))),
        _ => None,
    }
}

impl Reads {
    pub(super) fn update(&mut self, topics: &BTreeSet<Topic>, state: &State) {
        let ranges = topics.iter().filter_map(keys_of).map(|(_, _, range)| range);
        // A template also watches spellings of a path that have no keys, and that no policy lists.
        self.keys = ranges.filter(|range| state.keys_in(range).next().is_some()).collect();
        if self.topics != *topics {
            self.topics.clone_from(topics);
        }
    }

    /// Returns the keys and prefixes, or their common prefix if there are more than `max`.
    pub(super) fn list(&self, max: usize) -> Vec<KeyRead> {
        let with_values: BTreeSet<&KeyRange> = self.keys.iter().collect();
        let reads = self.topics.iter().filter_map(keys_of).map(|(name, scope, range)| KeyRead {
            name: String::from_utf8_lossy(name).into_owned(),
            scope,
            has_values: with_values.contains(&range),
        });
        let reads: Vec<KeyRead> = reads.collect();
        if reads.len() <= max {
            return reads;
        }
        let prefix = reads.into_iter().map(|read| read.name).reduce(|a, b| common_prefix(&a, &b));
        let name = prefix.unwrap_or_default();
        vec![KeyRead { name, scope: ReadScope::PartOfPrefix, has_values: true }]
    }
}

fn common_prefix(a: &str, b: &str) -> String {
    a.chars().zip(b.chars()).take_while(|(a, b)| a == b).map(|(shared, _)| shared).collect()
}
