//! The merged rules of all policies of a token.

use std::sync::Arc;

use remora_model::{AclId, KeyRange};

use super::route_permission::Area;
use super::rule::{Level, Resource, Rules, more_specific};

/// The rules of a caller, and the default where none of them matches.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EffectiveRules {
    pub(super) rules: Vec<Arc<Rules>>,
    /// True if access without a matching rule is allowed.
    pub(super) default_allow: bool,
    /// True if etcd users are enabled too. The default then allows nothing that users and roles
    /// restrict.
    pub(super) users_enabled: bool,
    /// The caller's token; none: the anonymous token.
    pub(super) holder: Option<AclId>,
    pub(super) key_list_policy: bool,
}

impl EffectiveRules {
    /// Returns whether the rules, or else the default, grant `level` on the named resource.
    pub fn allows(&self, resource: Resource, name: &[u8], level: Level) -> bool {
        match self.level(resource, name) {
            Some(known) => known != Level::Deny && known >= level,
            None => self.allows_unnamed(resource, level),
        }
    }

    /// Returns the rules for the catalog of a linked datacenter. As in Consul's
    /// `filterPoliciesByScope`, a policy or identity that lists only other datacenters neither grants
    /// nor denies anything there. The own datacenter needs no such filter: the API rejects a list
    /// without it.
    pub(super) fn in_link(&self, datacenter: &str) -> EffectiveRules {
        let rules = self.rules.iter().filter(|it| it.applies_in(datacenter)).cloned().collect();
        EffectiveRules { rules, ..*self }
    }

    /// Returns the level of the most specific rule that matches the name.
    pub(super) fn level(&self, resource: Resource, name: &[u8]) -> Option<Level> {
        let found = self.rules.iter().map(|rules| rules.find(resource, name));
        found.reduce(more_specific).flatten().map(|(_, level)| level)
    }

    /// Returns the default for a name without a matching rule. ACLs are never allowed by default: a
    /// token that may write them may do everything.
    fn allows_unnamed(&self, resource: Resource, level: Level) -> bool {
        let closed = self.users_enabled && Area::of(resource, level) != Area::Catalog;
        self.default_allow && !closed && resource != Resource::Acl
    }

    /// Returns whether every key of the range is allowed, including keys that do not exist. A range
    /// that can contain no key is treated as its first key.
    pub fn allows_range(&self, range: &KeyRange, level: Level) -> bool {
        let allows = |key: &[u8]| self.allows(Resource::Key, key, level);
        let one = range.end.is_empty() || range.is_empty();
        let mut edges = self.key_edges().filter(|key| range.contains(key));
        allows(&range.key) && (one || edges.all(|key| allows(&key)))
    }

    /// Returns the level that reading a range requires. More than one key is a listing.
    pub(super) fn read_level(&self, range: &KeyRange) -> Level {
        if self.key_list_policy && !range.end.is_empty() { Level::List } else { Level::Read }
    }

    /// Returns the keys at which the applicable rule can change, in no order.
    pub(super) fn key_edges(&self) -> impl Iterator<Item = Vec<u8>> {
        self.rules.iter().flat_map(|rules| rules.edges(Resource::Key))
    }

    /// Returns whether every name of the resource is allowed, including names that do not exist.
    pub fn allows_all(&self, resource: Resource, level: Level) -> bool {
        let mut edges = self.rules.iter().flat_map(|rules| rules.edges(resource));
        self.allows(resource, b"", level) && edges.all(|name| self.allows(resource, &name, level))
    }

    /// Returns whether some name of the resource is allowed.
    pub fn allows_any(&self, resource: Resource, level: Level) -> bool {
        let mut edges = self.rules.iter().flat_map(|rules| rules.edges(resource));
        self.allows(resource, b"", level) || edges.any(|name| self.allows(resource, &name, level))
    }

