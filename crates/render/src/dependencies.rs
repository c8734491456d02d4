//! The dependencies of a template: the keys, services and nodes that it has read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;

use remora_model::{Folded, KeyListing, KeyPath, KeySource, Namespace, limits};
use remora_state::{Extent, KeyRow, NoPath, NotHeld, State};

use super::host::Host;

/// The datacenter of this cluster, as Consul's API names it.
pub const OWN_DATACENTER: &str = "REMORA_DATACENTER";
/// The namespace of the services that a template does not qualify.
pub const OWN_NAMESPACE: &str = "REMORA_NAMESPACE";

/// The name of a service, and the tags of its instances.
type TaggedService = (Arc<str>, Vec<Arc<str>>);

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
    /// The names of the linked datacenters.
    Datacenters,
    /// A read of the catalog in a linked datacenter.
    Linked(Arc<str>, Box<Dependency>),
}

impl Dependency {
    /// Returns the linked datacenter, if there is one, and what is read there.
    pub fn split(&self) -> (Option<&Arc<str>>, &Dependency) {
        match self {
            Dependency::Linked(datacenter, read) => (Some(datacenter), read),
            read => (None, read),
        }
    }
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
    /// The keys whose denial has ended the rendering.
    pub(super) denied: Option<DeniedKeys>,
}

/// Keys that the policies of this agent do not let it read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeniedKeys {
    /// The key or prefix, as the template has specified it.
    pub name: String,
    /// For a sentence, such as `the key "a"`.
    pub description: String,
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
    #[error(transparent)]
    NoPath(#[from] NoPath),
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
        let mut environment = environment.clone();
        if environment.get(OWN_DATACENTER).is_none_or(String::is_empty) {
            let name = state.datacenter().unwrap_or(remora_state::DEFAULT_DATACENTER);
            Arc::make_mut(&mut environment).insert(OWN_DATACENTER.to_owned(), name.to_owned());
        }
        Arc::new(Session {
            state: state.clone(),
            environment,
            host: host.clone(),
            recorded: Mutex::default(),
        })
    }

    /// Records a read of a datacenter's catalog, and returns the state that has it. `None` is the own
    /// datacenter. Keys are read with [`Session::keys`].
    pub(super) fn read(
        &self,
        datacenter: Option<&str>,
        read: Dependency,
    ) -> Result<Arc<State>, ReadRejected> {
        let state = self.catalog(datacenter, &read)?;
        let held = match read {
            Dependency::Service(name) => state.require_service(name.as_str()),
            // An agent that has no memory for the catalog does not know what a list contains.
            _ if state.extent() == Extent::OwnNode => state.require_catalog(),
            // Lists are filtered by the policies, as Consul filters them by the token. To keep the
            // file after a rule is withdrawn would also freeze the addresses of all other services.
            _ => Ok(()),
        };
        held.map_err(ReadRejected::NotHeld)?;
        Ok(state)
    }

    /// Like [`Session::read`], but does not check that this agent holds what is read.
    fn catalog(
        &self,
        datacenter: Option<&str>,
        read: &Dependency,
    ) -> Result<Arc<State>, ReadRejected> {
        match datacenter.filter(|name| *name != self.datacenter()) {
            Some(name) => {
                self.record(Dependency::Linked(name.into(), Box::new(read.clone())))?;
                Ok(Arc::new(self.state.in_datacenter(name)?))
            }
            None => {
                self.record(read.clone())?;
                Ok(self.state.clone())
            }
        }
    }

    /// Returns the services of a datacenter with their tags, sorted. Each has the name by which the
    /// template can read its instances.
    pub(super) fn services(
        &self,
        datacenter: Option<&str>,
    ) -> Result<Vec<TaggedService>, ReadRejected> {
        let mut services = self.read(datacenter, Dependency::Services)?.services();
        let namespace = self.namespace();
        if namespace.name().is_some() {
            for (name, _) in &mut services {
                *name = namespace.localize(name);
            }
            services.sort_by_cached_key(|(name, _)| Folded::of(name));
        }
        Ok(services)
    }

    /// Returns the names of the own and the linked datacenters, sorted.
    pub(super) fn datacenters(&self, only_readable: bool) -> Result<Vec<String>, ReadRejected> {
        self.record(Dependency::Datacenters)?;
        let links = self.state.links().into_iter().map(|(name, _)| name.to_string());
        let links = links.filter(|name| !only_readable || self.state.in_datacenter(name).is_ok());
        Ok(BTreeSet::from_iter(links.chain([self.datacenter()])).into_iter().collect())
    }

    /// Like [`Session::try_keys`], for a caller that fails the rendering if the read is denied.
    pub(super) fn keys(&self, path: &KeyPath) -> Result<KeyListing<Arc<KeyRow>>, ReadRejected> {
        let listing = self.try_keys(path);
        if let Err(ReadRejected::NotHeld(NotHeld::Denied(keys))) = &listing {
            let denied = DeniedKeys { name: path.name().to_owned(), description: keys.clone() };
            self.recorded.lock().denied = Some(denied);
        }
        listing
    }

    /// Returns the keys of a path, and records each spelling that can change them. An agent with
    /// policies replicates keys only once something subscribes to them, so the template waits until
    /// they have arrived.
    pub(super) fn try_keys(&self, path: &KeyPath) -> Result<KeyListing<Arc<KeyRow>>, ReadRejected> {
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

    /// Like [`Session::read`], for one node.
    pub(super) fn read_node(
        &self,
        datacenter: Option<&str>,
        name: &str,
    ) -> Result<Arc<State>, ReadRejected> {
        let state = self.catalog(datacenter, &Dependency::Nodes)?;
        state.require_node(name).map_err(ReadRejected::NotHeld)?;
        Ok(state)
    }

    /// Runs a program, and returns its output. While the rendering waits for a key, it is not run: its
    /// arguments may be defaults for keys that have not arrived, and the text is discarded anyway.
    pub(super) fn run_plugin(&self, argv: &[String]) -> Result<Vec<u8>, String> {
        if !self.recorded.lock().missing.is_empty() {
            return Ok(Vec::new());
        }
        self.host.run(argv)
    }

    pub(super) fn miss(&self, key: &str) {
        self.recorded.lock().missing.insert(key.to_owned());
    }

    pub(super) fn take(&self) -> RecordedReads {
        std::mem::take(&mut *self.recorded.lock())
    }

    /// Returns the namespace in which the template's service names are resolved.
    pub(super) fn namespace(&self) -> Namespace {
        Namespace::new(self.environment.get(OWN_NAMESPACE).map_or("", |name| name.trim()))
    }

    /// Returns the name of the own datacenter.
    pub(super) fn datacenter(&self) -> String {
        self.environment.get(OWN_DATACENTER).cloned().unwrap_or_default()
    }
}
