//! Decides changes of ACL tokens, roles and policies.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use remora_model::{AclId, ClusterTime, Digest, Feature, Index, limits};

use super::acl::{
    ANONYMOUS, Acl, AclChange, AclPolicy, AclRole, AclSwitch, AclToken, DefaultPolicy, Links,
    MANAGEMENT, READ_ONLY,
};
use super::acl_error::{AclError, Kind};
use super::auth_methods::{AuthMethod, AuthMethodCommand, BindType, BindingRule};
use super::policy;
use super::rule::Resource;
use super::templates::Template;

/// The secret of a new token, on its way into the state.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecretId {
    /// In plain text, as an edge sends it to a server. The server encrypts it before it proposes
    /// the command, so that the log never contains it.
    Open(Arc<str>),
    Sealed {
        digest: Digest,
        sealed: EncryptedSecret,
    },
}

impl std::fmt::Debug for SecretId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SecretId(redacted)")
    }
}

/// A secret that only servers can read. It never leaves them, and no log line shows it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptedSecret(pub Bytes);

impl std::fmt::Debug for EncryptedSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("EncryptedSecret(redacted)")
    }
}

/// A new policy (`new`), or a change of one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyPut {
    pub id: AclId,
    pub new: bool,
    pub name: Arc<str>,
    pub description: String,
    pub text: Arc<str>,
    pub datacenters: Vec<String>,
}

impl PolicyPut {
    /// A new policy, without a description, for all datacenters.
    pub fn made(id: AclId, name: &str, text: &str) -> PolicyPut {
        let (name, text) = (name.into(), text.into());
        let (description, datacenters) = (String::new(), Vec::new());
        PolicyPut { id, new: true, name, description, text, datacenters }
    }
}

/// A new role (`new`), or a change of one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolePut {
    pub id: AclId,
    pub new: bool,
    pub name: Arc<str>,
    pub description: String,
    pub links: Links,
}

/// A new token, or a change of one if `secret` is none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AclTokenPut {
    pub accessor: AclId,
    pub secret: Option<SecretId>,
    pub description: String,
    pub links: Links,
    pub roles: Vec<AclId>,
    pub local: bool,
    /// Nanoseconds since 1970, by the clock of the agent that sends it.
    pub created: u64,
    /// In cluster time, from this command on. None: the token does not expire.
    pub ttl: Option<Duration>,
}

impl AclTokenPut {
    /// Returns a token without permissions that does not expire.
    pub fn new(accessor: AclId, secret: Option<SecretId>) -> AclTokenPut {
        AclTokenPut { accessor, secret, ..AclTokenPut::default() }
    }
}

/// A change of the ACL tables.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AclCommand {
    Enable {
        default: DefaultPolicy,
        /// When the anonymous token was made, in nanoseconds since 1970. For display only.
        created: u64,
    },
    Disable,
    /// Creates the initial management token. Any client may send the command, once.
    Bootstrap(AclTokenPut),
    PolicyPut(PolicyPut),
    PolicyDelete(AclId),
    RolePut(RolePut),
    RoleDelete(AclId),
    TokenPut(AclTokenPut),
    TokenDelete(AclId),
    /// Deletes the tokens that have expired.
    Expire,
    /// Creates another management token. This requires access to a server's machine.
    Reset(AclTokenPut),
    /// Sent from feature level 2 on.
    AuthMethod(AuthMethodCommand),
    /// Like `TokenPut`, or like a login if it has a method, and sets the token's name.
    NamedTokenPut {
        name: String,
        method: Option<Arc<str>>,
        token: Box<AclTokenPut>,
    },
    KeyListPolicy(bool),
    /// Like `NamedTokenPut`, and records the import. Refuses a token that was imported after `since`.
    ImportToken {
        name: String,
        method: Option<Arc<str>>,
        token: Box<AclTokenPut>,
        since: Index,
    },
    /// Like `TokenDelete`, but no revocation: an existing token is marked as importable again.
    WithdrawToken(AclId),
    /// Sets [`Acl::last_import`].
    BeginImport(u64),
}

