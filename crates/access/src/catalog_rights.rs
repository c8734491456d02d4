//! Which services and nodes the policies of a join token let an agent hold.

use std::collections::BTreeMap;
use std::sync::Arc;

use remora_model::{AclId, Role};

use super::acl::Acl;
use super::effective_rules::EffectiveRules;
use super::rule::{Level, Resource, Rules};

/// The permissions of an edge or a relay for the catalog. Where no rule of its policies matches,
/// the anonymous token's permissions apply. The agent could read that much from a server anyway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatalogRights {
    /// A name is allowed if one of these sets of rules allows it. An edge has a single set.
    alternatives: Vec<EffectiveRules>,
    anonymous: EffectiveRules,
    is_unlimited: bool,
    /// The permissions for the linked catalogs in which some of these rules do not apply.
    links: BTreeMap<Arc<str>, CatalogRights>,
}

impl Acl {
    /// Returns the permissions of an agent with these policies. A relay's permissions include those
    /// of every edge with a subset of the policies. So for a relay, one policy does not deny what
    /// another allows.
    pub fn catalog_rights(&self, policies: &[AclId], role: Role) -> CatalogRights {
        let alternatives = match role {
            Role::Relay => {
                policies.chunks(1).chain([&[][..]]).map(|one| self.rules_of(one)).collect()
            }
            Role::Edge | Role::Server => vec![self.rules_of(policies)],
        };
        let anonymous = match self.enabled() {
            true => self.effective_rules(None, false),
            false => EffectiveRules { default_allow: true, ..self.rules_of(&[]) },
        };
        CatalogRights::new(alternatives, anonymous)
    }
}

/// Returns whether the rules allow every name. `otherwise` applies to names without a rule.
fn allows_every(rules: &[Arc<Rules>], resource: Resource, otherwise: bool) -> bool {
    !rules.iter().any(|rules| rules.denies_any(resource))
        && (otherwise || rules.iter().any(|rules| rules.matches_every(resource)))
}

impl CatalogRights {
    fn new(alternatives: Vec<EffectiveRules>, anonymous: EffectiveRules) -> CatalogRights {
        let allows_all = |resource| {
            let otherwise = allows_every(&anonymous.rules, resource, anonymous.default_allow);
            alternatives.iter().any(|set| allows_every(&set.rules, resource, otherwise))
        };
        let is_unlimited = allows_all(Resource::Service) && allows_all(Resource::Node);
        CatalogRights { alternatives, anonymous, is_unlimited, links: BTreeMap::new() }
    }

    /// Derives the permissions for the catalog of a linked datacenter. Until then, those for the own
    /// catalog apply to it.
    pub fn add_link(&mut self, datacenter: &Arc<str>) {
        let sets = self.alternatives.iter().chain([&self.anonymous]);
        if sets.flat_map(|set| &set.rules).all(|rules| rules.applies_in(datacenter)) {
            return;
        }
        let alternatives = self.alternatives.iter().map(|set| set.in_link(datacenter)).collect();
        let rights = CatalogRights::new(alternatives, self.anonymous.in_link(datacenter));
        self.links.insert(datacenter.clone(), rights);
    }

    /// Returns the permissions for the catalog of a linked datacenter.
    pub fn in_link(&self, datacenter: &str) -> &CatalogRights {
        self.links.get(datacenter).unwrap_or(self)
    }

    /// Returns the permissions that allow every service and node.
    pub fn all() -> CatalogRights {
        let anonymous = EffectiveRules { default_allow: true, ..EffectiveRules::default() };
        CatalogRights {
            alternatives: Vec::new(),
            anonymous,
            is_unlimited: true,
            links: BTreeMap::new(),
        }
    }

    /// Returns the permissions that allow no service and no node.
    pub fn none() -> CatalogRights {
        let anonymous = EffectiveRules::default();
        CatalogRights {
            alternatives: Vec::new(),
            anonymous,
            is_unlimited: false,
            links: BTreeMap::new(),
        }
    }

    /// Returns whether every service and every node is allowed.
    pub fn is_unlimited(&self) -> bool {
        self.is_unlimited
    }

    /// Like `is_unlimited`, for the linked catalogs too.
    pub fn is_unlimited_everywhere(&self) -> bool {
        self.is_unlimited && self.links.values().all(CatalogRights::is_unlimited)
    }

    /// Returns whether the service is allowed, and with it the nodes of its instances.
    pub fn service(&self, name: &str) -> bool {
        self.allows(Resource::Service, name.as_bytes())
    }

    /// Returns whether the node is allowed, whatever runs on it.
    pub fn node(&self, name: &str) -> bool {
        self.allows(Resource::Node, name.as_bytes())
    }

    /// Returns false if `node` is false for every name, so that no name has to be tried.
    pub fn may_allow_nodes(&self) -> bool {
        let mut sets = self.alternatives.iter().chain([&self.anonymous]);
        let has_rule =
            |set: &EffectiveRules| set.rules.iter().any(|it| it.matches_any(Resource::Node));
        self.anonymous.default_allow || sets.any(has_rule)
    }

    fn allows(&self, resource: Resource, name: &[u8]) -> bool {
        let allows = |set: &EffectiveRules| match set.level(resource, name) {
            Some(level) => level != Level::Deny,
            None => self.anonymous.allows(resource, name, Level::Read),
        };
        self.is_unlimited || self.alternatives.iter().any(allows)
    }
}
