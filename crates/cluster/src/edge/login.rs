//! Asks a server about the credentials of this agent's clients.

use std::time::Duration;

use futures::FutureExt as _;
use tokio::time::{Instant, sleep, timeout_at};
use zeroize::Zeroizing;

use remora_access::Caller;
use remora_lifecycle::Backoff;
use remora_model::{AclId, CallError, limits};

use super::Edge;
use crate::membership::login::{AuthenticatedCaller, Credential, caller_of_secret};
use crate::peer::calls::{self, Call, RequestError};
use crate::peer::error::ReadError;
use crate::peer::messages::auth::{JwtLogin, JwtLoginError, LoggedIn, LoginError, Secret};

/// Minimum and maximum backoff before the upstream is asked again.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(200));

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
        let mut token_info = self.ask_with_retry(&call).await.ok_or(ReadError::NoLeader)?;
        // The agent asks again before the token expires, which tells the server that it is in use.
        token_info.left /= 2;
        self.token_cache.insert(token, &token_info);
        Ok(token_info.caller)
    }

    pub async fn login(
        &self,
        name: &str,
        password: Zeroizing<String>,
    ) -> Result<String, LoginError> {
        let call = calls::login(name.to_owned(), Secret(password));
        let token = self.ask_with_retry(&call).await.unwrap_or(Err(LoginError::NoLeader))?;
        Ok(token.0.to_string())
    }

    /// Logs a program in by its JWT. The request is not retried: each login creates a token.
    pub async fn jwt_login(&self, login: JwtLogin) -> Result<LoggedIn, JwtLoginError> {
        self.ask_upstream(&calls::jwt_login(login)).await.unwrap_or(Err(JwtLoginError::NoLeader))
    }

    /// Returns the secret of a token, if the token that the caller has sent may read it.
    pub async fn reveal(&self, accessor: AclId, sent: &Caller) -> Option<Zeroizing<String>> {
        let Caller::UnresolvedToken(token) = sent else { return None };
        let call = calls::read_token_secret(accessor, Secret::copy_of(token));
        self.ask_with_retry(&call).await.flatten().map(|secret| secret.0)
    }

    /// Sends a request that contains a secret, at most once. An agent with policies sends the
    /// request to a server, so that no relay can read it.
    pub async fn ask_upstream<T>(&self, call: &Call<T>) -> Option<T> {
        let deadline = Instant::now() + limits::LEADER_TIMEOUT;
        let mut pauses = Backoff::new(BACKOFF.0, BACKOFF.1);
        while Instant::now() < deadline {
            if let Some(addr) =
                if self.has_policies() { self.server_addr() } else { self.upstream_addr() }
            {
                match call.send_traced(&self.pool, addr, limits::LEADER_TIMEOUT).await {
                    Err(RequestError::Call(CallError::NotSent(_))) => self.avoid_server(addr),
                    response => return response.ok(),
                }
            }
            sleep(pauses.next_delay()).await;
        }
        None
    }

    /// Like `ask_upstream`, but retries with backoff until a timeout. The request must be safe to
    /// repeat.
    async fn ask_with_retry<T>(&self, call: &Call<T>) -> Option<T> {
        let deadline = Instant::now() + limits::LEADER_TIMEOUT;
        let mut pauses = Backoff::new(BACKOFF.0, BACKOFF.1);
        loop {
            let response = if self.has_policies() {
                timeout_at(deadline, self.ask_server(call, limits::LEADER_TIMEOUT)).await
            } else {
                timeout_at(deadline, self.call_upstream(call, limits::LEADER_TIMEOUT)).await
            };
            if let Some(response) = response.ok()? {
                return Some(response);
            }
            if Instant::now() >= deadline {
                return None;
            }
            sleep(pauses.next_delay()).await;
        }
    }
}
