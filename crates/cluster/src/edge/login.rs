//! Asks a server about the credentials of this agent's clients.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};
use zeroize::Zeroizing;

use remora_access::Caller;
use remora_lifecycle::Backoff;
use remora_model::{AclId, limits};

use super::Edge;
use crate::peer::calls::{self, Call};
use crate::peer::error::ReadError;
use crate::peer::messages::auth::{
    JwtLogin, JwtLoginError, LoggedIn, LoginError, Secret, TokenInfo,
};

/// Minimum and maximum backoff before the upstream is asked again.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(200));

impl Edge {
    /// Asks a server which caller a login token stands for.
    pub async fn resolve_token(&self, token: &str) -> Result<TokenInfo, ReadError> {
        self.ask_with_retry(&calls::resolve_token(Secret::copy_of(token)))
            .await
            .ok_or(ReadError::NoLeader)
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
    pub async fn log_in(&self, login: JwtLogin) -> Result<LoggedIn, JwtLoginError> {
        self.ask_upstream(&calls::jwt_login(login)).await.unwrap_or(Err(JwtLoginError::NoLeader))
    }

    /// Returns the secret of a token, if the token that the caller has sent may read it.
    pub async fn reveal(&self, accessor: AclId, sent: &Caller) -> Option<Zeroizing<String>> {
        let Caller::UnresolvedToken(token) = sent else { return None };
        let call = calls::read_token_secret(accessor, Secret::copy_of(token));
        self.ask_with_retry(&call).await.flatten().map(|secret| secret.0)
    }

    /// Sends a request that contains a secret, without retries. An agent with policies sends the
    /// request to a server, so that no relay can read it.
    pub async fn ask_upstream<T>(&self, call: &Call<T>) -> Option<T> {
        if self.has_policies() {
            self.ask_server(call, limits::LEADER_TIMEOUT).await
        } else {
            self.call_upstream(call, limits::LEADER_TIMEOUT).await
        }
    }

    /// Like `ask_upstream`, but retries with backoff until a timeout. The request must be safe to
    /// repeat.
    async fn ask_with_retry<T>(&self, call: &Call<T>) -> Option<T> {
        let deadline = Instant::now() + limits::LEADER_TIMEOUT;
        let mut pauses = Backoff::new(BACKOFF.0, BACKOFF.1);
        loop {
            if let Some(response) = timeout_at(deadline, self.ask_upstream(call)).await.ok()? {
                return Some(response);
            }
            if Instant::now() >= deadline {
                return None;
            }
            sleep(pauses.next_delay()).await;
        }
    }
}
