//! Logins of users: compares passwords, signs and verifies login tokens.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;
use zeroize::Zeroizing;

use remora_access::{
    ANONYMOUS_SECRET, AclCommand, AuthMethodCommand, Caller, EncryptedSecret, PasswordHash,
    SecretId,
};
use remora_auth_method::KeySets;
use remora_identity::{LoginToken, LoginTokenKey, SealingKey};
use remora_lifecycle::{rng, run_blocking};
use remora_model::limits;
use remora_state::{Command, State};

use super::credentials::AgentCredentials;
use crate::peer::messages::auth::{LoginError, TokenInfo};

/// How a client authenticates.
#[derive(Clone, PartialEq, Eq)]
pub enum Credential {
    Nothing,
    /// A login token, or the secret of an ACL token.
    Token(Arc<str>),
    /// The name in the client certificate, which the listener has verified.
    Name(Arc<str>),
}

impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Credential::Nothing => f.write_str("nothing"),
            Credential::Token(_) => f.write_str("a token"),
            Credential::Name(name) => write!(f, "a certificate of {name}"),
        }
    }
}

/// The authenticated identity behind a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthenticatedCaller {
    /// The identity that this agent authorizes requests with.
    pub caller: Caller,
    /// The identity that is sent with a command. An edge sends the token itself: a server does not
    /// trust an edge's authentication, and verifies the token again.
    pub sent: Caller,
}

impl AuthenticatedCaller {
    pub fn nobody() -> AuthenticatedCaller {
        AuthenticatedCaller::known(Caller::Nobody)
    }

    pub fn known(caller: Caller) -> AuthenticatedCaller {
        AuthenticatedCaller { sent: caller.clone(), caller }
    }

    /// Wraps a command, so that it is authorized for this caller.
    pub fn on_behalf(&self, command: Command) -> Command {
        command.by(self.sent.clone())
    }
}

/// How long it is cached that a token is not a valid login token.
const INVALID_TOKEN_TTL: Duration = Duration::from_secs(10);

/// Verifies passwords and login tokens, caches verified tokens, and encrypts token secrets.
pub struct Authenticator {
    /// None in tests of the modules above this one.
    agent_credentials: Option<Arc<AgentCredentials>>,
    key: OnceLock<LoginTokenKey>,
    sealing: OnceLock<SealingKey>,
    /// The keys that verify JWTs.
    pub key_sets: KeySets,
    hashing: Semaphore,
    waiting: Semaphore,
    /// Cache of recently used tokens, each with the time until which it is valid. An agent that is
    /// not a server has asked one about them.
    known: Mutex<BTreeMap<Arc<str>, (Caller, Instant)>>,
}

impl Authenticator {
    pub fn new(agent_credentials: Option<Arc<AgentCredentials>>) -> Authenticator {
        Authenticator {
            agent_credentials,
            key: OnceLock::new(),
            sealing: OnceLock::new(),
            key_sets: KeySets::default(),
            hashing: Semaphore::new(limits::HASHES_AT_ONCE),
            waiting: Semaphore::new(limits::HASHES_AT_ONCE + limits::HASHES_WAITING),
            known: Mutex::default(),
        }
    }

    /// Returns the key that signs login tokens. It is derived from the authority that all servers
    /// share. Without an authority it is random, and valid until the agent stops.
    fn key(&self) -> Result<&LoginTokenKey, LoginError> {
        if let Some(key) = self.key.get() {
            return Ok(key);
        }
        let authority = self
            .agent_credentials
            .as_ref()
            .and_then(|agent_credentials| agent_credentials.authority());
        let key = match authority {
            Some(authority) => LoginTokenKey::of(&authority),
            None => LoginTokenKey::derive(&rng::random::<[u8; 32]>()),
        };
        let key = key.map_err(|error| LoginError::Failed(error.to_string()))?;
        Ok(self.key.get_or_init(|| key))
    }

