//! Auth methods, by which programs log in with a JWT, the binding rules that say what each gets,
//! and the tokens that such logins made.

use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use remora_model::{AclId, Index, limits};

use super::acl::{Acl, AclChange};
use super::acl_commands::{
    AclDecision, AclRow, AclTokenPut, When, check_count, check_length, check_name, delete_tokens,
    single_change,
};
use super::acl_error::{AclError as E, Kind};
use super::footprint::Tally;
use super::table_diff::{changes, puts};

/// An auth method. Its type is always `jwt`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthMethod {
    pub name: Arc<str>,
    pub display_name: String,
    pub description: String,
    /// The TTL of the tokens that its logins make. None: they last until the client logs out.
    pub token_ttl: Option<Duration>,
    /// `local`, `global` or empty, as the client gave it. It only sets the tokens' `local`,
    /// because a cluster is one datacenter.
    pub locality: String,
    /// JSON like that of Consul's `Config`; `auth_method::Config` parses it.
    pub config: Arc<str>,
    pub create: Index,
    pub modified: Index,
}

/// The kind of object that a binding rule grants. The rule's `bind_name` names the object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BindType {
    Service,
    Node,
    Role,
    Policy,
    /// From feature level 5 on. The bind name is a link to a template.
    TemplatedPolicy,
}

impl BindType {
    const ALL: [BindType; 5] = [
        BindType::Service,
        BindType::Node,
        BindType::Role,
        BindType::Policy,
        BindType::TemplatedPolicy,
    ];

    pub fn word(self) -> &'static str {
        match self {
            BindType::Service => "service",
            BindType::Node => "node",
            BindType::Role => "role",
            BindType::Policy => "policy",
            BindType::TemplatedPolicy => "templated-policy",
        }
    }

    pub fn of(word: &str) -> Option<BindType> {
        BindType::ALL.into_iter().find(|known| known.word() == word)
    }
}

/// A rule that grants an identity, a role or a policy to logins whose claims match.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BindingRule {
    pub id: AclId,
    pub description: String,
    /// The name of its auth method.
    pub method: Arc<str>,
    /// A boolean expression over the claims. Empty: the rule applies to every login.
    pub selector: String,
    pub bind_type: BindType,
    /// May refer to claims, such as `${value.job}`.
    pub bind_name: String,
    pub create: Index,
    pub modified: Index,
}

/// A new auth method, or a change of one. The indexes of the row are ignored.
pub type AuthMethodPut = AuthMethod;

/// A new binding rule (`new`), or a change of one. A change keeps the auth method.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BindingRulePut {
    pub new: bool,
    pub rule: BindingRule,
}

/// A change of auth methods or binding rules, a login, or a logout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthMethodCommand {
    Put(Box<AuthMethodPut>),
    /// Deletes an auth method, its binding rules, and the tokens of its logins.
    Delete(Arc<str>),
    RulePut(Box<BindingRulePut>),
    RuleDelete(AclId),
    /// Makes the token of a login. Only a server proposes it, after it has verified the JWT.
    Login {
        method: Arc<str>,
        token: Box<AclTokenPut>,
    },
    /// Deletes a token that a login made. The client that logs out sends that token.
    Logout(AclId),
}

/// A row put (`Some`) or deleted (`None`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthMethodChange {
    Method(Arc<str>, Option<Arc<AuthMethod>>),
    Rule(AclId, Option<Arc<BindingRule>>),
    /// The token was made by a login with that auth method. The row is deleted with the token.
    Token(AclId, Arc<str>),
}

/// The tables of auth methods, binding rules, and the tokens that logins created.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AuthMethods {
    methods: OrdMap<Arc<str>, Arc<AuthMethod>>,
    rules: OrdMap<AclId, Arc<BindingRule>>,
    tokens: OrdMap<AclId, Arc<str>>,
    /// Derived: the memory of methods and rules.
    pub(super) tally: Tally,
}

impl AuthMethods {
    pub fn method(&self, name: &str) -> Option<&Arc<AuthMethod>> {
        self.methods.get(name)
    }

    /// Returns the auth method that a client means: as in Consul, case does not matter. Earlier
    /// releases stored names that differ only in case; those need their exact spelling.
    pub fn find_method(&self, name: &str) -> Option<&Arc<AuthMethod>> {
        self.method(name).or_else(|| {
            let mut found = self.methods().filter(|known| known.name.eq_ignore_ascii_case(name));
            let first = found.next();
            first.filter(|_| found.next().is_none())
        })
    }

    pub fn methods(&self) -> impl Iterator<Item = &Arc<AuthMethod>> {
        self.methods.values()
    }

    pub fn rule(&self, id: AclId) -> Option<&Arc<BindingRule>> {
        self.rules.get(&id)
    }

    pub fn rules(&self) -> impl Iterator<Item = &Arc<BindingRule>> {
        self.rules.values()
    }

    /// Returns the auth method whose login made the token; none: no login made it.
    pub fn of_token(&self, accessor: AclId) -> Option<&Arc<str>> {
        self.tokens.get(&accessor)
    }

