//! Asks a server about the credentials of this agent's clients.

use std::time::Duration;

use futures::FutureExt as _;

use remora_access::Caller;
use remora_model::limits;

use super::Edge;
use crate::membership::login::{AuthenticatedCaller, Credential, caller_of_secret};
use crate::peer::calls;
use crate::peer::error::ReadError;
use crate::peer::messages::auth::Secret;

/// Timeout of one attempt. A server may have to wait for a leader, or for its turn to hash.
pub const TIMEOUT: Duration = limits::LEADER_TIMEOUT;

impl Edge {
    /// Returns the caller that a client of this agent has authenticated as.
    pub async fn authenticate(
        &self,
        credential: &Credential,
    ) -> Result<AuthenticatedCaller, ReadError> {
        // A server does not trust an edge's listener to verify client certificates.
        let Credential::Token(token) = credential else { return Ok(AuthenticatedCaller::nobody()) };
        if token.len() > limits::ACCESS_TOKEN {
            return Ok(AuthenticatedCaller::known(Caller::InvalidToken));
        }
        let caller = match self.token_cache.caller(token) {
            Some(caller) => caller,
            // Every agent has the digests of token secrets. Login tokens, which contain a dot, are
            // verified by servers.
            None if !token.contains('.') => caller_of_secret(token),
            None => self.resolve_token(token).boxed().await?,
        };
        Ok(AuthenticatedCaller { caller, sent: Caller::UnresolvedToken(token.clone()) })
    }

    /// Asks a server which caller a login token stands for, and caches the response.
    async fn resolve_token(&self, token: &str) -> Result<Caller, ReadError> {
        let call = calls::resolve_token(Secret::copy_of(token));
        let mut token_info =
            self.call_with_retry(&call, TIMEOUT).await.ok_or(ReadError::NoLeader)?;
        // The agent asks again before the token expires, which tells the server that it is in use.
        token_info.left /= 2;
        self.token_cache.insert(token, &token_info);
        Ok(token_info.caller)
    }
}
