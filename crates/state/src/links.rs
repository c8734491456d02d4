//! The catalogs of other datacenters, which the leader replicates over links.
//!
//! The leader commits what it reads over a link to the log, and the state keeps a separate catalog
//! for each link. So remote rows cannot displace local ones with the same name, and they reach
//! edges like any other change.
//!
//! [`State::in_datacenter`] returns the state with such a catalog in place of its own. Every query
//! of the local catalog works on the result, so frontends need no second implementation of lookups.
//!
//! The leader also commits for how long a link has been failing ([`Freshness`]). All agents thus
//! agree on when a catalog expires, without reading a clock. For example, with a `max_stale` of one
//! hour, lookups return the last catalog until an entry raises that age to one hour, and then fail
//! with [`NoPath::Expired`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use remora_model::{Folded, Index};

use crate::State;
use crate::catalog::recent_changes::RecentChanges;
use crate::catalog::{Catalog, TableIndexes};
use crate::held_keys::NotHeld;
use crate::rows::{CheckKey, CheckRow, InstanceKey, InstanceRow, NodeRow};
use crate::topic::{Topic, Touch};

/// The folded names of the services that a link replicates.
pub type LinkedServices = Arc<BTreeSet<Folded>>;

/// The services that a link's token may no longer read, each with the age of its last instances.
pub type DeniedServices = Arc<BTreeMap<Folded, Duration>>;

/// A link as every agent knows it. Addresses and credentials stay in the servers' config.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkRow {
    /// The position in the leader's config, which counts as the distance.
    pub position: u32,
    /// `None` replicates all services that the link's token may read.
    pub services: Option<LinkedServices>,
    pub max_stale: Duration,
    pub freshness: Freshness,
    pub error: Option<LinkError>,
}

/// How current the catalog of a link is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Freshness {
    /// No complete catalog has arrived yet.
    Connecting,
    Current,
    /// The link has been failing for at least this long. The leader updates the age, so that no
    /// reader needs a clock.
    Stale(Duration),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkError {
    pub kind: LinkErrorKind,
    pub text: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkErrorKind {
    Unreachable,
    /// The response has an error status. Below `Feature::DeniedServices`, it also stands for `Denied`.
    Rejected,
    /// The response is malformed, contradictory or too large.
    Invalid,
    /// The catalog is current, but lacks something that the operator expects.
    Incomplete,
    /// The leader's config lacks the link.
    Unconfigured,
    /// The link's token may not read some services. This outlasts the errors of an outage.
    Denied(DeniedServices),
}

/// Why the catalog of another datacenter cannot be read. The texts begin like Consul's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoPath {
    #[error("No path to datacenter {0:?}: the cluster has no link to it")]
    Unknown(String),
    #[error("No path to datacenter {0:?}: its catalog has not arrived yet")]
    Connecting(String),
    #[error("No path to datacenter {0:?}: it has been out of contact for longer than max_stale")]
    Expired(String),
}

/// Why a service of another datacenter cannot be looked up.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Unavailable {
    #[error(transparent)]
    NoPath(#[from] NoPath),
    #[error("{0}: {1}")]
    NotHeld(String, NotHeld),
}

/// A change of one link. Snapshots have the same rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkChange {
    Row(Option<Arc<LinkRow>>),
    Node(Folded, Option<Arc<NodeRow>>),
    Instance(InstanceKey, Option<Arc<InstanceRow>>),
    Check(CheckKey, Option<Arc<CheckRow>>),
    /// The indexes are only in snapshots and in the changes of views, where they cannot be derived.
    NodeIndexes(Folded, [Index; 2]),
    ServiceIndexes(Folded, [Index; 3]),
    TableIndexes([Index; 5]),
}

#[derive(Clone)]
pub(crate) struct Link {
    pub row: Arc<LinkRow>,
    pub catalog: Catalog,
}

pub(crate) type Links = OrdMap<Arc<str>, Link>;

impl LinkRow {
    /// Returns for how long the link has been failing, or `None` if its catalog is not stale.
    pub fn age(&self) -> Option<Duration> {
        match self.freshness {
            Freshness::Stale(age) => Some(age),
            Freshness::Connecting | Freshness::Current => None,
        }
    }