    /// Returns the key that encrypts token secrets. Without an authority it is a constant: only
    /// the data directory of the single server protects the secrets then.
    fn sealing(&self) -> Result<&SealingKey, LoginError> {
        if let Some(key) = self.sealing.get() {
            return Ok(key);
        }
        let authority = self
            .agent_credentials
            .as_ref()
            .and_then(|agent_credentials| agent_credentials.authority());
        let key = match authority {
            Some(authority) => SealingKey::of(&authority),
            None => SealingKey::without_authority(),
        };
        let key = key.map_err(|error| LoginError::Failed(error.to_string()))?;
        Ok(self.sealing.get_or_init(|| key))
    }

    /// Decrypts a secret that a server encrypted.
    pub fn open(&self, sealed: &EncryptedSecret) -> Option<Zeroizing<String>> {
        self.sealing().ok()?.open(&sealed.0)
    }

    /// Encrypts the secrets in a command. Servers do this before anything is logged, because only
    /// they have the key.
    pub fn seal(&self, command: Command) -> Command {
        match command {
            Command::OnBehalfOf(mut on_behalf) => {
                on_behalf.command = self.seal(on_behalf.command);
                Command::OnBehalfOf(on_behalf)
            }
            Command::Acl(mut command) => {
                if let AclCommand::Bootstrap(put)
                | AclCommand::Reset(put)
                | AclCommand::TokenPut(put) = &mut command
                {
                    put.secret = put.secret.take().map(|secret| self.sealed(secret));
                }
                if let AclCommand::AuthMethod(AuthMethodCommand::Login { token, .. }) = &mut command
                {
                    token.secret = token.secret.take().map(|secret| self.sealed(secret));
                }
                Command::Acl(command)
            }
            command => command,
        }
    }

    /// Encrypts a secret. If that fails, the secret can never be read again, but still
    /// authenticates.
    fn sealed(&self, secret: SecretId) -> SecretId {
        let SecretId::Open(text) = &secret else { return secret };
        let sealed = self.sealing().ok().and_then(|key| key.seal(text, rng::random()).ok());
        let sealed = EncryptedSecret(sealed.unwrap_or_default().into());
        SecretId::Sealed { digest: remora_identity::digest_of_secret(text), sealed }
    }

    pub fn now(&self) -> SystemTime {
        self.agent_credentials
            .as_ref()
            .map_or_else(SystemTime::now, |agent_credentials| agent_credentials.now())
    }

    /// Returns the caller that a token stands for. Only servers can do this, because only they have
    /// the key. The state decides whether the user still exists and has the same password. As in
    /// etcd, a login token stays valid for as long as it is in use on this server: clients log in
    /// once and keep it.
    pub fn resolve_token(&self, token: &str) -> TokenInfo {
        let login_token = self.key().ok().and_then(|key| key.verify(token));
        let is_valid = |login_token: &LoginToken| {
            login_token.ends > self.now() || self.cached_caller(token).is_some()
        };
        let Some(LoginToken { user, generation, .. }) = login_token.filter(is_valid) else {
            return TokenInfo { caller: caller_of_secret(token), left: INVALID_TOKEN_TTL };
        };
        let caller = Caller::User { name: user.into(), generation: Some(generation) };
        let token_info = TokenInfo { caller, left: limits::ACCESS_TOKEN_TTL };
        self.cache_token(token, &token_info);
        token_info
    }

    /// Replaces an unverified token in a command by the caller that it stands for, and encrypts
    /// secrets. No secret enters the log in clear text.
    pub fn resolve(&self, command: Command) -> Command {
        match self.seal(command) {
            Command::OnBehalfOf(mut on_behalf) => {
                if let Caller::UnresolvedToken(token) = &on_behalf.caller {
                    on_behalf.caller = self.resolve_token(token).caller;
                }
                Command::OnBehalfOf(on_behalf)
            }
            command => command,
        }
    }

