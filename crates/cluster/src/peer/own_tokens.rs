//! The agent's own ACL tokens, used for callers without a token. Other agents get such a token only
//! as a caller's credential.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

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