impl AclCommand {
    /// Returns the token that the command writes, whose secret has to be encrypted.
    pub fn token_mut(&mut self) -> Option<&mut AclTokenPut> {
        match self {
            AclCommand::Bootstrap(token)
            | AclCommand::Reset(token)
            | AclCommand::TokenPut(token) => Some(token),
            AclCommand::AuthMethod(AuthMethodCommand::Login { token, .. })
            | AclCommand::NamedTokenPut { token, .. }
            | AclCommand::ImportToken { token, .. } => Some(token),
            _ => None,
        }
    }

    /// Returns the feature level from which all agents understand the command.
    pub fn level(&self) -> u32 {
        match self {
            AclCommand::NamedTokenPut { .. } | AclCommand::KeyListPolicy(_) => {
                Feature::AclTemplates.level()
            }
            AclCommand::AuthMethod(AuthMethodCommand::RulePut(put))
                if put.rule.bind_type == BindType::TemplatedPolicy =>
            {
                Feature::AclTemplates.level()
            }
            AclCommand::ImportToken { .. } | AclCommand::WithdrawToken(_) => {
                Feature::ImportedTokens.level()
            }
            AclCommand::BeginImport(_) => Feature::LastImport.level(),
            AclCommand::AuthMethod(_) => Feature::AuthMethods.level(),
            _ => 0,
        }
    }
}

/// The row that a change has written, returned to the client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AclRow {
    Policy(Arc<AclPolicy>),
    Role(Arc<AclRole>),
    Token(Arc<AclToken>),
    AuthMethod(Arc<AuthMethod>),
    BindingRule(Arc<BindingRule>),
}

/// The changes of a command, and the secrets that it stores or deletes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AclDecision {
    pub changes: Vec<AclChange>,
    pub secrets: Vec<(AclId, Option<EncryptedSecret>)>,
    pub row: Option<AclRow>,
}

use AclError as E;

/// The index, the cluster time and the feature level of a change.
#[derive(Debug, Clone, Copy)]
pub struct When {
    pub index: Index,
    pub stamp: ClusterTime,
    pub level: u32,
}

const MANAGEMENT_NAME: &str = "global-management";
const READ_ONLY_NAME: &str = "builtin/global-read-only";

impl Acl {
    /// Computes the changes of a command without applying them. The command must already be
    /// authorized.
    pub fn decide(&self, command: &AclCommand, when: When) -> Result<AclDecision, AclError> {
        let mut decided = self.changed(command, when)?;
        if decided.changes.is_empty() {
            return Ok(decided);
        }
        let switched = decided.changes.iter_mut().find_map(|change| match change {
            AclChange::Switch(switch) => Some(switch),
            _ => None,
        });
        match switched {
            Some(switch) => switch.index = when.index,
            None => {
                let switch = AclSwitch { index: when.index, ..self.switch };
                decided.changes.push(AclChange::Switch(switch));
            }
        }
        Ok(decided)
    }

    fn changed(&self, command: &AclCommand, when: When) -> Result<AclDecision, AclError> {
        match command {
            AclCommand::Enable { default, created } => Ok(self.enable(*default, *created, when)),
            AclCommand::Disable if !self.enabled() => Ok(AclDecision::default()),
            AclCommand::Disable => {
                let switch = AclSwitch { enabled: false, ..self.switch };
                Ok(single_change(AclChange::Switch(switch)))
            }
            AclCommand::Expire => {
                let ended: Vec<AclId> = self.ended(when.stamp).collect();
                Ok(delete_tokens(&ended))
            }
            AclCommand::KeyListPolicy(is_enabled) => {
                Ok(single_change(AclChange::KeyListPolicy(*is_enabled)))
            }
            _ if !self.enabled() => Err(E::Disabled),
            AclCommand::Bootstrap(_) if self.switch.bootstrapped != 0 => {
                Err(E::Bootstrapped(self.switch.bootstrapped))
            }
            AclCommand::Bootstrap(put) | AclCommand::Reset(put) => self.bootstrap(put, when),
            AclCommand::BeginImport(id) => Ok(single_change(AclChange::LastImport(Some(*id)))),
            AclCommand::PolicyPut(put) => self.put_policy(put, when),
            AclCommand::PolicyDelete(id) => self.delete_policy(*id),
            AclCommand::RolePut(put) => self.put_role(put, when),
            AclCommand::RoleDelete(id) => Ok(match self.role(*id) {
                Some(_) => single_change(AclChange::Role(*id, None)),
                None => AclDecision::default(),
            }),
            AclCommand::TokenPut(put) => self.put_token(put, when),
            AclCommand::TokenDelete(id) | AclCommand::WithdrawToken(id) => match self.token(*id) {
                _ if *id == ANONYMOUS => Err(E::KeepsAnonymous),
                Some(_) => Ok(delete_tokens(&[*id])),
                None => Ok(AclDecision::default()),
            },
            AclCommand::AuthMethod(command) => self.decide_login(command, when),
            AclCommand::NamedTokenPut { name, method, token }
            | AclCommand::ImportToken { name, method, token, .. } => {
                check_length("Name", name.len(), limits::ACL_DESCRIPTION)?;
                let mut decided = match method.clone() {
                    Some(method) => self.decide_login(
                        &AuthMethodCommand::Login { method, token: token.clone() },
                        when,
                    )?,
                    None => self.put_token(token, when)?,
                };
                let name = (!name.is_empty()).then(|| Arc::new(name.clone()));
                decided.changes.push(AclChange::TokenName(token.accessor, name));
                Ok(decided)
            }
        }
    }

