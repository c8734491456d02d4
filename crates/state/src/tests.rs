//! Tests of the state: against a simple model, and for consistency of snapshots and replicas.

mod accounts;
mod acl;
mod address_index;
mod against_model;
mod capacity;
mod close;
mod commands;
mod compaction;
mod held_keys;
mod housekeeping;
mod import;
mod indexes;
mod invariants;
mod key_diff;
mod links;
mod logs;
mod majority_quota;
mod members;
mod model;
mod names;
mod node_ids;
mod queries;
mod quota;
mod range_cost;
mod recent_changes;
mod replacement;
mod replication;
mod restore;
mod restored_locks;
mod rotation;
mod scan_budget;
mod server_tokens;
mod service_policies;
mod sessions;
mod slots;
mod snapshots;
mod spent_tokens;
mod staging;
mod summaries;
mod table;
mod tokens;
mod txn_consul;
mod txn_etcd;
mod undo_log;
mod views;

use std::sync::Arc;

use remora_model::{Applied, ClusterTime, Digest, Feature, LeaseId, NodeName, Role, TokenId};

use super::{
    Admission, Changes, ClusterBootstrap, Command, Key, KeyRow, LEVEL, Outcome, Proposal, Put,
    Settings, SnapshotScope, State, TokenDef, Trust,
};
use model::Write;
use table::Version;

/// A state with all changes that were applied to it.
struct TestStore {
    state: State,
    entries: Vec<Changes>,
}

impl TestStore {
    /// Returns a new cluster of this release.
    fn founded() -> TestStore {
        TestStore::founded_at(LEVEL)
    }

    /// Returns a new cluster as the release of this feature level creates it.
    fn founded_at(level: u32) -> TestStore {
        let mut store = TestStore { state: State::new(SnapshotScope::Server), entries: Vec::new() };
        let mut settings = Settings::default();
        if level < Feature::MajorityQuota.level() {
            settings.quota = remora_model::limits::QUOTA;
        }
        let founder = Admission { level, ..founder() };
        let founding = ClusterBootstrap {
            cluster: 1,
            lineage: 1,
            settings,
            founder,
            trust: trust(),
            acl: None,
        };
        store.apply(ClusterTime(0), Command::Bootstrap(founding));
        store
    }

    /// Applies a command as the next entry of term 1.
    fn apply(&mut self, stamp: ClusterTime, command: Command) -> Outcome {
        let (outcome, changes) = self.decide(stamp, command);
        self.state.apply_changes(&changes);
        self.entries.push(changes);
        outcome
    }

    fn decide(&self, stamp: ClusterTime, command: Command) -> (Outcome, Changes) {
        let at = Applied { term: 1, index: self.state.applied().index + 1 };
        self.state.apply(at, &Proposal { stamp, command })
    }
}

/// Returns the trust settings of a cluster that requires join tokens and starts with two of them.
fn trust() -> Trust {
    let token = |id, role| TokenDef { id: TokenId(id), role, public: vec![id as u8; 65].into() };
    let offline = vec![token(1, Role::Server), token(2, Role::Edge)];
    Trust { root: Some(Digest([7; 32])), offline }
}

fn founder() -> Admission {
    Admission {
        name: NodeName::new("n1").unwrap(),
        nonce: 1,
        role: Role::Server,
        peer_addr: ([127, 0, 0, 1], 8300).into(),
        client_urls: Vec::new(),
        version: "1".to_owned(),
        level: LEVEL,
        token: None,
    }
}

fn put(key: &str, value: &str) -> Put {
    Put {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        lease: LeaseId::NONE,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    }
}

/// Returns a state that has these keys, with empty values.
pub fn state_with_keys<K: Into<Key>>(keys: impl IntoIterator<Item = K>) -> State {
    let mut store = TestStore::founded();
    for key in keys {
        store.apply(ClusterTime(0), Command::Put(Put { key: key.into(), ..put("", "") }));
    }
    store.state
}

fn key_row(version: Version<Write>) -> KeyRow {
    KeyRow {
        value: version.value.value,
        create: version.create as i64,
        modified: version.modified as i64,
        version: version.version,
        lease: version.value.lease,
        flags: version.value.flags,
        lock: version.value.lock.map(Arc::new),
    }
}
