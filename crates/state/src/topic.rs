//! Topics of subscriptions, and how indexes advance.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use remora_model::{Folded, Index, KeyRange, KeySource, NodeId};

/// Something that can change. Subscribers are woken exactly when the index of the topic advances.
///
/// Two indexes also change without a wake-up, like those of Consul's `/v1/kv` and `/v1/catalog`:
/// that of an absent item that stays absent, and that of a prefix when the deletion floor rises.
/// Neither hides a change from a subscriber that is already waiting.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Topic {
    /// One key. Its index is `State::key_index`.
    Key(Bytes),
    /// Any key that starts with the prefix, or any key if it is empty. Its index is
    /// `State::prefix_index`.
    Prefix(Bytes),
    /// Any key in one of etcd's ranges. It has no index, because etcd's watches use revisions.
    Range(KeyRange),
    /// A service's instances, their nodes and all checks that affect their health. Its index is
    /// `State::service_health_index`.
    Service(Folded),
    /// A service's instances and their nodes. Its index is `State::service_catalog_index`.
    ServiceCatalog(Folded),
    /// The checks of a service's instances, without those of their nodes. Its index is
    /// `State::service_checks_index`.
    ServiceChecks(Folded),
    /// The list of services with their tags. Its index is `State::services_index`.
    Services,
    /// Any instance, or the row of a node that has one. Its index is `State::instances_index`.
    Instances,
    /// A node with its instances and checks. Its index is `State::node_index`.
    Node(Folded),
    /// A node's own row and its instances. Its index is `State::node_catalog_index`.
    NodeCatalog(Folded),
    /// Any node's own row. Its index is `State::nodes_index`.
    Nodes,
    /// Any check. Its index is `State::checks_index`.
    Checks,
    /// The agents whose heartbeats are monitored, and which of them count as failed:
    /// `State::health_of_agent`. Edges without a node are covered by `Topic::Members`.
    Presences,
    /// The members of the cluster and its settings.
    Members,
    /// The policies of a member, and the services that it may register.
    Policies(NodeId),
    /// The claims of agents' names.
    Claims,
    /// The sessions. Its index is `State::sessions_index`.
    Sessions,
    /// The prepared queries. Its index is `State::queries_index`.
    Queries,
    /// The fired user events. They have no index in the state.
    Events,
    /// Tokens, policies and roles, whose index is `Acl::index`, and etcd's users and roles.
    Acl,
    /// The links to other datacenters, without their catalogs.
    Links,
    /// A topic in the catalog of a linked datacenter. Its readers also depend on `Topic::Links`.
    Linked(Arc<str>, Box<Topic>),
    /// Any change.
    All,
}

impl Topic {
    pub(crate) fn in_link(self, name: &Arc<str>) -> Topic {
        Topic::Linked(name.clone(), Box::new(self))
    }

    /// Returns the topics for a read of this one in a linked datacenter, or in the own one.
    pub fn in_datacenter(self, linked: Option<&str>) -> Vec<Topic> {
        match linked {
            Some(name) => vec![self.in_link(&name.into()), Topic::Links],
            None => vec![self],
        }
    }
}

impl From<KeySource> for Topic {
    fn from(source: KeySource) -> Topic {
        let topic = if source.is_prefix() { Topic::Prefix } else { Topic::Key };
        topic(Bytes::from(source.text))
    }
}

/// Advances indexes and records their topics together, so that neither is forgotten.
#[derive(Debug, Default)]
pub struct Touch {
    /// The index that the current entry assigns to what it changes.
    pub(super) index: Index,
    pub(super) topics: BTreeSet<Topic>,
}

impl Touch {
    pub(super) fn at(index: Index) -> Touch {
        Touch { index, topics: BTreeSet::new() }
    }

    pub(super) fn mark(&mut self, index: &mut Index, topic: Topic) {
        *index = self.index;
        self.topics.insert(topic);
    }
}