    /// Like [`Self::age`], for a lookup. One service can be stale while the link works.
    pub fn age_of(&self, service: Option<&str>) -> Option<Duration> {
        let denied = self.denied_services().zip(service);
        match denied.and_then(|(ages, name)| ages.get(&Folded::new(name))) {
            Some(age) => Some(*age + self.age().unwrap_or_default()),
            None => self.age(),
        }
    }

    pub fn denied_services(&self) -> Option<&DeniedServices> {
        match &self.error.as_ref()?.kind {
            LinkErrorKind::Denied(services) => Some(services),
            _ => None,
        }
    }

    pub fn is_expired(&self) -> bool {
        self.age().is_some_and(|age| age >= self.max_stale)
    }

    pub fn state(&self) -> &'static str {
        match self.freshness {
            Freshness::Connecting => "connecting",
            Freshness::Current => "current",
            Freshness::Stale(_) if self.is_expired() => "expired",
            Freshness::Stale(_) => "stale",
        }
    }
}

impl LinkErrorKind {
    pub fn as_str(&self) -> &'static str {
        match self {
            LinkErrorKind::Unreachable => "unreachable",
            LinkErrorKind::Rejected | LinkErrorKind::Denied(_) => "rejected",
            LinkErrorKind::Invalid => "invalid",
            LinkErrorKind::Incomplete => "incomplete",
            LinkErrorKind::Unconfigured => "unconfigured",
        }
    }
}

impl Link {
    fn new(row: Arc<LinkRow>, index: Index) -> Link {
        let mut catalog = Catalog::default();
        catalog.advance_indexes(index);
        Link { row, catalog }
    }

    /// Returns a state with this catalog and nothing else.
    pub(crate) fn to_state(&self) -> State {
        State { catalog: self.catalog.clone(), ..State::default() }
    }

    fn apply(&mut self, change: &LinkChange, touch: &mut Touch) {
        let catalog = &mut self.catalog;
        match change {
            LinkChange::Row(_) => {}
            LinkChange::Node(name, row) => catalog.apply_node(name, row.as_ref(), touch),
            LinkChange::Instance(key, row) => catalog.apply_instance(key, row.as_ref(), touch),
            LinkChange::Check(key, row) => catalog.apply_check(key, row.as_ref(), touch),
            LinkChange::NodeIndexes(name, indexes) => catalog.load_node_indexes(name, *indexes),
            LinkChange::ServiceIndexes(name, indexes) => {
                catalog.load_service_indexes(name, *indexes);
            }
            LinkChange::TableIndexes(indexes) => catalog.indexes = TableIndexes::from(*indexes),
        }
    }
}

impl State {
    /// Returns the links, nearest first.
    pub fn links(&self) -> Vec<(&Arc<str>, &Arc<LinkRow>)> {
        let mut links: Vec<_> = self.links.iter().map(|(name, link)| (name, &link.row)).collect();
        links.sort_by_key(|(_, row)| row.position);
        links
    }

    pub fn link(&self, name: &str) -> Option<&Arc<LinkRow>> {
        self.links.get(name).map(|link| &link.row)
    }

    /// Returns the datacenter of the catalog, if this state comes from [`State::in_datacenter`].
    pub fn linked_datacenter(&self) -> Option<&str> {
        self.linked_datacenter.as_deref()
    }

    /// Returns this state with the catalog of a linked datacenter in place of its own. It authorizes
    /// callers, and limits a view, by the policies that apply in that datacenter.
    pub fn in_datacenter(&self, name: &str) -> Result<State, NoPath> {
        let (datacenter, link) =
            self.links.get_key_value(name).ok_or_else(|| NoPath::Unknown(name.to_owned()))?;
        if link.row.freshness == Freshness::Connecting {
            return Err(NoPath::Connecting(name.to_owned()));
        }
        if link.row.is_expired() {
            return Err(NoPath::Expired(name.to_owned()));
        }
        Ok(State {
            catalog: link.catalog.clone(),
            linked_services: link.row.services.clone(),
            linked_datacenter: Some(datacenter.clone()),
            view: self.view().map(|view| Arc::new(view.in_link(name))),
            // A remote node is not the local agent of the same name.
            agent_names: Default::default(),
            upstreams: OrdSet::new(),
            links: Links::new(),
            recent_changes: RecentChanges::default(),
            ..self.clone()
        })
    }