    /// Enables ACLs. Tokens, roles and policies from before stay. The built-in policies and the
    /// anonymous token are added where they are missing.
    fn enable(&self, default: DefaultPolicy, created: u64, when: When) -> AclDecision {
        let switch = AclSwitch { enabled: true, default, ..self.switch };
        let mut changes = Vec::new();
        if switch != self.switch {
            changes.push(AclChange::Switch(switch));
        }
        let builtin = |id, name: &str, description: &str, level: &str| AclPolicy {
            id,
            name: name.into(),
            description: description.to_owned(),
            text: builtin_text(level).into(),
            datacenters: Vec::new(),
            create: when.index,
            modified: when.index,
        };
        let all = "Builtin Policy that grants unlimited access";
        let read = "A policy that grants read-only access to all parts of the cluster";
        let builtins = [
            builtin(MANAGEMENT, MANAGEMENT_NAME, all, "write"),
            builtin(READ_ONLY, READ_ONLY_NAME, read, "read"),
        ];
        for policy in builtins.into_iter().filter(|policy| self.policy(policy.id).is_none()) {
            changes.push(AclChange::Policy(policy.id, Some(Arc::new(policy))));
        }
        if self.token(ANONYMOUS).is_none() {
            let token = AclToken {
                accessor: ANONYMOUS,
                digest: Digest([0; 32]),
                description: "Anonymous Token".to_owned(),
                links: Links::default(),
                roles: Vec::new(),
                local: false,
                created,
                ttl: None,
                ends: None,
                create: when.index,
                modified: when.index,
            };
            changes.push(AclChange::Token(ANONYMOUS, Some(Arc::new(token))));
        }
        AclDecision { changes, ..AclDecision::default() }
    }

    fn bootstrap(&self, put: &AclTokenPut, when: When) -> Result<AclDecision, AclError> {
        let links = Links { policies: vec![MANAGEMENT], ..Links::default() };
        let put = AclTokenPut { links, roles: Vec::new(), ttl: None, ..put.clone() };
        let mut decided = self.put_token(&put, when)?;
        let switch = AclSwitch { bootstrapped: when.index, ..self.switch };
        decided.changes.push(AclChange::Switch(switch));
        Ok(decided)
    }

