//! ACL tokens, and the policies and roles that say what they permit.

use std::sync::Arc;
use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use remora_model::{AclId, ClusterTime, Digest, Index, KeyRange};

use super::auth_methods::{AuthMethodChange, AuthMethods};
use super::effective_rules::EffectiveRules;
use super::footprint::Tally;
use super::policy;
use super::rule::{Level, Resource, Rules};
use super::table_diff::{changes, put_row, puts};
use super::templates::{NODE, SERVICE, Template};

/// The policy that permits everything.
pub const MANAGEMENT: AclId = AclId(1);
/// The policy that grants read access to everything.
pub const READ_ONLY: AclId = AclId(2);
/// The token of requests that come without one.
pub const ANONYMOUS: AclId = AclId(2);
/// The anonymous token's name where Consul's API expects a secret. No client authenticates with it.
pub const ANONYMOUS_SECRET: &str = "anonymous";

/// The decision where no rule matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum DefaultPolicy {
    #[default]
    Deny,
    Allow,
}

impl DefaultPolicy {
    pub fn word(self) -> &'static str {
        match self {
            DefaultPolicy::Deny => "deny",
            DefaultPolicy::Allow => "allow",
        }
    }
}

/// The cluster-wide ACL settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AclSwitch {
    pub enabled: bool,
    pub default: DefaultPolicy,
    /// The index at which the bootstrap token was made; 0: not yet.
    pub bootstrapped: Index,
    /// The index of the last change of tokens, roles or policies.
    pub index: Index,
}

/// A named set of ACL rules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AclPolicy {
    pub id: AclId,
    pub name: Arc<str>,
    pub description: String,
    /// The rules as the client wrote them.
    pub text: Arc<str>,
    pub datacenters: Vec<String>,
    pub create: Index,
    pub modified: Index,
}

/// Grants write access to one service, and read access to the catalog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceIdentity {
    pub name: Arc<str>,
    pub datacenters: Vec<String>,
}

/// Grants write access to one node, and read access to services.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeIdentity {
    pub name: Arc<str>,
    pub datacenter: String,
}

/// The policies and identities of a token or a role, in the order in which the client gave them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Links {
    pub policies: Vec<AclId>,
    /// Also the links to a [`Template`].
    pub services: Vec<ServiceIdentity>,
    pub nodes: Vec<NodeIdentity>,
}

/// A named set of policies and identities that tokens can link to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AclRole {
    pub id: AclId,
    pub name: Arc<str>,
    pub description: String,
    pub links: Links,
    pub create: Index,
    pub modified: Index,
}

/// A token without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AclToken {
    pub accessor: AclId,
    /// The digest of its secret.
    pub digest: Digest,
    pub description: String,
    pub links: Links,
    pub roles: Vec<AclId>,
    /// Shown as the client gave it. It has no effect, because a cluster is one datacenter.
    pub local: bool,
    /// Nanoseconds since 1970 by the clock of the agent that made it. Its TTL counts from then.
    pub created: u64,
    pub ttl: Option<Duration>,
    /// The cluster time at which it expires for commands in the log. None: never. The cluster's
    /// clock stops without a leader, so this may be long after [`AclToken::expiration`].
    pub ends: Option<ClusterTime>,
    pub create: Index,
    pub modified: Index,
}

impl AclToken {
    /// Returns its `ExpirationTime`, in nanoseconds since 1970. None: it never expires.
    pub fn expiration(&self) -> Option<u64> {
        let ttl = u64::try_from(self.ttl?.as_nanos()).unwrap_or(u64::MAX);
        Some(self.created.saturating_add(ttl))
    }
}

/// The wall clock by which tokens expire, in nanoseconds since 1970. Only the copies of the state
/// that readers get have one: the log must give the same result whenever it is applied.
#[derive(Debug, Clone, Copy, Default)]
pub struct WallClock(pub Option<fn() -> u64>);

/// The clock is no part of the data.
impl PartialEq for WallClock {
    fn eq(&self, _: &WallClock) -> bool {
        true
    }
}

impl Eq for WallClock {}

impl WallClock {
    fn has_reached(self, time: u64) -> bool {
        self.0.is_some_and(|now| now() >= time)
    }
}

/// A row put (`Some`) or deleted (`None`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AclChange {
    Switch(AclSwitch),
    Policy(AclId, Option<Arc<AclPolicy>>),
    Role(AclId, Option<Arc<AclRole>>),
    Token(AclId, Option<Arc<AclToken>>),
    /// Sent from feature level 2 on.
    AuthMethod(AuthMethodChange),
    /// Sent from feature level 5 on, like the next one.
    TokenName(AclId, Option<Arc<String>>),
    KeyListPolicy(bool),
    /// Sent from feature level 9 on.
    LastImport(Option<u64>),
}