    /// Returns the catalog in which to look up a service of a linked datacenter, and whether it is stale.
    pub fn catalog_for(&self, name: &str, service: &str) -> Result<(State, bool), Unavailable> {
        let remote = self.in_datacenter(name)?;
        remote.require_service(service).map_err(|why| Unavailable::NotHeld(name.into(), why))?;
        Ok((remote, self.link(name).is_some_and(|link| link.age_of(Some(service)).is_some())))
    }

    /// Returns all that a link has replicated, however stale or incomplete it is.
    pub fn link_catalog(&self, name: &str) -> State {
        self.links.get(name).map(Link::to_state).unwrap_or_default()
    }

    pub(crate) fn apply_link(&mut self, name: &Arc<str>, change: &LinkChange, touch: &mut Touch) {
        match (change, self.links.get_mut(name)) {
            (LinkChange::Row(None), _) => _ = self.links.remove(name),
            (LinkChange::Row(Some(row)), Some(link)) => link.row = row.clone(),
            (LinkChange::Row(Some(row)), None) => {
                self.links.insert(name.clone(), Link::new(row.clone(), touch.index));
            }
            (_, Some(link)) => {
                let mut remote = Touch::at(touch.index);
                link.apply(change, &mut remote);
                touch.topics.extend(remote.topics.into_iter().map(|topic| topic.in_link(name)));
            }
            (_, None) => {}
        }
        if matches!(change, LinkChange::Row(_)) {
            touch.topics.insert(Topic::Links);
        }
    }

    /// Adds a row of a snapshot.
    pub(crate) fn load_link(&mut self, name: &Arc<str>, change: LinkChange) {
        match (change, self.links.get_mut(name)) {
            (LinkChange::Node(name, Some(row)), Some(link)) => link.catalog.load_node(name, row),
            (LinkChange::Instance(_, Some(row)), Some(link)) => link.catalog.load_instance(row),
            (LinkChange::Check(_, Some(row)), Some(link)) => link.catalog.load_check(row),
            (change, _) => self.apply_link(name, &change, &mut Touch::default()),
        }
    }

    /// Returns the rows of a link for a snapshot, in the order in which they must be loaded.
    pub(crate) fn link_rows<'a>(
        &'a self,
        name: &'a str,
        link: &'a Link,
    ) -> impl Iterator<Item = LinkChange> + 'a {
        let Catalog { nodes, instances, checks, services, indexes, .. } = &link.catalog;
        let node_rows =
            nodes.iter().map(|(name, node)| LinkChange::Node(name.clone(), Some(node.row.clone())));
        let instances = instances.iter().map(|entry| &entry.row).map(|row| {
            LinkChange::Instance(InstanceKey::new(&row.node, &row.def.id), Some(row.clone()))
        });
        let checks = checks
            .iter()
            .map(|row| LinkChange::Check(CheckKey::new(&row.node, &row.def.id), Some(row.clone())));
        // A view has the servers' indexes of nodes only if it holds all of them.
        let holds_all = self.view().is_none_or(|view| view.rights.in_link(name).is_unlimited());
        let nodes = nodes.iter().filter(move |_| holds_all);
        let nodes = nodes.map(|(name, node)| LinkChange::NodeIndexes(name.clone(), node.indexes()));
        let services = services
            .iter()
            .map(|(name, entry)| LinkChange::ServiceIndexes(name.clone(), entry.indexes()));
        let head =
            [LinkChange::Row(Some(link.row.clone())), LinkChange::TableIndexes((*indexes).into())];
        head.into_iter()
            .chain(node_rows)
            .chain(instances)
            .chain(checks)
            .chain(nodes)
            .chain(services)
    }
}
