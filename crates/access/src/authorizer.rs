//! The authorizer: decides whether a caller may do something.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use remora_model::{AclId, ClusterTime, Digest, KeyRange};

use super::acl::Acl;
use super::effective_rules::EffectiveRules;
use super::key_parts;
use super::route_permission::Area;
use super::rule::{Level, Resource, Rules};
use super::users::{User, UserTable};

/// The identity behind a request. It is replicated with a proposed command, and authorized when the
/// command is applied.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Caller {
    /// The request has no credentials.
    Nobody,
    /// A token that no server has verified yet. An edge forwards it to a server.
    UnresolvedToken(Arc<str>),
    /// The token of the request is invalid.
    InvalidToken,
    /// A user that has authenticated to a server.
    User {
        name: Arc<str>,
        /// The generation of the password that it authenticated with. None: it used a certificate.
        generation: Option<u64>,
    },
    /// The request has the secret with that digest.
    TokenHash(Digest),
    /// A client of the control socket of the agent with this name. It cannot be encoded or decoded,
    /// so no other agent can be made to believe it.
    #[serde(skip)]
    Host(Arc<str>),
}

impl fmt::Debug for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Caller::Nobody => f.write_str("Nobody"),
            Caller::UnresolvedToken(_) => f.write_str("UnresolvedToken(redacted)"),
            Caller::InvalidToken => f.write_str("InvalidToken"),
            Caller::User { name, generation } => write!(f, "User({name:?}, {generation:?})"),
            Caller::TokenHash(digest) => write!(f, "TokenHash({digest})"),
            Caller::Host(node) => write!(f, "Host({node:?})"),
        }
    }
}

/// Why a request is denied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Denied {
    #[error("authentication required: no token or user name in the request")]
    Nobody,
    #[error("the token is invalid or has expired")]
    Token,
    #[error("permission denied")]
    Permission,
    #[error("permission denied: {0}")]
    MissingPermission(Arc<MissingPermission>),
}

/// The permission that a token lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingPermission {
    /// None: the anonymous token.
    pub token: Option<AclId>,
    pub resource: Resource,
    pub level: Level,
    pub name: String,
}

impl fmt::Display for MissingPermission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.token {
            Some(id) => write!(f, "token with AccessorID '{id}' lacks permission ")?,
            None => f.write_str("anonymous token lacks permission ")?,
        }
        write!(f, "'{}:{}'", self.resource.name(), self.level)?;
        if !self.name.is_empty() {
            write!(f, " on {:?}", self.name)?;
        }
        if self.token.is_none() {
            f.write_str(
                ". The anonymous token is used implicitly when a request does not specify a token.",
            )?;
        }
        Ok(())
    }
}