/// The ids of rows by their names. While the changes of a restore are applied, two rows may have the
/// same name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct NameIndex(OrdSet<(Arc<str>, AclId)>);

impl NameIndex {
    fn find(&self, name: &str) -> Option<AclId> {
        let (found, id) = self.0.range((Arc::from(name), AclId(0))..).next()?;
        (**found == *name).then_some(*id)
    }

    fn rename(&mut self, id: AclId, old: Option<Arc<str>>, new: Option<&Arc<str>>) {
        if let Some(old) = old {
            self.0.remove(&(old, id));
        }
        if let Some(new) = new {
            self.0.insert((new.clone(), id));
        }
    }
}

/// All tokens, roles and policies. A clone shares its data with the original.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Acl {
    pub(super) switch: AclSwitch,
    pub(super) policies: OrdMap<AclId, Arc<AclPolicy>>,
    pub(super) roles: OrdMap<AclId, Arc<AclRole>>,
    pub(super) tokens: OrdMap<AclId, Arc<AclToken>>,
    pub(super) auth_methods: AuthMethods,
    token_names: OrdMap<AclId, Arc<String>>,
    key_list_policy: bool,
    last_import: Option<u64>,
    /// Derived: the parsed rules of the policies.
    rules: OrdMap<AclId, Arc<Rules>>,
    /// Derived: the policies and the roles by name.
    policy_names: NameIndex,
    role_names: NameIndex,
    /// Derived: the token of each secret, by the secret's digest.
    pub(super) digests: OrdMap<Digest, AclId>,
    /// Derived: tokens that expire, the earliest first.
    ends: OrdSet<(ClusterTime, AclId)>,
    /// Derived: the same tokens by their expiration on the wall clock.
    expirations: OrdSet<(u64, AclId)>,
    /// Derived: the memory of policies, roles and tokens.
    tally: Tally,
    wall_clock: WallClock,
}

impl Acl {
    /// Returns the estimated memory of all tables, in bytes.
    pub fn footprint(&self) -> u64 {
        self.tally.bytes() + self.auth_methods.tally.bytes()
    }

    /// Returns whether ACLs are enabled. If not, no request needs a token.
    pub fn enabled(&self) -> bool {
        self.switch.enabled
    }

    pub fn switch(&self) -> AclSwitch {
        self.switch
    }

    pub fn policy(&self, id: AclId) -> Option<&Arc<AclPolicy>> {
        self.policies.get(&id)
    }

    pub fn policy_named(&self, name: &str) -> Option<&Arc<AclPolicy>> {
        self.policy(self.policy_names.find(name)?)
    }

    pub fn policies(&self) -> impl Iterator<Item = &Arc<AclPolicy>> {
        self.policies.values()
    }

    pub fn role(&self, id: AclId) -> Option<&Arc<AclRole>> {
        self.roles.get(&id)
    }

    pub fn role_named(&self, name: &str) -> Option<&Arc<AclRole>> {
        self.role(self.role_names.find(name)?)
    }

    pub fn roles(&self) -> impl Iterator<Item = &Arc<AclRole>> {
        self.roles.values()
    }

    pub fn token(&self, accessor: AclId) -> Option<&Arc<AclToken>> {
        self.tokens.get(&accessor)
    }

    pub fn tokens(&self) -> impl Iterator<Item = &Arc<AclToken>> {
        self.tokens.values()
    }

    /// Returns the name of a token, which is empty if it has none.
    pub fn token_name(&self, accessor: AclId) -> &str {
        self.token_names.get(&accessor).map_or("", |name| name)
    }

    /// Returns whether tokens need the level `list` to list keys.
    pub fn key_list_policy(&self) -> bool {
        self.key_list_policy
    }

    /// Returns the random id of the last import from Consul that has granted rights. By it, an importer
    /// tells whether its record of earlier imports is complete.
    pub fn last_import(&self) -> Option<u64> {
        self.last_import
    }

    pub fn auth_methods(&self) -> &AuthMethods {
        &self.auth_methods
    }

    /// Returns the token whose secret has that digest, unless the token has expired by `now` or by
    /// the wall clock. The anonymous token is never returned.
    pub fn held(&self, digest: &Digest, now: ClusterTime) -> Option<&Arc<AclToken>> {
        let accessor = self.digests.get(digest).filter(|accessor| **accessor != ANONYMOUS)?;
        let token = self.tokens.get(accessor)?;
        (token.ends.is_none_or(|ends| ends > now) && !self.has_expired(token)).then_some(token)
    }