    /// Checks a user's password and returns a login token. Only servers can do this, because only
    /// they have the password hashes. Rejecting an unknown user takes as long as rejecting a wrong
    /// password.
    pub async fn login(
        &self,
        state: &State,
        name: &str,
        password: Zeroizing<String>,
    ) -> Result<String, LoginError> {
        if !state.accounts().enabled() {
            return Err(LoginError::NotEnabled);
        }
        let user = state.accounts().user(name);
        if user.is_some_and(|user| user.no_password) {
            return Err(LoginError::NoPassword);
        }
        let hash = state.password(name).filter(|_| user.is_some());
        let stored_hash =
            hash.map_or_else(|| remora_identity::dummy_hash().into(), |hash| hash.0.clone());
        let _permit = self.hash_permit().await?;
        let is_correct =
            run_blocking(move || remora_identity::is_password(&password, &stored_hash)).await;
        let is_correct = is_correct.map_err(|error| LoginError::Failed(error.to_string()))?;
        let (Some(user), Some(_), true) = (user, hash, is_correct) else {
            return Err(LoginError::Wrong);
        };
        let ends = self.now() + limits::ACCESS_TOKEN_TTL;
        let login_token = LoginToken { user: name.to_owned(), generation: user.generation, ends };
        Ok(self.key()?.sign(&login_token))
    }

    /// Hashes a new password.
    pub async fn hash(&self, password: Zeroizing<String>) -> Result<PasswordHash, LoginError> {
        let (len, max) = (password.len(), limits::PASSWORD);
        if len > max {
            return Err(LoginError::TooLong { len, max });
        }
        let salt: remora_identity::Salt = rng::random();
        let _permit = self.hash_permit().await?;
        let hash = run_blocking(move || remora_identity::hash_password(&password, &salt)).await;
        match hash {
            Ok(Some(hash)) => Ok(PasswordHash(hash.into())),
            Ok(None) => Err(LoginError::Failed("not enough memory".to_owned())),
            Err(error) => Err(LoginError::Failed(error.to_string())),
        }
    }

    /// Waits until a password may be hashed. The number of concurrent hashes is limited, because
    /// each takes a core and some memory.
    async fn hash_permit(&self) -> Result<(SemaphorePermit<'_>, SemaphorePermit<'_>), LoginError> {
        let waiting = self.waiting.try_acquire().map_err(|_| LoginError::Busy)?;
        let hash_permit = self.hashing.acquire().await.map_err(|_| LoginError::Busy)?;
        Ok((waiting, hash_permit))
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<Arc<str>, (Caller, Instant)>> {
        self.known.lock()
    }

    /// Returns the caller that a cached token stands for, while it is valid.
    pub fn cached_caller(&self, token: &str) -> Option<Caller> {
        let known = self.known();
        let (caller, until) = known.get(token)?;
        (Instant::now() < *until).then(|| caller.clone())
    }

    /// Caches a token. If the cache is full, the token that expires first is evicted.
    pub fn cache_token(&self, token: &str, token_info: &TokenInfo) {
        let now = Instant::now();
        let Some(until) = now.checked_add(token_info.left) else { return };
        let mut known = self.known();
        if let Some(known) = known.get_mut(token) {
            *known = (token_info.caller.clone(), until);
            return;
        }
        if known.len() >= limits::LOGIN_TOKEN_CACHE {
            known.retain(|_, (_, until)| *until > now);
        }
        if known.len() >= limits::LOGIN_TOKEN_CACHE {
            let first = known.iter().min_by_key(|(_, (_, until))| *until);
            if let Some(first) = first.map(|(token, _)| token.clone()) {
                known.remove(&first);
            }
        }
        known.insert(token.into(), (token_info.caller.clone(), until));
    }
}

/// Returns the caller for the secret of a token. The state decides whether there is such a token.
pub fn caller_of_secret(token: &str) -> Caller {
    match token {
        ANONYMOUS_SECRET => Caller::Nobody,
        token => Caller::TokenHash(remora_identity::digest_of_secret(token)),
    }
}
