//! What only a server can do with credentials, because only servers have the keys and the hashes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use uuid::Builder;
use zeroize::Zeroizing;

use remora_access::{
    AclTokenPut, Caller, EncryptedSecret, InitialAccess, InitialAcl, PasswordHash, SecretId,
};
use remora_auth_method::KeySets;
use remora_identity::{ClusterKeys, IdentityError, LoginToken};
use remora_lifecycle::rng;
use remora_model::{AclId, NodeId, limits, unix_nanos};
use remora_state::rotation::ResealedSecret;
use remora_state::{Command, State};

use crate::membership::credentials::AgentCredentials;
use crate::membership::login::{AuthenticatedCaller, Credential, caller_of_secret};
use crate::membership::password_hasher::PasswordHasher;
use crate::membership::token_cache::TokenCache;
use crate::peer::config::Clock;
use crate::peer::configured_access::ConfiguredAccess;
use crate::peer::messages::auth::{LoginError, TokenInfo};

/// How long it is cached that a token is not a valid login token.
const INVALID_TOKEN_TTL: Duration = Duration::from_secs(10);

/// Verifies passwords, signs and verifies login tokens, and encrypts token secrets.
pub struct Authenticator {
    /// They have the current keys, which a rotation replaces.
    credentials: Option<Arc<AgentCredentials>>,
    /// The keys at the start, for a server that has no authority, or has given it up.
    initial_keys: Arc<ClusterKeys>,
    /// The keys that verify JWTs.
    pub key_sets: KeySets,
    clock: Clock,
    token_cache: Arc<TokenCache>,
    pub password_hasher: Arc<PasswordHasher>,
}

impl Authenticator {
    /// Uses the keys of the authority in `credentials`, which all servers share.
    pub fn new(
        credentials: Option<Arc<AgentCredentials>>,
        clock: Clock,
        token_cache: Arc<TokenCache>,
        password_hasher: Arc<PasswordHasher>,
    ) -> Result<Authenticator, IdentityError> {
        let initial_keys = match credentials.as_ref().and_then(|it| it.authority()) {
            Some(authority) => authority.cluster_keys(),
            None => ClusterKeys::without_authority(&rng::random::<[u8; 32]>())?.into(),
        };
        let key_sets = KeySets::default();
        Ok(Authenticator {
            credentials,
            initial_keys,
            key_sets,
            clock,
            token_cache,
            password_hasher,
        })
    }

    fn keys(&self) -> Arc<ClusterKeys> {
        let authority = self.credentials.as_ref().and_then(|it| it.authority());
        authority.map_or_else(|| self.initial_keys.clone(), |it| it.cluster_keys())
    }

    /// Sets whether auth methods may use the service account of this server's pod.
    pub fn with_service_account(self, is_allowed: bool) -> Authenticator {
        Authenticator { key_sets: KeySets::new(is_allowed), ..self }
    }

    /// Encrypts and hashes the credentials of the config for the log. `None` if there are none.
    pub async fn initial_access(
        &self,
        configured: &ConfiguredAccess,
    ) -> Result<Option<InitialAccess>, LoginError> {
        let acl = configured.management_token.as_ref().map(|secret| InitialAcl {
            default: configured.default_policy,
            token: self.management_token(secret),
            anonymous_lookups: configured.anonymous_lookups,
        });
        let root_password = match &configured.root_password {
            Some(password) => Some(self.password_hasher.hash(password.clone()).await?),
            None => None,
        };
        let has_any = acl.is_some() || root_password.is_some();
        Ok(has_any.then_some(InitialAccess { acl, root_password }))
    }

    fn management_token(&self, secret: &str) -> AclTokenPut {
        let accessor = AclId(Builder::from_random_bytes(rng::random()).into_uuid().as_u128());
        AclTokenPut {
            description: "Initial Management Token".to_owned(),
            created: unix_nanos(self.now()),
            ..AclTokenPut::new(accessor, Some(self.sealed(SecretId::Open(secret.into()))))
        }
    }

