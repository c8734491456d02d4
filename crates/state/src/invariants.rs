//! What `apply` relies on in the state that it is given. Debug builds assert it after each entry,
//! so that a test or the simulation fails at the entry that breaks it.

use crate::State;
use crate::change::{Change, Changes};

impl State {
    /// Asserts that an entry may follow this state.
    pub(crate) fn assert_precedes(&self, changes: &Changes) {
        assert!(changes.index >= self.index, "the index falls from {}", self.index);
        assert!(changes.revision >= self.revision, "the revision falls from {}", self.revision);
    }

    /// Asserts that the rows which an entry has changed agree with the tables and indexes that they
    /// refer to. It costs as much as the entry, whatever the size of the state.
    pub(crate) fn assert_consistent_after(&self, changes: &Changes) {
        // The keys of an agent with policies do not come with the entries.
        if !self.holds_all_keys() {
            return;
        }
        for change in &changes.rows {
            match change {
                Change::Key(key, _) => self.assert_key_is_consistent(key),
                Change::Lease(id, None) if self.lease(*id).is_none() => {
                    assert_eq!(self.lease_keys(*id).next(), None, "a key outlives lease {id:?}");
                }
                Change::Session(id, None) if self.session(*id).is_none() => {
                    assert_eq!(self.session_keys(*id).next(), None, "a lock outlives session {id}");
                }
                _ => {}
            }
        }
    }

    fn assert_key_is_consistent(&self, key: &[u8]) {
        let Some(row) = self.key(key) else { return };
        assert!(row.create <= row.modified && row.modified <= self.revision, "{row:?}");
        if !row.lease.is_none() {
            assert!(self.lease(row.lease).is_some(), "a key has an unknown lease: {row:?}");
            let is_indexed = self.lease_keys.get(&row.lease).is_some_and(|keys| keys.contains(key));
            assert!(is_indexed, "a lease lacks its key: {row:?}");
        }
        if let Some(holder) = row.holder() {
            assert!(self.session(holder).is_some(), "a lock has an unknown session: {row:?}");
        }
    }
}