    fn put_policy(&self, put: &PolicyPut, when: When) -> Result<AclDecision, AclError> {
        let old = self.policy(put.id);
        if put.new != old.is_none() {
            return Err(E::NotFound { kind: Kind::Policy, id: put.id });
        }
        if let Some(old) = old.filter(|old| matches!(old.id, MANAGEMENT | READ_ONLY)) {
            let fixed =
                |what: &str| Err(E::FixedPolicy { what: what.to_owned(), name: old.name.clone() });
            if old.text != put.text {
                return fixed("Rules");
            }
            if !put.datacenters.is_empty() {
                return fixed("Datacenters");
            }
        }
        if when.level < Feature::AclTemplates.level() || !is_policy_name(&put.name) {
            check_name(Kind::Policy, &put.name, limits::ACL_POLICY_NAME, old.map(|old| &old.name))?;
        }
        if self.policy_named(&put.name).is_some_and(|known| known.id != put.id) {
            return Err(E::NameTaken { kind: Kind::Policy, name: put.name.clone() });
        }
        check_length("Rules", put.text.len(), limits::ACL_RULES)?;
        check_length("Description", put.description.len(), limits::ACL_DESCRIPTION)?;
        policy::parse(&put.text).map_err(|error| E::Rules(error.to_string()))?;
        check_count(put.new, self.policies.len(), limits::ACL_POLICIES)?;
        let row = Arc::new(AclPolicy {
            id: put.id,
            name: put.name.clone(),
            description: put.description.clone(),
            text: put.text.clone(),
            datacenters: put.datacenters.clone(),
            create: old.map_or(when.index, |old| old.create),
            modified: when.index,
        });
        let decided = single_change(AclChange::Policy(put.id, Some(row.clone())));
        Ok(AclDecision { row: Some(AclRow::Policy(row)), ..decided })
    }

    fn delete_policy(&self, id: AclId) -> Result<AclDecision, AclError> {
        match self.policy(id) {
            Some(policy) if matches!(id, MANAGEMENT | READ_ONLY) => {
                Err(E::KeepsPolicy(policy.name.clone()))
            }
            Some(_) => Ok(single_change(AclChange::Policy(id, None))),
            None => Ok(AclDecision::default()),
        }
    }

    fn put_role(&self, put: &RolePut, when: When) -> Result<AclDecision, AclError> {
        let old = self.role(put.id);
        if put.new != old.is_none() {
            return Err(E::NotFound { kind: Kind::Role, id: put.id });
        }
        check_name(Kind::Role, &put.name, limits::ACL_ROLE_NAME, old.map(|old| &old.name))?;
        if self.role_named(&put.name).is_some_and(|known| known.id != put.id) {
            return Err(E::NameTaken { kind: Kind::Role, name: put.name.clone() });
        }
        check_length("Description", put.description.len(), limits::ACL_DESCRIPTION)?;
        self.check_links(&put.links, when)?;
        check_count(put.new, self.roles.len(), limits::ACL_ROLES)?;
        let row = Arc::new(AclRole {
            id: put.id,
            name: put.name.clone(),
            description: put.description.clone(),
            links: put.links.clone(),
            create: old.map_or(when.index, |old| old.create),
            modified: when.index,
        });
        let decided = single_change(AclChange::Role(put.id, Some(row.clone())));
        Ok(AclDecision { row: Some(AclRow::Role(row)), ..decided })
    }

    pub(super) fn put_token(&self, put: &AclTokenPut, when: When) -> Result<AclDecision, AclError> {
        let old = self.token(put.accessor);
        let (digest, sealed) = match (&put.secret, old) {
            (None, None) => return Err(E::NoToken(put.accessor)),
            (Some(_), Some(_)) => return Err(E::AccessorTaken),
            (Some(SecretId::Open(_)), _) => return Err(E::Unsealed),
            (Some(SecretId::Sealed { digest, .. }), _) if self.digests.contains_key(digest) => {
                return Err(E::SecretTaken);
            }
            (Some(SecretId::Sealed { digest, sealed }), None) => (*digest, Some(sealed.clone())),
            (None, Some(old)) => (old.digest, None),
        };
        if old.is_some_and(|old| put.ttl.is_some_and(|ttl| old.ttl != Some(ttl))) {
            return Err(E::FixedToken);
        }
        check_length("Description", put.description.len(), limits::ACL_DESCRIPTION)?;
        self.check_links(&put.links, when)?;
        check_length("Roles", put.roles.len(), limits::ACL_LINKS)?;
        if let Some(unknown) = put.roles.iter().find(|id| self.role(**id).is_none()) {
            return Err(E::NoRole(*unknown));
        }
        check_count(old.is_none(), self.tokens.len(), limits::ACL_TOKENS)?;
        let row = Arc::new(AclToken {
            accessor: put.accessor,
            digest,
            description: put.description.clone(),
            links: put.links.clone(),
            roles: put.roles.clone(),
            local: old.map_or(put.local, |old| old.local),
            created: old.map_or(put.created, |old| old.created),
            ttl: old.map_or(put.ttl, |old| old.ttl),
            ends: match old {
                Some(old) => old.ends,
                None => put.ttl.map(|ttl| when.stamp.plus(ttl)),
            },
            create: old.map_or(when.index, |old| old.create),
            modified: when.index,
        });
        let changes = vec![AclChange::Token(put.accessor, Some(row.clone()))];
        let secrets = sealed.map(|sealed| (put.accessor, Some(sealed))).into_iter().collect();
        Ok(AclDecision { changes, secrets, row: Some(AclRow::Token(row)) })
    }