    /// Decrypts a secret that a server encrypted.
    pub fn open(&self, sealed: &EncryptedSecret) -> Option<Zeroizing<String>> {
        let opened = self.keys().sealing.open(&sealed.0)?;
        Some(Zeroizing::new(std::str::from_utf8(&opened).ok()?.to_owned()))
    }

    /// Encrypts the secrets again that a replaced key has encrypted.
    pub fn reseal(&self, state: &State) -> Vec<ResealedSecret> {
        let keys = self.keys();
        let resealed = state.secrets().filter_map(|(accessor, old)| {
            let secret = keys.sealing.open_outdated(&old.0)?;
            let new = keys.sealing.current().seal(&secret, rng::random()).ok()?;
            let new = EncryptedSecret(new.into());
            Some(ResealedSecret { accessor: *accessor, old: old.clone(), new })
        });
        resealed.collect()
    }

    /// A free name goes to any agent with a join token, so the secret also depends on that token's
    /// rights. The id would not do: an agent without a disk may get another.
    pub fn node_secret(&self, state: &State, id: NodeId) -> Option<Zeroizing<String>> {
        let member = state.member(id)?;
        // Tokens that list the same rights in another order are equal.
        let policies = state.policies_of(id).map(|all| BTreeSet::from_iter(all.iter()));
        let services = state.member_services(id).map(|all| BTreeSet::from_iter(all.iter()));
        let node = (member.name.folded(), member.role, policies, services);
        self.keys().sealing.node_secrets(&postcard::to_vec(&node).ok()?).ok()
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
                if let Some(token) = command.token_mut() {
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
        let sealed = self.keys().sealing.current().seal(text.as_bytes(), rng::random());
        let sealed = EncryptedSecret(sealed.unwrap_or_default().into());
        SecretId::Sealed { digest: remora_identity::digest_of_secret(text), sealed }
    }

    pub fn now(&self) -> SystemTime {
        (self.clock)()
    }

    /// Returns the caller that a client of this server has authenticated as.
    pub fn authenticate(&self, credential: &Credential) -> AuthenticatedCaller {
        AuthenticatedCaller::known(match credential {
            Credential::Nothing | Credential::Host => Caller::Nobody,
            Credential::Token(token) => self.resolve_token(token).caller,
            Credential::Name(name) => Caller::User { name: name.clone(), generation: None },
        })
    }

    /// Returns the caller that a token stands for. Only servers can do this, because only they have
    /// the key. The state decides whether the user still exists and has the same password. As in
    /// etcd, a login token stays valid for as long as it is in use on this server: clients log in
    /// once and keep it.
    pub fn resolve_token(&self, token: &str) -> TokenInfo {
        let login_token = self.keys().verify(token);
        let is_valid = |login_token: &LoginToken| {
            login_token.ends > self.now() || self.token_cache.caller(token).is_some()
        };
        let Some(LoginToken { user, generation, .. }) = login_token.filter(is_valid) else {
            return TokenInfo { caller: caller_of_secret(token), left: INVALID_TOKEN_TTL };
        };
        let caller = Caller::User { name: user.into(), generation: Some(generation) };
        let token_info = TokenInfo { caller, left: limits::ACCESS_TOKEN_TTL };
        self.token_cache.insert(token, &token_info);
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
            hash.cloned().unwrap_or_else(|| PasswordHash(remora_identity::dummy_hash().into()));
        let is_correct = self.password_hasher.verify(password, stored_hash).await?;
        let (Some(user), Some(_), true) = (user, hash, is_correct) else {
            return Err(LoginError::Wrong);
        };
        let ends = self.now() + limits::ACCESS_TOKEN_TTL;
        let login_token = LoginToken { user: name.to_owned(), generation: user.generation, ends };
        Ok(self.keys().sign(&login_token))
    }
}
