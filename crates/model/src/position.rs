//! How many of the cluster's writes a state, or something that was made from it, includes.

use serde::{Deserialize, Serialize};

use super::{Index, Revision};

/// A point in the cluster's history. It has two numbers, because an edge with a view receives its
/// keys separately from the other changes. Unlike a log index, both grow across restores.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// Of everything but the keys.
    pub index: Index,
    /// Of the keys.
    pub revision: Revision,
}

impl Position {
    /// Returns whether every write up to `other` is included in this position.
    pub fn includes(self, other: Position) -> bool {
        self.index >= other.index && self.revision >= other.revision
    }

    /// Returns the highest position that both include.
    pub fn common(self, other: Position) -> Position {
        Position { index: self.index.min(other.index), revision: self.revision.min(other.revision) }
    }

    /// Returns the position of something that reads no keys, so that no write of a key is missing.
    pub fn without_keys(self) -> Position {
        Position { revision: Revision::MAX, ..self }
    }
}
