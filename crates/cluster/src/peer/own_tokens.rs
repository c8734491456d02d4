//! The agent's own ACL tokens, used for callers without a token. Other agents get such a token only
//! as a caller's credential.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

use remora_access::Caller;

use crate::handle::Cluster;
use crate::membership::login;

/// The purpose of one of the agent's own tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OwnToken {
    /// For requests without a token.
    Default,
    /// For DNS queries. Without it, the default token is used.
    Dns,
    /// Accepted because clients set it, but not used: the agent authenticates with its certificate.
    Unused(&'static str),
}

/// The agent's own ACL tokens by purpose. Clones share the tokens.
#[derive(Clone, Default)]
pub struct OwnTokens(Arc<Mutex<BTreeMap<OwnToken, Arc<str>>>>);

impl fmt::Debug for OwnTokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OwnTokens(redacted)")
    }
}

impl OwnTokens {
    pub fn get(&self, kind: OwnToken) -> Option<Arc<str>> {
        self.0.lock().get(&kind).cloned()
    }

    /// Sets a token until the agent stops. An empty token removes it.
    pub fn set(&self, kind: OwnToken, token: &str) {
        let mut tokens = self.0.lock();
        match token {
            "" => tokens.remove(&kind),
            token => tokens.insert(kind, token.into()),
        };
    }
}

impl Cluster {
    pub fn own_token(&self, kind: OwnToken) -> Option<Arc<str>> {
        match kind {
            OwnToken::Dns => self.own.get(kind).or_else(|| self.own.get(OwnToken::Default)),
            kind => self.own.get(kind),
        }
    }

    /// Returns the caller that one of the agent's own tokens stands for: anonymous without a token.
    pub fn own_token_caller(&self, kind: OwnToken) -> Caller {
        self.own_token(kind).map_or(Caller::Nobody, |token| login::caller_of_secret(&token))
    }

    pub fn set_own_token(&self, kind: OwnToken, token: &str) {
        self.own.set(kind, token);
    }
}
