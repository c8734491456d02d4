//! The rules of one policy, and which of them applies to a name.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use remora_model::prefix_end;

/// The kind of resource that a rule applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Resource {
    Acl,
    Agent,
    Event,
    Key,
    Keyring,
    Mesh,
    Node,
    Operator,
    Peering,
    Query,
    Service,
    Session,
}

use Resource as R;

impl Resource {
    pub const ALL: [Resource; 12] = [
        R::Acl,
        R::Agent,
        R::Event,
        R::Key,
        R::Keyring,
        R::Mesh,
        R::Node,
        R::Operator,
        R::Peering,
        R::Query,
        R::Service,
        R::Session,
    ];

    pub fn name(self) -> &'static str {
        match self {
            R::Acl => "acl",
            R::Agent => "agent",
            R::Event => "event",
            R::Key => "key",
            R::Keyring => "keyring",
            R::Mesh => "mesh",
            R::Node => "node",
            R::Operator => "operator",
            R::Peering => "peering",
            R::Query => "query",
            R::Service => "service",
            R::Session => "session",
        }
    }

    /// Returns whether the resource is a singleton without names, such as `operator`.
    pub fn is_whole(self) -> bool {
        matches!(self, R::Acl | R::Keyring | R::Mesh | R::Operator | R::Peering)
    }

    /// Returns whether names are compared without case, as in the catalog. Otherwise a client could
    /// evade a rule by another spelling of the name.
    fn folds(self) -> bool {
        matches!(self, R::Agent | R::Node | R::Service | R::Session)
    }

    /// Returns the name in the form by which rules are stored and found.
    fn folded(self, name: &[u8]) -> Vec<u8> {
        match std::str::from_utf8(name) {
            Ok(text) if self.folds() => text.to_lowercase().into_bytes(),
            _ => name.to_vec(),
        }
    }
}

/// The access level that a rule grants. Each level after `Deny` includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Level {
    Deny,
    Read,
    /// Reading everything below a prefix. For keys only.
    List,
    Write,
}

impl Level {
    pub fn parse(word: &str) -> Option<Level> {
        match word {
            "deny" => Some(Level::Deny),
            "read" => Some(Level::Read),
            "list" => Some(Level::List),
            "write" => Some(Level::Write),
            _ => None,
        }
    }

    /// Returns the level that applies if two rules are equally specific: `Deny` first, then the
    /// higher.
    fn over(self, other: Level) -> Level {
        if self == Level::Deny || other == Level::Deny { Level::Deny } else { self.max(other) }
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Level::Deny => "deny",
            Level::Read => "read",
            Level::List => "list",
            Level::Write => "write",
        })
    }
}

/// How specifically a rule matches a name. The most specific rule applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Specificity {
    /// The rule's prefix has this many bytes.
    Prefix(usize),
    Exact,
}

type Names = BTreeMap<Vec<u8>, Level>;

/// The rules for one resource.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct ResourceRules {
    exact: Names,
    prefix: Names,
}

/// The rules of a policy.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Rules {
    resources: BTreeMap<Resource, ResourceRules>,
    /// Set by `backup = "read"`. It is no [`Resource`], because neither the default policy nor the
    /// built-in read-only policy may grant it.
    pub(super) reads_backups: bool,
    /// True if all names are case-sensitive, as in Consul.
    keeps_case: bool,
    /// The datacenters whose linked catalogs the rules apply to. Empty: all.
    datacenters: Vec<String>,
}

impl Rules {
    pub(super) fn case_sensitive() -> Rules {
        Rules { keeps_case: true, ..Rules::default() }
    }

    /// Limits the rules to these datacenters, unless the list is empty.
    pub(super) fn with_datacenters(self, datacenters: &[String]) -> Rules {
        Rules { datacenters: datacenters.to_vec(), ..self }
    }

    pub(super) fn applies_in(&self, datacenter: &str) -> bool {
        self.datacenters.is_empty() || self.datacenters.iter().any(|name| name == datacenter)
    }

    fn stored(&self, resource: Resource, name: &str) -> Vec<u8> {
        if self.keeps_case { name.into() } else { resource.folded(name.as_bytes()) }
    }

    /// Adds a rule for exactly that name.
    pub fn with(mut self, resource: Resource, name: &str, level: Level) -> Rules {
        self.add(resource, name, level);
        self
    }

    /// Adds a rule for all names with that prefix; the empty prefix is for all names.
    pub fn with_prefix(mut self, resource: Resource, prefix: &str, level: Level) -> Rules {
        self.add_prefix(resource, prefix, level);
        self
    }

    pub fn add(&mut self, resource: Resource, name: &str, level: Level) {
        let name = self.stored(resource, name);
        put(&mut self.resources.entry(resource).or_default().exact, name, level);
    }

    pub fn add_prefix(&mut self, resource: Resource, prefix: &str, level: Level) {
        let prefix = self.stored(resource, prefix);
        put(&mut self.resources.entry(resource).or_default().prefix, prefix, level);
    }

    /// Returns the rule that matches the name most specifically.
    pub fn find(&self, resource: Resource, name: &[u8]) -> Option<(Specificity, Level)> {
        let named = self.resources.get(&resource)?;
        let folded;
        let name = if resource.folds() && !self.keeps_case {
            folded = resource.folded(name);
            folded.as_slice()
        } else {
            name
        };
        if let Some(level) = named.exact.get(name) {
            return Some((Specificity::Exact, *level));
        }
        let (len, level) = longest(&named.prefix, name)?;
        Some((Specificity::Prefix(len), level))
    }