    pub(super) fn changes_since<'a>(
        &'a self,
        old: &'a AuthMethods,
    ) -> impl Iterator<Item = AuthMethodChange> {
        let token = |id, method: Option<Arc<str>>| Some(AuthMethodChange::Token(id, method?));
        changes(&old.methods, &self.methods, AuthMethodChange::Method)
            .chain(changes(&old.rules, &self.rules, AuthMethodChange::Rule))
            .chain(changes(&old.tokens, &self.tokens, token).flatten())
    }

    pub(super) fn changes(&self) -> impl Iterator<Item = AuthMethodChange> {
        let methods = puts(&self.methods, AuthMethodChange::Method);
        let rules = puts(&self.rules, AuthMethodChange::Rule);
        let tokens = self.tokens.iter();
        let tokens = tokens.map(|(id, method)| AuthMethodChange::Token(*id, method.clone()));
        methods.chain(rules).chain(tokens)
    }

    pub(super) fn apply_change(&mut self, change: &AuthMethodChange) {
        match change {
            AuthMethodChange::Method(name, method) => {
                self.tally.put(&mut self.methods, name, method.as_ref());
            }
            AuthMethodChange::Rule(id, rule) => {
                _ = self.tally.put(&mut self.rules, id, rule.as_ref())
            }
            AuthMethodChange::Token(id, method) => {
                self.tokens.insert(*id, method.clone());
            }
        }
    }

    pub(super) fn forget_token(&mut self, accessor: AclId) {
        self.tokens.remove(&accessor);
    }
}

fn change(change: AuthMethodChange) -> AclDecision {
    single_change(AclChange::AuthMethod(change))
}

impl Acl {
    pub(super) fn decide_login(
        &self,
        command: &AuthMethodCommand,
        when: When,
    ) -> Result<AclDecision, E> {
        match command {
            AuthMethodCommand::Put(put) => self.put_method(put, when),
            AuthMethodCommand::Delete(name) => Ok(self.delete_method(name)),
            AuthMethodCommand::RulePut(put) => self.put_rule(put, when),
            AuthMethodCommand::RuleDelete(id) => Ok(match self.auth_methods.rule(*id) {
                Some(_) => change(AuthMethodChange::Rule(*id, None)),
                None => AclDecision::default(),
            }),
            AuthMethodCommand::Login { method, token } => {
                if self.auth_methods.method(method).is_none() {
                    return Err(E::NoMethod(method.clone()));
                }
                let mut decided = self.put_token(token, when)?;
                let made = AuthMethodChange::Token(token.accessor, method.clone());
                decided.changes.push(AclChange::AuthMethod(made));
                Ok(decided)
            }
            AuthMethodCommand::Logout(id) => Ok(delete_tokens(&[*id])),
        }
    }

    fn put_method(&self, put: &AuthMethodPut, when: When) -> Result<AclDecision, E> {
        let old = self.auth_methods.method(&put.name);
        check_name(Kind::AuthMethod, &put.name, limits::ACL_ROLE_NAME, old.map(|old| &old.name))?;
        check_length("Description", put.description.len(), limits::ACL_DESCRIPTION)?;
        check_length("DisplayName", put.display_name.len(), limits::ACL_DESCRIPTION)?;
        check_length("Config", put.config.len(), limits::ACL_RULES)?;
        check_count(old.is_none(), self.auth_methods.methods.len(), limits::ACL_AUTH_METHODS)?;
        let create = old.map_or(when.index, |old| old.create);
        let row = Arc::new(AuthMethod { create, modified: when.index, ..put.clone() });
        let decided = change(AuthMethodChange::Method(put.name.clone(), Some(row.clone())));
        Ok(AclDecision { row: Some(AclRow::AuthMethod(row)), ..decided })
    }

    fn delete_method(&self, name: &Arc<str>) -> AclDecision {
        let AuthMethods { methods, rules, tokens, tally: _ } = &self.auth_methods;
        if !methods.contains_key(name) {
            return AclDecision::default();
        }
        let made: Vec<AclId> =
            tokens.iter().filter(|(_, method)| *method == name).map(|(id, _)| *id).collect();
        let mut decided = delete_tokens(&made);
        let rules = rules.values().filter(|rule| rule.method == *name);
        let rules = rules.map(|rule| AuthMethodChange::Rule(rule.id, None));
        let method = AuthMethodChange::Method(name.clone(), None);
        decided.changes.extend(rules.chain([method]).map(AclChange::AuthMethod));
        decided
    }

    fn put_rule(&self, put: &BindingRulePut, when: When) -> Result<AclDecision, E> {
        let BindingRulePut { new, rule } = put;
        let old = self.auth_methods.rule(rule.id);
        if *new != old.is_none() {
            return Err(E::NotFound { kind: Kind::BindingRule, id: rule.id });
        }
        if old.is_some_and(|old| old.method != rule.method) {
            return Err(E::FixedMethod);
        }
        if self.auth_methods.method(&rule.method).is_none() {
            return Err(E::NoMethod(rule.method.clone()));
        }
        check_length("Description", rule.description.len(), limits::ACL_DESCRIPTION)?;
        check_length("Selector", rule.selector.len(), limits::FILTER)?;
        check_length("BindName", rule.bind_name.len(), limits::ACL_DESCRIPTION)?;
        check_count(*new, self.auth_methods.rules.len(), limits::ACL_BINDING_RULES)?;
        let create = old.map_or(when.index, |old| old.create);
        let row = Arc::new(BindingRule { create, modified: when.index, ..rule.clone() });
        let decided = change(AuthMethodChange::Rule(rule.id, Some(row.clone())));
        Ok(AclDecision { row: Some(AclRow::BindingRule(row)), ..decided })
    }
}
