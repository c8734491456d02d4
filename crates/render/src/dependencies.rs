//! The dependencies of a template: the keys, services and nodes that it has read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;

use remora_model::{Folded, KeyListing, KeyPath, KeySource, limits};
use remora_state::{KeyRow, NotHeld, State};

use super::host::Host;

/// The datacenter of this cluster, as Consul's API names it.
pub const OWN_DATACENTER: &str = "REMORA_DATACENTER";

/// Something that a template has read, whether it exists or not.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dependency {
    Key(String),
    /// All keys with this prefix; empty: all keys.
    Prefix(String),
    /// A service's instances, their nodes and checks.
    Service(Folded),
    /// The names and tags of all services.
    Services,
    /// The nodes, without what runs on them.
    Nodes,
}

/// State shared by the functions of one rendering: the data they may read, and their recorded
/// reads.
pub(super) struct Session {
    pub(super) state: Arc<State>,
    pub(super) environment: Arc<BTreeMap<String, String>>,
    pub(super) host: Arc<dyn Host>,
    recorded: Mutex<RecordedReads>,
}

/// The reads and the missing keys of one rendering.
#[derive(Default)]
pub(super) struct RecordedReads {
    pub(super) reads: BTreeSet<Dependency>,
    /// Keys that the template requires and that don't exist.
    pub(super) missing: BTreeSet<String>,
}

/// Why a template may not read something.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadRejected {
    /// The template reads more than `limits::TEMPLATE_READS` different things.
    #[error(
        "a template may read at most {max} different keys, prefixes and services",
        max = limits::TEMPLATE_READS
    )]
    TooMany,
    /// This agent does not hold the keys, the service or the node.
    #[error("{0}")]
    NotHeld(NotHeld),
}

impl ReadRejected {
    /// Returns whether the policies of this agent forbid the read.
    pub(super) fn is_denied(&self) -> bool {
        matches!(self, ReadRejected::NotHeld(NotHeld::Denied(_)))
    }
}

impl Session {
    pub(super) fn new(
        state: &Arc<State>,
        environment: &Arc<BTreeMap<String, String>>,
        host: &Arc<dyn Host>,
    ) -> Arc<Session> {
        Arc::new(Session {
            state: state.clone(),
            environment: environment.clone(),
            host: host.clone(),
            recorded: Mutex::default(),
        })
    }

    /// Records a read of the catalog before it happens. Keys are read with [`Session::keys`].
    pub(super) fn read(&self, read: Dependency) -> Result<(), ReadRejected> {
        let held = match &read {
            Dependency::Service(name) => self.state.require_service(name.as_str()),
            // Lists are filtered by the policies, as Consul filters them by the token.
            _ => Ok(()),
        };
        self.record(read)?;
        match held {
            Ok(()) | Err(NotHeld::Pending(_)) => Ok(()),
            Err(why) => Err(ReadRejected::NotHeld(why)),
        }
    }

    /// Returns the keys of a path, and records each spelling that can change them. An agent with
    /// policies replicates keys only once something subscribes to them, so the template waits until
    /// they have arrived.
    pub(super) fn keys(&self, path: &KeyPath) -> Result<KeyListing<Arc<KeyRow>>, ReadRejected> {
        let path = path.clone().until_found(|key| self.state.key(key).is_some());
        let holds = |source: &KeySource| {
            let read = if source.is_prefix() { Dependency::Prefix } else { Dependency::Key };
            self.record(read(source.text.clone()))?;
            self.state.holds_range(&source.range).map_err(ReadRejected::NotHeld)
        };
        match path.readable(holds, ReadRejected::is_denied) {
            Ok(readable) => Ok(readable.list(|range| self.state.keys_in(range))),
            Err(ReadRejected::NotHeld(NotHeld::Pending(_))) => {
                self.miss(path.name());
                Ok(KeyListing::default())
            }
            Err(rejected) => Err(rejected),
        }
    }

    fn record(&self, read: Dependency) -> Result<(), ReadRejected> {
        let mut recorded = self.recorded.lock();
        if recorded.reads.len() >= limits::TEMPLATE_READS && !recorded.reads.contains(&read) {
            return Err(ReadRejected::TooMany);
        }
        recorded.reads.insert(read);
        Ok(())
    }

    /// Records the read of one node.
    pub(super) fn read_node(&self, name: &str) -> Result<(), ReadRejected> {
        self.read(Dependency::Nodes)?;
        self.state.require_node(name).map_err(ReadRejected::NotHeld)
    }

    pub(super) fn miss(&self, key: &str) {
        self.recorded.lock().missing.insert(key.to_owned());
    }

    pub(super) fn take(&self) -> RecordedReads {
        std::mem::take(&mut *self.recorded.lock())
    }

    /// Returns the name of the datacenter. One cluster is one datacenter.
    pub(super) fn datacenter(&self) -> String {
        self.environment.get(OWN_DATACENTER).cloned().unwrap_or_else(|| "dc1".to_owned())
    }
}