    /// Returns whether a rule denies some name of the resource.
    pub(super) fn denies_any(&self, resource: Resource) -> bool {
        let Some(named) = self.resources.get(&resource) else { return false };
        named.exact.values().chain(named.prefix.values()).any(|level| *level == Level::Deny)
    }

    /// Returns whether a rule is about the resource.
    pub(super) fn matches_any(&self, resource: Resource) -> bool {
        self.resources.contains_key(&resource)
    }

    /// Returns whether every name of the resource has a rule.
    pub(super) fn matches_every(&self, resource: Resource) -> bool {
        self.resources.get(&resource).is_some_and(|named| named.prefix.contains_key(&[][..]))
    }

    /// Returns the names at which the applicable rule can change, in no order. All names between
    /// two neighbours of them are treated like the lower one.
    pub fn edges(&self, resource: Resource) -> impl Iterator<Item = Vec<u8>> + '_ {
        let named = self.resources.get(&resource).into_iter();
        named.flat_map(|named| {
            let exact =
                named.exact.keys().flat_map(|key| [key.clone(), [key, &b"\0"[..]].concat()]);
            let prefix =
                named.prefix.keys().flat_map(|prefix| [Some(prefix.clone()), prefix_end(prefix)]);
            exact.chain(prefix.flatten())
        })
    }
}

fn put(names: &mut Names, name: Vec<u8>, level: Level) {
    names.entry(name).and_modify(|known| *known = known.over(level)).or_insert(level);
}

/// Returns the longest prefix of the name in the map. The entry that sorts right before the name is
/// either such a prefix, or no prefix is longer than what the entry and the name have in common.
fn longest(prefixes: &Names, name: &[u8]) -> Option<(usize, Level)> {
    let mut upto = name;
    loop {
        let (prefix, level) = prefixes
            .range::<[u8], _>((std::ops::Bound::Unbounded, std::ops::Bound::Included(upto)))
            .next_back()?;
        let same = prefix.iter().zip(upto).take_while(|(a, b)| a == b).count();
        if same == prefix.len() {
            return Some((same, *level));
        }
        upto = upto.get(..same)?;
    }
}

/// Returns the more specific of two matches.
pub fn more_specific(
    one: Option<(Specificity, Level)>,
    other: Option<(Specificity, Level)>,
) -> Option<(Specificity, Level)> {
    match (one, other) {
        (Some((fit, level)), Some((also, other))) if fit == also => Some((fit, level.over(other))),
        (Some((fit, _)), Some((better, level))) if better > fit => Some((better, level)),
        (None, other) => other,
        (one, _) => one,
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_exact_match_wins_and_then_the_longest_prefix() {
        let rules = Rules::default()
            .with_prefix(R::Key, "", Level::Read)
            .with_prefix(R::Key, "a", Level::Write)
            .with_prefix(R::Key, "ab", Level::Deny)
            .with(R::Key, "abc", Level::List);
        let level = |name: &str| rules.find(R::Key, name.as_bytes()).map(|(_, level)| level);
        for (name, expected) in [
            ("", Level::Read),
            ("b", Level::Read),
            ("a", Level::Write),
            ("aa", Level::Write),
            ("ab", Level::Deny),
            ("abd", Level::Deny),
            ("abc", Level::List),
            ("abcd", Level::Deny),
        ] {
            assert_eq!(level(name), Some(expected), "{name:?}");
        }
        assert_eq!(rules.find(R::Service, b"a"), None);
        let read = Rules::default().with(R::Key, "a", Level::Read);
        assert_eq!(read.find(R::Key, b"ab"), None);
    }

    #[test]
    fn catalog_names_match_case_insensitively() {
        let rules = Rules::default().with(R::Service, "Web", Level::Deny).with_prefix(
            R::Node,
            "DB-",
            Level::Write,
        );
        assert_eq!(rules.find(R::Service, b"wEB"), Some((Specificity::Exact, Level::Deny)));
        assert_eq!(rules.find(R::Node, b"db-1"), Some((Specificity::Prefix(3), Level::Write)));
        let keys = Rules::default().with(R::Key, "Web", Level::Deny);
        assert_eq!(keys.find(R::Key, b"web"), None);
    }

    #[test]
    fn the_more_specific_rule_wins_and_deny_wins_a_tie() {
        let (exact, prefix) = (Specificity::Exact, Specificity::Prefix(3));
        let write = Some((prefix, Level::Write));
        assert_eq!(more_specific(write, Some((exact, Level::Read))), Some((exact, Level::Read)));
        assert_eq!(more_specific(Some((exact, Level::Read)), write), Some((exact, Level::Read)));
        assert_eq!(more_specific(write, Some((prefix, Level::Deny))), Some((prefix, Level::Deny)));
        assert_eq!(more_specific(write, Some((prefix, Level::Read))), write);
        assert_eq!(more_specific(write, Some((Specificity::Prefix(2), Level::Deny))), write);
        assert_eq!(more_specific(write, None), write);
        assert_eq!(more_specific(None, write), write);
    }

    fn name() -> impl Strategy<Value = Vec<u8>> {
        vec(prop_oneof![Just(b'a'), Just(b'b'), Just(0xff)], 0..4)
    }

    proptest! {
        #[test]
        fn the_longest_prefix_is_the_longest_of_all(
            prefixes in vec(name(), 0..8),
            asked in name(),
        ) {
            let mut names = Names::new();
            prefixes.iter().for_each(|prefix| put(&mut names, prefix.clone(), Level::Read));
            let expected =
                prefixes.iter().filter(|prefix| asked.starts_with(prefix)).map(Vec::len).max();
            prop_assert_eq!(longest(&names, &asked).map(|(len, _)| len), expected);
        }
    }
}
