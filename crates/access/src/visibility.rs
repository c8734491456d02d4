//! Which rows of the catalog a caller may see, cached until tokens or policies change.

use std::fmt;

use remora_model::{AclId, Index};

use super::authorizer::{Caller, Scope};
use super::effective_rules::EffectiveRules;
use super::rule::{Level, Resource};

/// The cache key of a [`Visibility`], which stays valid while the key is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum CacheKey {
    /// ACLs are disabled, and users and roles do not restrict the catalog.
    #[default]
    Open,
    /// The caller's credentials are invalid.
    InvalidToken,
    /// The rules of a token, or of the anonymous one, at that index of the ACL tables.
    Token(Option<AclId>, Index),
}

/// Which nodes and services a caller may see.
#[derive(Clone, Default)]
pub struct Visibility {
    cache_key: CacheKey,
    /// None: everything is visible, or nothing if the token is invalid.
    grants: Option<EffectiveRules>,
    /// A second visibility, which must include a row as well.
    limit: Option<Box<Visibility>>,
}

impl fmt::Debug for Visibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Visibility({:?})", self.cache_key)
    }
}

impl Visibility {
    /// Returns whether everything is visible.
    pub fn is_open(&self) -> bool {
        self.cache_key == CacheKey::Open && self.limit.is_none()
    }

    /// Also hides what `other` hides, in place of an earlier limit.
    pub fn limit_to(&mut self, other: Visibility) {
        self.limit = Some(Box::new(other));
    }

    /// Returns the visibility of the catalog of a linked datacenter. `None` is the own datacenter.
    pub fn in_link(&self, datacenter: Option<&str>) -> Visibility {
        let Some(name) = datacenter else { return self.clone() };
        Visibility {
            cache_key: self.cache_key,
            grants: self.grants.as_ref().map(|grants| grants.in_link(name)),
            limit: self.limit.as_ref().map(|limit| Box::new(limit.in_link(datacenter))),
        }
    }

    pub fn service(&self, name: &str) -> bool {
        self.sees(Resource::Service, name)
    }

    pub fn node(&self, name: &str) -> bool {
        self.sees(Resource::Node, name)
    }

    pub fn query(&self, name: &str) -> bool {
        self.sees(Resource::Query, name)
    }

    fn sees(&self, resource: Resource, name: &str) -> bool {
        match &self.grants {
            _ if self.limit.as_ref().is_some_and(|limit| !limit.sees(resource, name)) => false,
            Some(grants) => grants.allows(resource, name.as_bytes(), Level::Read),
            None => self.cache_key == CacheKey::Open,
        }
    }
}

impl Scope<'_> {
    /// Returns the caller's visibility of the catalog, or `None` if the cached value `known` is
    /// still valid.
    pub fn visibility(&self, caller: &Caller, known: &Visibility) -> Option<Visibility> {
        let token = match caller {
            Caller::TokenHash(digest) => self.acl.held(digest, self.now),
            _ => None,
        };
        let index = self.acl.switch().index;
        let cache_key = match (caller, token) {
            _ if !self.acl.enabled() => CacheKey::Open,
            (Caller::Host(_), _) => CacheKey::Open,
            (_, Some(token)) => CacheKey::Token(Some(token.accessor), index),
            (Caller::User { .. }, None) => match self.authorizer(caller) {
                Ok(root) if root.is_unrestricted() => CacheKey::Open,
                Ok(_) => CacheKey::Token(None, index),
                Err(_) => CacheKey::InvalidToken,
            },
            (Caller::Nobody, None) => CacheKey::Token(None, index),
            _ => CacheKey::InvalidToken,
        };
        if cache_key == known.cache_key {
            return None;
        }
        let by_token = matches!(cache_key, CacheKey::Token(..));
        let grants =
            || self.acl.effective_rules(token.map(|token| &**token), self.accounts.enabled());
        Some(Visibility { cache_key, grants: by_token.then(grants), limit: None })
    }
}
