//! Authenticates callers, and logs users and programs in.

use std::time::Duration;

use futures::FutureExt;
use tokio::time::{Instant, timeout, timeout_at};
use zeroize::Zeroizing;

use remora_access::{Caller, PasswordHash};
use remora_http::AuditEntry;
use remora_identity::KeyRing;
use remora_model::{AclId, limits};
use remora_state::State;

use super::{Cluster, Consistency};
use crate::membership::login::{self, AuthenticatedCaller, Credential};
use crate::peer::error::ReadError;
use crate::peer::messages::auth::{JwtLogin, JwtLoginError, LoggedIn, LoginError};

/// The user name with which etcd's clients send the secret of an ACL token as their password.
const TOKEN: &str = "token";
/// How long a request with an unknown ACL token waits for this agent to catch up with the leader.
const TOKEN_CATCH_UP: Duration = Duration::from_secs(1);

impl Cluster {
    /// Authenticates a credential. Returns the anonymous caller while neither etcd's auth nor ACLs
    /// are enabled. Before an agent has synced, it cannot know whether they are. Whether the user
    /// still matches the credential is checked later, by the state that authorizes the request.
    pub async fn authenticate(
        &self,
        credential: &Credential,
    ) -> Result<AuthenticatedCaller, ReadError> {
        let requester = self.resolve(credential).await?;
        if self.is_unknown_token(&requester.caller) && self.cluster_status().leader.is_some() {
            // The token may be newer than this agent's state. If the read fails, it stays unknown.
            let _ = timeout(TOKEN_CATCH_UP, self.read(Consistency::Linearizable)).boxed().await;
        }
        AuditEntry::record(|entry| self.audit_caller(entry, &requester.caller));
        Ok(requester)
    }

    /// Returns whether this agent takes registrations although it has not synced. It does if it has
    /// restarted during an outage, and no caller had to authenticate before. Tokens are not judged
    /// without the cluster, because they may have been revoked meanwhile.
    pub fn registers_offline(&self) -> bool {
        self.backend_slot.edge().is_some_and(|edge| edge.is_open_offline())
    }

    /// Like [`Cluster::registers_offline`], but waits briefly at an agent that has just started.
    pub async fn wait_until_registers_offline(&self) -> bool {
        match self.backend_slot.edge().filter(|edge| !edge.is_synced()) {
            Some(edge) => edge.wait_until_open_offline().boxed().await,
            None => false,
        }
    }

    fn is_unknown_token(&self, caller: &Caller) -> bool {
        let Caller::TokenHash(digest) = caller else { return false };
        let state = self.snapshot();
        state.acl().held(digest, state.stamp()).is_none()
    }

    async fn resolve(&self, credential: &Credential) -> Result<AuthenticatedCaller, ReadError> {
        let is_open = || self.has_state() && !self.snapshot().requires_authentication();
        if *credential == Credential::Nothing || is_open() {
            return Ok(AuthenticatedCaller::nobody());
        }
        if *credential == Credential::Host {
            let caller = Caller::Host(self.name().as_str().into());
            return Ok(AuthenticatedCaller { caller, sent: Caller::Nobody });
        }
        let backend = self.backend_slot.backend().ok_or(ReadError::NotSynced)?;
        backend.authenticate(credential).await
    }

    /// Checks a user's password and returns a login token.
    pub async fn login(
        &self,
        name: &str,
        password: Zeroizing<String>,
    ) -> Result<String, LoginError> {
        let result = self.check_password(name, password).await;
        AuditEntry::record(|entry| {
            let is_user = self.snapshot().accounts().user(name).is_some();
            // An unknown name may be a password that was typed into the wrong field.
            if is_user || name == TOKEN {
                entry.set_login(name);
            }
            match &result {
                Ok(secret) if name == TOKEN && !is_user => self.audit_token(entry, secret),
                Ok(_) => entry.set_caller(Some(name.into()), None),
                Err(LoginError::Wrong | LoginError::NoPassword) => entry.deny(),
                Err(_) => {}
            }
        });
        result
    }

    async fn check_password(
        &self,
        name: &str,
        password: Zeroizing<String>,
    ) -> Result<String, LoginError> {
        if password.len() > limits::PASSWORD || name.len() > limits::ACCOUNT_NAME {
            return Err(LoginError::Wrong);
        }
        // Before the first sync, ACLs would seem to be disabled.
        if name == TOKEN
            && let Some(logged_in) = login_of_token(&*self.synced().await?, &password)
        {
            return logged_in;
        }
        let backend = self.backend_slot.backend().ok_or(LoginError::NoLeader)?;
        backend.login(name, password).await
    }

    /// Logs a program in. Waits until this agent knows the new token, up to a timeout.
    pub async fn jwt_login(&self, login: JwtLogin) -> Result<LoggedIn, JwtLoginError> {
        let backend = self.backend_slot.backend().ok_or(JwtLoginError::NoLeader)?;
        let logged_in = backend.jwt_login(login).await?;
        let deadline = Instant::now() + limits::LEADER_TIMEOUT;
        // The token is valid even if this agent does not know it yet.
        let _ = timeout_at(deadline, self.replica.wait_for(logged_in.index)).await;
        Ok(logged_in)
    }

    /// Returns the secret of a token to a caller that may create tokens. Returns None if the caller
    /// may not read it, or if the agent that was asked does not know it.
    pub async fn reveal(
        &self,
        requester: &AuthenticatedCaller,
        accessor: AclId,
    ) -> Option<Zeroizing<String>> {
        self.backend_slot.backend()?.reveal(accessor, requester).await
    }

    /// Returns the keys that only this node and the servers can get, and that outlive the agent's
    /// disk. `None` if no server is reachable.
    pub async fn node_key(&self) -> Option<KeyRing> {
        let secret = self.backend_slot.backend()?.node_secret().await?;
        KeyRing::of_node(&secret).ok()
    }

    /// Hashes a new password.
    pub async fn hash_password(
        &self,
        password: Zeroizing<String>,
    ) -> Result<PasswordHash, LoginError> {
        self.password_hasher.hash(password).await
    }
}

/// Accepts the secret of an ACL token as the password of the user name `token`, unless there is
/// such a user. etcd's clients can only authenticate with a name and a password.
fn login_of_token(state: &State, secret: &str) -> Option<Result<String, LoginError>> {
    if !state.acl().enabled() || state.accounts().user(TOKEN).is_some() {
        return None;
    }
    let Caller::TokenHash(digest) = login::caller_of_secret(secret) else {
        return Some(Err(LoginError::Wrong));
    };
    let held = state.acl().held(&digest, state.stamp());
    Some(held.map(|_| secret.to_owned()).ok_or(LoginError::Wrong))
}