/// The permission that an operation requires.
#[derive(Debug, Clone, Copy)]
pub enum RequiredPermission<'a> {
    /// To be any user, or to have a token.
    User,
    /// To have the role root, or a token that may write ACLs.
    Root,
    /// Like `Root`, or to have a token with the rule `backup = "read"`.
    Backup,
    Read(&'a KeyRange),
    Write(&'a KeyRange),
    /// To be that user, or root.
    Oneself(&'a str),
    /// To have that role, or root.
    RoleOf(&'a str),
    /// A permission that ACL rules grant. Users have those that users and roles do not restrict.
    Rule(Resource, &'a str, Level),
}

/// Everything that an authorization depends on, at one point in time.
#[derive(Debug, Clone, Copy)]
pub struct Scope<'a> {
    pub accounts: &'a UserTable,
    pub acl: &'a Acl,
    pub now: ClusterTime,
}

/// Decides what one caller may do.
#[derive(Debug, Clone)]
pub struct Authorizer<'a>(CallerState<'a>);

#[derive(Debug, Clone)]
enum CallerState<'a> {
    All,
    /// Not a known user. `anonymous_rules`: the rules of the anonymous token, if ACLs are enabled.
    Unauthenticated {
        why: Denied,
        anonymous_rules: Option<EffectiveRules>,
    },
    User {
        accounts: &'a UserTable,
        name: &'a str,
        user: &'a User,
        anonymous_rules: Option<EffectiveRules>,
    },
    Token(EffectiveRules),
}

impl<'a> Scope<'a> {
    /// Returns whether both users and ACLs are disabled, so that no request needs credentials.
    pub fn is_open(&self) -> bool {
        !self.accounts.enabled() && !self.acl.enabled()
    }

    /// Returns the caller's authorizer. The caller need not be a known user, because some
    /// operations may be open to all. Returns an error if the credentials are invalid: the caller
    /// may then do nothing.
    pub fn authorizer_or_anonymous(&self, caller: &'a Caller) -> Result<Authorizer<'a>, Denied> {
        if self.is_open() {
            return Ok(Authorizer(CallerState::All));
        }
        let (users, tokens) = (self.accounts.enabled(), self.acl.enabled());
        let anonymous = || self.acl.effective_rules(None, users);
        let unauthenticated = |why| {
            let anonymous_rules = tokens.then(anonymous);
            Ok(Authorizer(CallerState::Unauthenticated { why, anonymous_rules }))
        };
        match caller {
            Caller::Host(node) => Ok(Authorizer(CallerState::Token(host_rules(node, users)))),
            Caller::Nobody if users => unauthenticated(Denied::Nobody),
            Caller::Nobody => Ok(Authorizer(CallerState::Token(anonymous()))),
            Caller::TokenHash(digest) if tokens => {
                let token = self.acl.held(digest, self.now).ok_or(Denied::Token)?;
                Ok(Authorizer(CallerState::Token(self.acl.effective_rules(Some(token), users))))
            }
            Caller::UnresolvedToken(_) | Caller::InvalidToken | Caller::TokenHash(_) if tokens => {
                Err(Denied::Token)
            }
            Caller::UnresolvedToken(_) | Caller::InvalidToken | Caller::TokenHash(_) => {
                unauthenticated(Denied::Token)
            }
            Caller::User { generation: None, .. } if !users => {
                Ok(Authorizer(CallerState::Token(anonymous())))
            }
            Caller::User { .. } if !users => Err(Denied::Token),
            Caller::User { name, generation } => match self.user(name, *generation) {
                Ok(user) if user.is_root() => Ok(Authorizer(CallerState::All)),
                Ok(user) => {
                    let (accounts, anonymous_rules) = (self.accounts, tokens.then(anonymous));
                    Ok(Authorizer(CallerState::User { accounts, name, user, anonymous_rules }))
                }
                Err(Denied::Token) if tokens => Err(Denied::Token),
                Err(why) => unauthenticated(why),
            },
        }
    }

    /// Like [`Scope::authorizer_or_anonymous`], but also returns an error for a caller that has not
    /// authenticated.
    pub fn authorizer(&self, caller: &'a Caller) -> Result<Authorizer<'a>, Denied> {
        match self.authorizer_or_anonymous(caller)? {
            Authorizer(CallerState::Unauthenticated { why, .. }) => Err(why),
            authorizer => Ok(authorizer),
        }
    }

    /// Checks one permission of a caller.
    pub fn authorize(&self, caller: &Caller, need: RequiredPermission<'_>) -> Result<(), Denied> {
        self.authorizer_or_anonymous(caller)?.may(need)
    }

    fn user(&self, name: &str, generation: Option<u64>) -> Result<&'a User, Denied> {
        match (self.accounts.user(name), generation) {
            (Some(user), Some(generation)) if user.generation != generation => Err(Denied::Token),
            (Some(user), _) => Ok(user),
            (None, Some(_)) => Err(Denied::Token),
            // The certificate names an unknown user.
            (None, None) => Err(Denied::Permission),
        }
    }
}

impl Authorizer<'_> {
    /// Returns the authorizer for the catalog of a linked datacenter. `None` is the own datacenter.
    pub fn in_link(mut self, datacenter: Option<&str>) -> Self {
        let rules = match &mut self.0 {
            CallerState::All => None,
            CallerState::Token(rules) => Some(rules),
            CallerState::Unauthenticated { anonymous_rules, .. }
            | CallerState::User { anonymous_rules, .. } => anonymous_rules.as_mut(),
        };
        if let Some((rules, datacenter)) = rules.zip(datacenter) {
            *rules = rules.in_link(datacenter);
        }
        self
    }

    /// Checks one permission.
    pub fn may(&self, need: RequiredPermission<'_>) -> Result<(), Denied> {
        match (&self.0, need) {
            (CallerState::All, _) => Ok(()),
            (CallerState::Token(grants), _) => check_token(grants, need),
            // Users and roles do not restrict the catalog.
            (
                CallerState::Unauthenticated { anonymous_rules, .. }
                | CallerState::User { anonymous_rules, .. },
                RequiredPermission::Rule(resource, _, level),
            ) if Area::of(resource, level) == Area::Catalog => {
                anonymous_rules.as_ref().map_or(Ok(()), |grants| check_token(grants, need))
            }
            (CallerState::Unauthenticated { why, .. }, _) => Err(why.clone()),
            (CallerState::User { accounts, name, user, .. }, need) => {
                if user_may(accounts, name, user, need) { Ok(()) } else { Err(Denied::Permission) }
            }
        }
    }

    /// Checks a [`RequiredPermission::Rule`].
    pub fn check_rule(&self, resource: Resource, name: &str, level: Level) -> Result<(), Denied> {
        self.may(RequiredPermission::Rule(resource, name, level))
    }

    /// Returns whether the caller may read the named thing, and so sees it in lists.
    pub fn sees(&self, resource: Resource, name: &str) -> bool {
        let need = RequiredPermission::Rule(resource, name, Level::Read);
        match &self.0 {
            CallerState::All => true,
            CallerState::Token(grants) => token_may(grants, need),
            _ => self.may(need).is_ok(),
        }
    }

    /// Returns whether no list of the resource hides anything from the caller.
    pub fn sees_all(&self, resource: Resource) -> bool {
        match &self.0 {
            _ if resource == Resource::Key => {
                self.may(RequiredPermission::Read(&KeyRange::prefix(&bytes::Bytes::new()))).is_ok()
            }
            CallerState::Token(grants) => grants.allows_all(resource, Level::Read),
            CallerState::Unauthenticated { anonymous_rules: Some(grants), .. }
            | CallerState::User { anonymous_rules: Some(grants), .. }
                if Area::of(resource, Level::Read) == Area::Catalog =>
            {
                grants.allows_all(resource, Level::Read)
            }
            // Without rules, the name makes no difference.
            _ => self.sees(resource, ""),
        }
    }

    /// Returns whether the caller has `level` on at least one name of the resource.
    pub fn may_any(&self, resource: Resource, level: Level) -> bool {
        match (&self.0, Area::of(resource, level)) {
            (CallerState::All, _) => true,
            (CallerState::Token(grants), _) => grants.allows_any(resource, level),
            (
                CallerState::Unauthenticated { anonymous_rules, .. }
                | CallerState::User { anonymous_rules, .. },
                Area::Catalog,
            ) => anonymous_rules.as_ref().is_none_or(|grants| grants.allows_any(resource, level)),
            (CallerState::User { accounts, user, .. }, Area::Keys) => {
                accounts.has_any_key(user, level == Level::Write)
            }
            _ => false,
        }
    }

    /// Returns whether a key belongs in the caller's result. A token sees the keys that it may
    /// read. A user may read the whole range, or the request was denied before.
    pub fn sees_key(&self, key: &[u8]) -> bool {
        match &self.0 {
            CallerState::Token(grants) => grants.allows(Resource::Key, key, Level::Read),
            _ => true,
        }
    }

    /// Returns whether the key list policy forbids the caller to list this prefix, or this key.
    pub fn lacks_list(&self, name: &[u8]) -> bool {
        matches!(&self.0, CallerState::Token(grants) if grants.key_list_policy && !grants.allows(Resource::Key, name, Level::List))
    }

    /// Splits a range into parts, in order. The caller has the same permissions for all keys of a
    /// part as for the key at which it begins.
    pub fn split_keys(&self, range: &KeyRange) -> Vec<KeyRange> {
        match &self.0 {
            CallerState::Token(grants) => key_parts::split(range, grants.key_edges()),
            CallerState::User { accounts, user, .. } => {
                key_parts::split(range, accounts.key_edges(user))
            }
            CallerState::All | CallerState::Unauthenticated { .. } => vec![range.clone()],
        }
    }

    /// Returns whether ACL rules apply to the caller, so that lists of keys are filtered.
    pub fn uses_acl_rules(&self) -> bool {
        matches!(self.0, CallerState::Token(_))
    }

    /// Returns whether the caller may do everything.
    pub fn is_unrestricted(&self) -> bool {
        matches!(self.0, CallerState::All)
    }

    /// Returns the caller's token, if ACL rules apply to it.
    pub fn token(&self) -> Option<AclId> {
        match &self.0 {
            CallerState::Token(grants) => grants.holder,
            _ => None,
        }
    }
}

/// Returns the rights at an agent's control socket: to read what the agent holds, and to control the
/// agent. Changes are made in the agent's own name, so its join token limits them.
fn host_rules(node: &str, users_enabled: bool) -> EffectiveRules {
    let rules = Rules::default()
        .with_prefix(Resource::Key, "", Level::Read)
        .with_prefix(Resource::Node, "", Level::Read)
        .with_prefix(Resource::Operator, "", Level::Read)
        .with_prefix(Resource::Service, "", Level::Write)
        .with(Resource::Node, node, Level::Write)
        .with(Resource::Agent, node, Level::Write);
    EffectiveRules { rules: vec![Arc::new(rules)], users_enabled, ..EffectiveRules::default() }
}

fn user_may(accounts: &UserTable, name: &str, user: &User, need: RequiredPermission<'_>) -> bool {
    match need {
        RequiredPermission::User => true,
        RequiredPermission::Root | RequiredPermission::Backup => false,
        RequiredPermission::Read(range) => accounts.reads(user, range),
        RequiredPermission::Write(range) => accounts.writes(user, range),
        RequiredPermission::Oneself(other) => name == other,
        RequiredPermission::RoleOf(role) => user.roles.contains(role),
        RequiredPermission::Rule(Resource::Key, key, level) => {
            let range = KeyRange::one(key.as_bytes().to_vec().into());
            match level {
                Level::Write => accounts.writes(user, &range),
                _ => accounts.reads(user, &range),
            }
        }
        // The keys that the session holds are authorized where the session is destroyed or renewed.
        RequiredPermission::Rule(Resource::Session, ..) => true,
        RequiredPermission::Rule(..) => false,
    }
}

fn token_may(grants: &EffectiveRules, need: RequiredPermission<'_>) -> bool {
    match need {
        RequiredPermission::User => {
            let opened = grants.default_allow && !grants.users_enabled;
            !grants.is_anonymous() || opened
        }
        RequiredPermission::Backup if grants.rules.iter().any(|rules| rules.reads_backups) => true,
        // A token that may write ACLs can grant itself everything. Consul calls that management.
        RequiredPermission::Root
        | RequiredPermission::Backup
        | RequiredPermission::Oneself(_)
        | RequiredPermission::RoleOf(_) => grants.allows(Resource::Acl, b"", Level::Write),
        RequiredPermission::Read(range) => grants.allows_range(range, grants.read_level(range)),
        RequiredPermission::Write(range) => grants.allows_range(range, Level::Write),
        RequiredPermission::Rule(resource, name, level) => {
            grants.allows(resource, name.as_bytes(), level)
        }
    }
}

/// Like [`token_may`], and reports the permission that is missing.
fn check_token(grants: &EffectiveRules, need: RequiredPermission<'_>) -> Result<(), Denied> {
    if token_may(grants, need) {
        return Ok(());
    }
    let text = |range: &KeyRange| String::from_utf8_lossy(&range.key).into_owned();
    let (resource, level, name) = match need {
        RequiredPermission::User => return Err(Denied::Permission),
        RequiredPermission::Root
        | RequiredPermission::Backup
        | RequiredPermission::Oneself(_)
        | RequiredPermission::RoleOf(_) => (Resource::Acl, Level::Write, String::new()),
        RequiredPermission::Read(range) => (Resource::Key, grants.read_level(range), text(range)),
        RequiredPermission::Write(range) => (Resource::Key, Level::Write, text(range)),
        RequiredPermission::Rule(resource, name, level) => (resource, level, name.to_owned()),
    };
    let missing = MissingPermission { token: grants.holder, resource, level, name };
    Err(Denied::MissingPermission(Arc::new(missing)))
}
