//! The agent's own ACL tokens, used for callers without a token. Other agents get such a token only
//! as a caller's credential.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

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
pub struct OwnTokens {
    tokens: Arc<Mutex<BTreeMap<OwnToken, Arc<str>>>>,
    changes: watch::Sender<()>,
}

impl fmt::Debug for OwnTokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OwnTokens(redacted)")
    }
}

impl OwnTokens {
    pub fn get(&self, kind: OwnToken) -> Option<Arc<str>> {
        self.tokens.lock().get(&kind).cloned()
    }

    /// Sets a token until the agent stops. An empty token removes it.
    pub fn set(&self, kind: OwnToken, token: &str) {
        let mut tokens = self.tokens.lock();
        match token {
            "" => tokens.remove(&kind),
            token => tokens.insert(kind, token.into()),
        };
        self.changes.send_replace(());
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }
}
