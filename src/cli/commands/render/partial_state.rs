//! A state that has only the rows that a template has read so far.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use remora_admin_api::{TemplateData, TemplateKey, TemplateService};
use remora_model::{Applied, ClusterTime, Folded, KeyRange, LeaseId, ServiceDef, Source};
use remora_render::Dependency;
use remora_state::{
    Change, Changes, CheckKey, Freshness, InstanceKey, InstanceRow, KeyGrant, KeyRow, LinkChange,
    LinkRow, State,
};

pub(super) struct PartialState {
    state: State,
    /// The keys that were read or denied. A template waits for all others.
    grants: BTreeMap<KeyRange, KeyGrant>,
    /// The placeholder instances of each service of each datacenter, which stand for its entry in the list of
    /// services. Empty once the service itself has been read.
    placeholders: BTreeMap<(Option<Arc<str>>, Folded), Vec<InstanceKey>>,
}

impl Default for PartialState {
    fn default() -> PartialState {
        // Like the keys of an edge with policies, these come without their leases and sessions.
        let state = State::default().with_key_grants(BTreeMap::new());
        PartialState { state, grants: BTreeMap::new(), placeholders: BTreeMap::new() }
    }
}

impl PartialState {
    /// The agent tells why a link is not readable, when it fails the reads of its catalog.
    pub(super) fn add_link(&mut self, name: Arc<str>, is_readable: bool) {
        let freshness = if is_readable { Freshness::Current } else { Freshness::Connecting };
        let max_stale = Duration::MAX;
        let row = LinkRow { position: 0, services: None, max_stale, freshness, error: None };
        apply(&mut self.state, vec![Change::Link(name, LinkChange::Row(Some(Arc::new(row))))]);
    }

    pub(super) fn snapshot(&self) -> State {
        self.state.clone().with_key_grants(self.grants.clone())
    }

    /// Records that the caller may not read these keys. The template's functions decide whether
    /// another spelling of their path is sufficient.
    pub(super) fn deny(&mut self, range: KeyRange) {
        self.grants.insert(range, KeyGrant::Denied);
    }

    /// Adds the response to a read.
    pub(super) fn insert(&mut self, read: &Dependency, data: TemplateData) {
        self.grants.extend(key_range(read).map(|range| (range, KeyGrant::Held)));
        let mut rows = Vec::new();
        let (datacenter, read) = read.split();
        if let Dependency::Service(name) = read {
            let service = (datacenter.cloned(), name.clone());
            let replaced = self.placeholders.insert(service, Vec::new()).unwrap_or_default();
            rows.extend(replaced.into_iter().map(|key| Change::Instance(key, None)));
        }
        for service in &data.services {
            rows.extend(self.add_placeholders(datacenter, service));
        }
        rows.extend(data.keys.into_iter().map(put_key));
        for row in data.nodes {
            rows.push(Change::Node(Folded::of(&row.def.name), Some(Arc::new(row))));
        }
        for row in data.instances {
            rows.push(Change::Instance(InstanceKey::new(&row.node, &row.def.id), Some(row)));
        }
        for row in data.checks {
            rows.push(Change::Check(CheckKey::new(&row.node, &row.def.id), Some(Arc::new(row))));
        }
        if let Some(name) = datacenter {
            rows = rows.into_iter().filter_map(|row| row.in_link(name)).collect();
        }
        apply(&mut self.state, rows);
    }

    /// Returns the rows from which the state derives a service's entry in the list of services, and
    /// by which `node` finds the services that it has to read.
    fn add_placeholders(
        &mut self,
        datacenter: Option<&Arc<str>>,
        service: &TemplateService,
    ) -> Vec<Change> {
        let name = (datacenter.cloned(), Folded::of(&service.name));
        if self.placeholders.contains_key(&name) {
            return Vec::new();
        }
        let put = |key: &InstanceKey, tags: &[Arc<str>]| {
            let def = ServiceDef { tags: tags.to_vec(), ..ServiceDef::new(&key.id, &service.name) };
            let node = key.node.clone();
            let row = InstanceRow {
                node,
                def: def.into(),
                source: Source::Catalog,
                create: 0,
                modified: 0,
            };
            Change::Instance(key.clone(), Some(Arc::new(row)))
        };
        // The caller may see a service without any of its nodes, so the tags are on no node.
        let entry = InstanceKey::new(&Folded::new(""), name.1.as_str());
        let mut rows = vec![put(&entry, &service.tags)];
        rows.extend(service.instances.iter().map(|key| put(key, &[])));
        self.placeholders.insert(name, service.instances.iter().cloned().chain([entry]).collect());
        rows
    }
}

/// Returns a state that has these keys and nothing else.
pub(super) fn state_of_keys(keys: impl Iterator<Item = TemplateKey>) -> State {
    let mut state = State::default();
    apply(&mut state, keys.map(put_key).collect());
    state
}

/// Returns the keys of a read, or `None` if it reads the catalog.
pub(super) fn key_range(read: &Dependency) -> Option<KeyRange> {
    match read {
        Dependency::Key(key) => Some(KeyRange::one(Bytes::from(key.clone()))),
        Dependency::Prefix(prefix) => Some(KeyRange::prefix(&Bytes::from(prefix.clone()))),
        _ => None,
    }
}

fn apply(state: &mut State, rows: Vec<Change>) {
    let modified = rows.iter().filter_map(|row| match row {
        Change::Key(_, Some(row)) => Some(row.modified),
        _ => None,
    });
    let changes = Changes {
        applied: Applied::default(),
        stamp: ClusterTime::default(),
        index: state.index() + 1,
        revision: modified.fold(state.revision() + 1, Ord::max),
        rows,
    };
    state.apply_changes(&changes);
}

fn put_key(key: TemplateKey) -> Change {
    let TemplateKey { key, value, flags, create, modified, lock } = key;
    let row = KeyRow { value, create, modified, version: 1, lease: LeaseId::NONE, flags, lock };
    Change::Key(key, Some(Arc::new(row)))
}
