//! The regular expressions that one rendering has compiled, so that a loop pays for each only once.

use std::collections::BTreeMap;

use remora_go::regexp::GoRegex;
use remora_model::limits;

/// Compiled patterns by their text. It is emptied when they exceed `limits::PATTERN_BUDGET`.
#[derive(Default)]
pub(super) struct RegexCache {
    regexes: BTreeMap<String, GoRegex>,
    bytes: usize,
}

impl RegexCache {
    /// Returns a clone, which shares the program and frees the memory for matching when dropped.
    pub(super) fn get(&self, pattern: &str) -> Option<GoRegex> {
        self.regexes.get(pattern).cloned()
    }

    pub(super) fn insert(&mut self, pattern: &str, regex: GoRegex) {
        let bytes = pattern.len() + regex.size();
        if self.bytes + bytes > limits::PATTERN_BUDGET {
            *self = RegexCache::default();
        }
        self.bytes += bytes;
        self.regexes.insert(pattern.to_owned(), regex);
    }
}
