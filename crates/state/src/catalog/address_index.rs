//! Index of nodes and instances by IP address, and of nodes by ID.

use std::cmp::Ordering;
use std::net::IpAddr;
use std::sync::Arc;

use imbl::OrdMap;

use remora_model::{Folded, Revision, fold};

use crate::State;
use crate::fields::{NodeIp, NodeUuid};
use crate::rows::{InstanceRow, NodeRow};
use crate::tree::{Field, Item, RowIndex, Tree};

/// An instance with its own address.
#[derive(Clone)]
struct AtAddress(IpAddr, Arc<InstanceRow>);

impl AtAddress {
    fn of(row: &Arc<InstanceRow>) -> Option<AtAddress> {
        Some(AtAddress(row.def.address.parse().ok()?, row.clone()))
    }

    fn order(&self, other: &AtAddress) -> Ordering {
        self.0.cmp(&other.0).then_with(|| self.1.key().cmp(&other.1.key()))
    }
}

impl Item for AtAddress {
    fn revision(&self) -> Revision {
        self.1.modified.cast_signed()
    }
}

/// An index of the catalog by address, so that lookups by address don't scan it.
#[derive(Clone, Default)]
pub struct AddressIndex {
    nodes: RowIndex<NodeIp>,
    /// Only instances with an address of their own.
    instances: Tree<AtAddress>,
    /// The suffixes of node names after each dot, with the number of nodes that have them.
    parent_domains: OrdMap<Folded, u32>,
    node_ids: RowIndex<NodeUuid>,
}

impl AddressIndex {
    /// Updates the index when a node's row is added, changed or removed.
    pub fn move_node(
        &mut self,
        name: &Folded,
        old: Option<&Arc<NodeRow>>,
        new: Option<&Arc<NodeRow>>,
    ) {
        self.nodes.replace(old, new);
        self.node_ids.replace(old, new);
        if old.is_some() != new.is_some() {
            for (at, _) in name.as_str().match_indices('.') {
                let part = Folded::new(&name.as_str()[at + 1..]);
                self.count(part, new.is_some());
            }
        }
    }

    fn count(&mut self, part: Folded, one_more: bool) {
        let count = self.parent_domains.entry(part.clone()).or_default();
        *count = if one_more { *count + 1 } else { count.saturating_sub(1) };
        if *count == 0 {
            self.parent_domains.remove(&part);
        }
    }

    /// Updates the index when an instance's row is added, changed or removed.
    pub fn move_instance(
        &mut self,
        old: Option<&Arc<InstanceRow>>,
        new: Option<&Arc<InstanceRow>>,
    ) {
        if let Some(old) = old.and_then(AtAddress::of) {
            self.instances.remove(None, |known| known.order(&old));
        }
        if let Some(new) = new.and_then(AtAddress::of) {
            self.instances.insert(new, AtAddress::order);
        }
    }
}

impl State {
    /// Returns the nodes with this address, ordered by folded name.
    pub fn nodes_at(&self, ip: IpAddr) -> impl Iterator<Item = &Arc<NodeRow>> {
        let found = self.catalog.address_index.nodes.iter_from(move |at| at < ip);
        found.take_while(move |row| NodeIp::of(row) == Some(ip))
    }

    /// Returns the nodes with this ID, in upper or lower case. Older releases allowed several.
    pub fn nodes_with_id(&self, id: &str) -> Vec<(Folded, Arc<NodeRow>)> {
        let id = Folded::new(id);
        let found = self.catalog.address_index.node_ids.iter_from(|known| *known < *id.as_str());
        found
            .take_while(|row| fold(&row.def.uuid) == id.as_str())
            .map(|row| (Folded::of(&row.def.name), row.clone()))
            .collect()
    }

    /// Returns the nodes whose ID starts with the prefix, in the same case.
    pub fn nodes_with_id_prefix<'a>(
        &'a self,
        prefix: &str,
    ) -> impl Iterator<Item = (&'a Folded, &'a Arc<NodeRow>)> {
        let folded = Folded::new(prefix);
        let index = &self.catalog.address_index.node_ids;
        let first = folded.clone();
        let found = index.iter_from(move |known| *known < *first.as_str());
        found
            .take_while(move |row| fold(&row.def.uuid).starts_with(folded.as_str()))
            .filter_map(|row| self.node_named(&Folded::of(&row.def.name)))
            .filter(move |(_, row)| row.def.uuid.starts_with(prefix))
    }

    /// Returns the instances that have this address as their own, ordered by node and id.
    pub fn instances_at(&self, ip: IpAddr) -> impl Iterator<Item = &Arc<InstanceRow>> {
        let index = &self.catalog.address_index.instances;
        let ranks = index.rank(None, |known| known.0 < ip)..index.rank(None, |known| known.0 <= ip);
        index.range(ranks).map(|AtAddress(_, row)| row)
    }

    /// Returns true if a node's name ends with a dot and this name: `b.c` is above the node
    /// `a.b.c`.
    pub fn is_parent_domain_of_node(&self, name: &str) -> bool {
        self.catalog.address_index.parent_domains.contains_key(&Folded::new(name))
    }
}