    pub fn set_wall_clock(&mut self, wall_clock: WallClock) {
        self.wall_clock = wall_clock;
    }

    /// Returns whether the wall clock has reached the token's expiration.
    pub fn has_expired(&self, token: &AclToken) -> bool {
        token.expiration().is_some_and(|time| self.wall_clock.has_reached(time))
    }

    /// Returns whether the digest is that of a token that has expired by the wall clock.
    pub fn is_expired_secret(&self, digest: &Digest) -> bool {
        let token = self.digests.get(digest).and_then(|accessor| self.tokens.get(accessor));
        token.is_some_and(|token| self.has_expired(token))
    }

    /// Returns the tokens that have expired by the wall clock, the earliest first.
    pub fn expired_tokens(&self) -> impl Iterator<Item = AclId> + '_ {
        let all = self.expirations.iter();
        all.take_while(|(time, _)| self.wall_clock.has_reached(*time)).map(|(_, id)| *id)
    }

    /// Returns when the next token expires.
    pub fn next_expiry(&self) -> Option<ClusterTime> {
        self.ends.get_min().map(|(ends, _)| *ends)
    }

    /// Returns the tokens that have expired.
    pub(super) fn ended(&self, now: ClusterTime) -> impl Iterator<Item = AclId> + '_ {
        self.ends.iter().take_while(move |(ends, _)| *ends <= now).map(|(_, id)| *id)
    }

    /// Returns whether nothing was ever changed.
    pub fn is_untouched(&self) -> bool {
        *self == Acl::default()
    }

    /// Returns whether both have a token or policy with the same ID, other than the fixed ones.
    pub fn shares_ids_with(&self, other: &Acl) -> bool {
        let fixed = [MANAGEMENT, READ_ONLY, crate::initial_access::LOOKUPS];
        self.tokens.keys().any(|id| *id != ANONYMOUS && other.token(*id).is_some())
            || self.policies.keys().any(|id| !fixed.contains(id) && other.policy(*id).is_some())
    }

    /// Returns all rows as changes, which rebuild this value when they are applied in order.
    pub fn rows(&self) -> impl Iterator<Item = AclChange> {
        std::iter::once(AclChange::Switch(self.switch))
            .chain(puts(&self.policies, AclChange::Policy))
            .chain(puts(&self.roles, AclChange::Role))
            .chain(puts(&self.tokens, AclChange::Token))
            .chain(self.auth_methods.changes().map(AclChange::AuthMethod))
            .chain(puts(&self.token_names, AclChange::TokenName))
            .chain(self.key_list_policy.then_some(AclChange::KeyListPolicy(true)))
            .chain(self.last_import.map(|id| AclChange::LastImport(Some(id))))
    }

    /// Returns the changes that turn an older version of the tables into this one.
    pub fn changes_since<'a>(&'a self, old: &'a Acl) -> impl Iterator<Item = AclChange> {
        let switch = (self.switch != old.switch).then_some(AclChange::Switch(self.switch));
        switch
            .into_iter()
            .chain(changes(&old.policies, &self.policies, AclChange::Policy))
            .chain(changes(&old.roles, &self.roles, AclChange::Role))
            .chain(changes(&old.tokens, &self.tokens, AclChange::Token))
            .chain(self.auth_methods.changes_since(&old.auth_methods).map(AclChange::AuthMethod))
            .chain(changes(&old.token_names, &self.token_names, AclChange::TokenName))
            .chain(
                (self.key_list_policy != old.key_list_policy)
                    .then_some(AclChange::KeyListPolicy(self.key_list_policy)),
            )
            .chain(
                (self.last_import != old.last_import)
                    .then_some(AclChange::LastImport(self.last_import)),
            )
    }

    /// Applies a change. Nothing else modifies the tables.
    pub fn apply_change(&mut self, change: &AclChange) {
        match change {
            AclChange::Switch(switch) => self.switch = *switch,
            AclChange::Policy(id, policy) => {
                let rules = policy.as_deref().map(read).map(Arc::new);
                put_row(&mut self.rules, id, rules.as_ref());
                let old = self.tally.put(&mut self.policies, id, policy.as_ref());
                let name = policy.as_ref().map(|policy| &policy.name);
                self.policy_names.rename(*id, old.map(|old| old.name.clone()), name);
            }
            AclChange::Role(id, role) => {
                let old = self.tally.put(&mut self.roles, id, role.as_ref());
                let name = role.as_ref().map(|role| &role.name);
                self.role_names.rename(*id, old.map(|old| old.name.clone()), name);
            }
            AclChange::Token(id, token) => self.apply_token(*id, token.as_ref()),
            AclChange::AuthMethod(change) => self.auth_methods.apply_change(change),
            AclChange::TokenName(id, name) => _ = put_row(&mut self.token_names, id, name.as_ref()),
            AclChange::KeyListPolicy(is_enabled) => self.key_list_policy = *is_enabled,
            AclChange::LastImport(id) => self.last_import = *id,
        }
    }

    fn apply_token(&mut self, id: AclId, token: Option<&Arc<AclToken>>) {
        if token.is_none() {
            self.auth_methods.forget_token(id);
            self.token_names.remove(&id);
        }
        if let Some(old) = self.tally.put(&mut self.tokens, &id, token) {
            // Among the changes of several entries, the next token with this secret may come first.
            if self.digests.get(&old.digest) == Some(&id) {
                self.digests.remove(&old.digest);
            }
            old.ends.map(|ends| self.ends.remove(&(ends, id)));
            old.expiration().map(|time| self.expirations.remove(&(time, id)));
        }
        if let Some(token) = token {
            self.digests.insert(token.digest, id);
            token.ends.map(|ends| self.ends.insert((ends, id)));
            token.expiration().map(|time| self.expirations.insert((time, id)));
        }
    }

    /// Returns the rules of a token, or of the anonymous token.
    pub(super) fn effective_rules(
        &self,
        token: Option<&AclToken>,
        users_enabled: bool,
    ) -> EffectiveRules {
        let holder = token.map(|token| token.accessor);
        let anonymous = || self.tokens.get(&ANONYMOUS).map(|token| &**token);
        let mut rules = Vec::new();
        if let Some(token) = token.or_else(anonymous) {
            self.gather(&token.links, &mut rules);
            for role in token.roles.iter().filter_map(|id| self.roles.get(id)) {
                self.gather(&role.links, &mut rules);
            }
        }
        let default_allow = self.switch.default == DefaultPolicy::Allow;
        EffectiveRules {
            rules,
            default_allow,
            users_enabled,
            holder,
            key_list_policy: self.key_list_policy,
        }
    }

    /// Returns whether these policies grant read access to every key of the range. Where no rule
    /// matches they grant nothing, whatever the default policy.
    pub fn policies_read(&self, policies: &[AclId], range: &KeyRange) -> bool {
        self.rules_of(policies).allows_range(range, Level::Read)
    }

    /// Returns whether ACLs are enabled, and deny what no rule allows.
    pub fn denies_by_default(&self) -> bool {
        self.enabled() && self.switch().default == DefaultPolicy::Deny
    }

    /// Returns whether a rule of these policies allows to register the service. The default policy
    /// does not count.
    pub fn policies_register(&self, policies: &[AclId], service: &str) -> bool {
        self.rules_of(policies).allows(Resource::Service, service.as_bytes(), Level::Write)
    }

    /// Returns the rules of these policies alone.
    pub(super) fn rules_of(&self, policies: &[AclId]) -> EffectiveRules {
        let rules = policies.iter().filter_map(|id| self.rules.get(id)).cloned().collect();
        EffectiveRules { rules, ..EffectiveRules::default() }
    }

    fn gather(&self, links: &Links, rules: &mut Vec<Arc<Rules>>) {
        rules.extend(links.policies.iter().filter_map(|id| self.rules.get(id)).cloned());
        for ServiceIdentity { name, datacenters } in &links.services {
            let (template, variable) = Template::of_link(name).unwrap_or((&SERVICE, name));
            rules.push(Arc::new(template.rules(variable).with_datacenters(datacenters)));
        }
        for NodeIdentity { name, datacenter } in &links.nodes {
            rules.push(Arc::new(
                NODE.rules(name).with_datacenters(std::slice::from_ref(datacenter)),
            ));
        }
    }
}

/// Parses the rules of a policy. A policy is validated before it is stored, but another release may
/// have accepted a text that this one cannot parse. Such a policy denies everything.
fn read(policy: &AclPolicy) -> Rules {
    let rules = match policy.id {
        MANAGEMENT => everything(Level::Write),
        READ_ONLY => everything(Level::Read),
        _ => policy::parse(&policy.text).unwrap_or_else(|_| everything(Level::Deny)),
    };
    rules.with_datacenters(&policy.datacenters)
}

fn everything(level: Level) -> Rules {
    Resource::ALL
        .into_iter()
        .fold(Rules::default(), |rules, resource| rules.with_prefix(resource, "", level))
}
