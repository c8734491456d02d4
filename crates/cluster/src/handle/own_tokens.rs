//! Reads and sets the agent's own ACL tokens.

use std::sync::Arc;

use remora_access::Caller;

use super::Cluster;
use crate::membership::login;
use crate::peer::own_tokens::OwnToken;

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