    /// Returns whether these are the rules of requests without a token.
    pub fn is_anonymous(&self) -> bool {
        self.holder.is_none()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::tests::all_keys;
    use super::*;

    fn effective_rules(rules: Rules, default_allow: bool) -> EffectiveRules {
        EffectiveRules { rules: vec![Arc::new(rules)], default_allow, ..EffectiveRules::default() }
    }

    #[test]
    fn a_range_is_allowed_where_every_key_of_it_is() {
        let rules = || Rules::default().with_prefix(Resource::Key, "app/", Level::Write);
        let range =
            |key: &'static str, end: &'static str| KeyRange { key: key.into(), end: end.into() };
        let own = effective_rules(rules(), false);
        let hole = effective_rules(rules().with(Resource::Key, "app/secret", Level::Deny), false);
        let table: [(&EffectiveRules, KeyRange, bool); 9] = [
            (&own, range("app/", "app0"), true),
            (&own, range("app/1", ""), true),
            (&own, range("app/", "app1"), false),
            (&own, range("app", "app0"), false),
            (&own, range("app/", "\0"), false),
            (&hole, range("app/", "app0"), false),
            (&hole, range("app/", "app/s"), true),
            (&hole, range("app/secret\0", "app0"), true),
            // The range can contain no key.
            (&hole, range("app/z", "app/a"), true),
        ];
        for (grants, range, expected) in table {
            assert_eq!(grants.allows_range(&range, Level::Write), expected, "{range:?}");
        }
        assert!(!own.allows_range(&range("\0", "\0"), Level::Read));
        assert!(
            effective_rules(Rules::default(), true).allows_range(&range("\0", "\0"), Level::Write)
        );
    }

    #[test]
    fn all_names_are_allowed_unless_a_rule_or_the_default_excludes_one() {
        let every = || Rules::default().with_prefix(Resource::Service, "", Level::Read);
        let table = [
            (Rules::default(), true, true),
            (Rules::default(), false, false),
            (every(), false, true),
            (every().with(Resource::Node, "db", Level::Deny), false, true),
            (every().with(Resource::Service, "db", Level::Deny), false, false),
            (every().with_prefix(Resource::Service, "db", Level::Deny), true, false),
            (Rules::default().with(Resource::Service, "", Level::Read), false, false),
            (Rules::default().with_prefix(Resource::Service, "web", Level::Read), false, false),
        ];
        for (rules, default_allow, expected) in table {
            let grants = effective_rules(rules, default_allow);
            assert_eq!(grants.allows_all(Resource::Service, Level::Read), expected, "{grants:?}");
        }
    }

    #[test]
    fn default_allow_grants_neither_acls_nor_what_users_restrict() {
        let mut grants = effective_rules(Rules::default(), true);
        let allows =
            |grants: &EffectiveRules, resource| grants.allows(resource, b"x", Level::Write);
        assert!(allows(&grants, Resource::Service) && allows(&grants, Resource::Key));
        assert!(allows(&grants, Resource::Operator) && !allows(&grants, Resource::Acl));
        grants.users_enabled = true;
        assert!(allows(&grants, Resource::Service));
        assert!(!allows(&grants, Resource::Key) && !allows(&grants, Resource::Session));
        assert!(!allows(&grants, Resource::Operator) && !allows(&grants, Resource::Agent));
    }

    fn text() -> impl Strategy<Value = String> {
        vec(prop_oneof![Just('\0'), Just('a'), Just('b')], 0..3)
            .prop_map(|letters| letters.into_iter().collect())
    }

    fn any_rules() -> impl Strategy<Value = Rules> {
        let level = prop_oneof![Just(Level::Deny), Just(Level::Read), Just(Level::Write)];
        vec((any::<bool>(), text(), level), 0..5).prop_map(|rules| {
            let mut all = Rules::default();
            for (prefix, name, level) in rules {
                match prefix {
                    true => all.add_prefix(Resource::Key, &name, level),
                    false => all.add(Resource::Key, &name, level),
                }
            }
            all
        })
    }

    proptest! {
        #[test]
        fn allows_range_agrees_with_checking_each_key(
            rules in any_rules(),
            default_allow in any::<bool>(),
            key in text().prop_filter("a key", |key| !key.is_empty()),
            end in text(),
        ) {
            let end = Bytes::from(end);
            let range = KeyRange { key: key.into(), end };
            let grants = effective_rules(rules, default_allow);
            let allows = |key: &[u8]| grants.allows(Resource::Key, key, Level::Write);
            let expected = if range.is_empty() {
                allows(&range.key)
            } else {
                let keys = all_keys(&[0, 1, b'a', b'b', b'c']);
                keys.iter().filter(|key| range.contains(key)).all(|key| allows(key))
            };
            prop_assert_eq!(grants.allows_range(&range, Level::Write), expected);
        }
    }
}
