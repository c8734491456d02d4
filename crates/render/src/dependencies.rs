//! The dependencies of a template: the keys, services and nodes that it has read.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use remora_model::{Folded, KeyRange, limits};
use remora_state::{NotHeld, State};

use super::host::Host;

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
#[derive(Debug)]
pub(super) enum ReadRejected {
    /// The template reads more than `limits::TEMPLATE_READS` different things.
    TooMany,
    /// This agent does not hold the keys, the service or the node.
    NotHeld(NotHeld),
}

impl fmt::Display for ReadRejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let most = limits::TEMPLATE_READS;
        match self {
            ReadRejected::TooMany => write!(
                f,
                "a template may read at most {most} different keys, prefixes and services"
            ),
            ReadRejected::NotHeld(why) => why.fmt(f),
        }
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

    fn recorded(&self) -> MutexGuard<'_, RecordedReads> {
        self.recorded.lock()
    }

    /// Records a read before it happens. An agent with policies replicates keys only once something
    /// subscribes to them, so the template waits until they have arrived.
    pub(super) fn read(&self, read: Dependency) -> Result<(), ReadRejected> {
        let held = match &read {
            Dependency::Key(key) => self.holds(key, KeyRange::one),
            Dependency::Prefix(prefix) => self.holds(prefix, |prefix| KeyRange::prefix(&prefix)),
            Dependency::Service(name) => self.state.require_service(name.as_str()),
            // Lists are filtered by the policies, as Consul filters them by the token.
            Dependency::Services | Dependency::Nodes => Ok(()),
        };
        let mut recorded = self.recorded();
        if recorded.reads.len() >= limits::TEMPLATE_READS && !recorded.reads.contains(&read) {
            return Err(ReadRejected::TooMany);
        }
        if let (Err(NotHeld::Pending(_)), Dependency::Key(name) | Dependency::Prefix(name)) =
            (&held, &read)
        {
            recorded.missing.insert(name.clone());
        }
        recorded.reads.insert(read);
        match held {
            Ok(()) | Err(NotHeld::Pending(_)) => Ok(()),
            Err(why) => Err(ReadRejected::NotHeld(why)),
        }
    }

    /// Records the read of one node.
    pub(super) fn read_node(&self, name: &str) -> Result<(), ReadRejected> {
        self.read(Dependency::Nodes)?;
        self.state.require_node(name).map_err(ReadRejected::NotHeld)
    }

    fn holds(&self, name: &str, range: impl Fn(Bytes) -> KeyRange) -> Result<(), NotHeld> {
        if self.state.holds_all_keys() {
            return Ok(());
        }
        self.state.holds_range(&range(Bytes::copy_from_slice(name.as_bytes())))
    }

    pub(super) fn miss(&self, key: &str) {
        self.recorded().missing.insert(key.to_owned());
    }

    pub(super) fn take(&self) -> RecordedReads {
        std::mem::take(&mut *self.recorded())
    }
}