    fn check_links(&self, links: &Links, when: When) -> Result<(), AclError> {
        let Links { policies, services, nodes } = links;
        check_length("Policies", policies.len(), limits::ACL_LINKS)?;
        check_length("ServiceIdentities", services.len(), limits::ACL_LINKS)?;
        check_length("NodeIdentities", nodes.len(), limits::ACL_LINKS)?;
        if let Some(unknown) = policies.iter().find(|id| self.policy(**id).is_none()) {
            return Err(E::NoPolicy(*unknown));
        }
        let services = services.iter().filter(|identity| {
            when.level < Feature::AclTemplates.level() || !is_template(&identity.name)
        });
        let services = services.map(|identity| ("Service", &identity.name));
        let nodes = nodes.iter().map(|identity| ("Node", &identity.name));
        for (kind, name) in services.chain(nodes) {
            if !is_plain(name) || name.len() > limits::ACL_ROLE_NAME {
                return Err(E::BadIdentity { kind: kind.to_owned(), name: name.clone() });
            }
        }
        Ok(())
    }
}

pub(super) fn single_change(change: AclChange) -> AclDecision {
    AclDecision { changes: vec![change], ..AclDecision::default() }
}

pub(super) fn delete_tokens(tokens: &[AclId]) -> AclDecision {
    let changes = tokens.iter().map(|id| AclChange::Token(*id, None)).collect();
    let secrets = tokens.iter().map(|id| (*id, None)).collect();
    AclDecision { changes, secrets, row: None }
}

/// Returns whether Consul accepts the name for a role, a service or a node.
pub fn is_plain(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_')
}

pub fn is_policy_name(name: &str) -> bool {
    name.len() <= limits::ACL_POLICY_NAME
        && !name.starts_with('/')
        && !name.starts_with("builtin/")
        && is_plain(&name.replacen('/', "", 1))
}

fn is_template(link: &str) -> bool {
    Template::of_link(link).is_some_and(|(template, name)| {
        template.accepts(name) && name.len() <= limits::ACL_ROLE_NAME
    })
}

/// Checks a name. One that has not changed is accepted, whatever it contains.
pub(super) fn check_name(
    kind: Kind,
    name: &str,
    max: usize,
    old: Option<&Arc<str>>,
) -> Result<(), AclError> {
    match name {
        "" => Err(E::NoName(kind)),
        name if old.is_some_and(|old| **old == *name) => Ok(()),
        name if name.len() > max || !is_plain(name) => Err(E::BadName(kind)),
        _ => Ok(()),
    }
}

pub(super) fn check_length(what: &str, len: usize, max: usize) -> Result<(), AclError> {
    if len > max { Err(E::TooLong { what: what.to_owned(), len, max }) } else { Ok(()) }
}

pub(super) fn check_count(new: bool, known: usize, max: usize) -> Result<(), AclError> {
    if new && known >= max { Err(E::TooMany(max)) } else { Ok(()) }
}

/// Returns the rules of a built-in policy, as Consul writes them. `mesh` and `peering` are left
/// out, because Consul's text does not name them.
fn builtin_text(level: &str) -> String {
    let mut text = String::from("\n");
    let later = |resource: &Resource| matches!(resource, Resource::Mesh | Resource::Peering);
    for resource in Resource::ALL.into_iter().filter(|resource| !later(resource)) {
        let name = resource.name();
        let rule = if resource.is_whole() {
            format!("{name} = \"{level}\"\n")
        } else {
            let mesh = match name {
                "service" => format!("\n\tintentions = \"{level}\""),
                _ => String::new(),
            };
            format!("{name}_prefix \"\" {{\n\tpolicy = \"{level}\"{mesh}\n}}\n")
        };
        text.push_str(&rule);
    }
    text.truncate(text.trim_end().len());
    text
}
