//! Logs programs in by JWT: a server verifies it, and creates a token or admits an edge.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use uuid::Builder;
use zeroize::Zeroizing;

use remora_access::{AclCommand, AclRow, AclTokenPut, AuthMethod, AuthMethodCommand, SecretId};
use remora_auth_method::{Binding, Claims, Config, JwtRejected, RawClaims, bind, grant_join};
use remora_lifecycle::rng;
use remora_model::{AclId, Feature, Role, unix_nanos};
use remora_state::names::JoinGrant;
use remora_state::{Command, Outcome};

use super::Server;
use crate::peer::messages::auth::{JwtLogin, JwtLoginError, LoggedIn, Secret};
use crate::peer::messages::join::LoginJoinRequest;
use crate::peer::retry;

impl From<JwtRejected> for JwtLoginError {
    fn from(refused: JwtRejected) -> JwtLoginError {
        JwtLoginError::Wrong(refused.to_string())
    }
}

/// A valid login, and what the binding rules grant it.
struct Verified {
    method: Arc<AuthMethod>,
    claims: RawClaims,
    binding: Option<Binding>,
}

/// What a login is for. An auth method serves only one purpose.
#[derive(Clone, Copy)]
enum Purpose {
    Token,
    Join,
}

impl Server {
    /// Returns the rights with which an edge may join.
    pub async fn verify_join(&self, join: &LoginJoinRequest) -> Result<JoinGrant, JwtLoginError> {
        let Verified { claims, binding, .. } = self.verify_jwt(&join.login, Purpose::Join).await?;
        let (state, node) = (self.replica.snapshot(), join.admission.name.as_str());
        if join.admission.role != Role::Edge {
            return Err(JwtLoginError::Wrong("it admits only edges".to_owned()));
        }
        if !state.has_claims() {
            let level = Feature::Names.level();
            let why = format!("joins need feature level {level}: upgrade all agents first");
            return Err(JwtLoginError::Wrong(why));
        }
        let now = self.authenticator.now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Ok(grant_join(state.acl(), &claims, binding.as_ref(), node, &join.services, now)?)
    }

    pub async fn jwt_login(&self, login: &JwtLogin) -> Result<LoggedIn, JwtLoginError> {
        let Verified { method, binding, .. } = self.verify_jwt(login, Purpose::Token).await?;
        let Binding { links, roles } = binding.ok_or(JwtLoginError::Denied)?;
        let id = || AclId(Builder::from_random_bytes(rng::random()).into_uuid().as_u128());
        let secret = id().to_string();
        let token = AclTokenPut {
            description: login.description.clone(),
            links,
            roles,
            local: method.locality != "global",
            created: unix_nanos(self.authenticator.now()),
            ttl: method.token_ttl,
            ..AclTokenPut::new(id(), Some(SecretId::Open(secret.as_str().into())))
        };
        let (method, token) = (method.name.clone(), Box::new(token));
        let command = AclCommand::AuthMethod(AuthMethodCommand::Login { method, token });
        let command = self.authenticator.seal(Command::Acl(command));
        let proposed = retry::propose(self, &command).await;
        let (effect, index) = proposed.map_err(|error| JwtLoginError::Wrong(error.to_string()))?;
        match effect.outcome {
            Outcome::Acl(AclRow::Token(token)) => {
                Ok(LoggedIn { token, secret: Secret(Zeroizing::new(secret)), index })
            }
            Outcome::Refused(refusal) => Err(JwtLoginError::Wrong(refusal.to_string())),
            other => Err(JwtLoginError::Wrong(format!("unexpected outcome {other:?}"))),
        }
    }

    async fn verify_jwt(
        &self,
        login: &JwtLogin,
        purpose: Purpose,
    ) -> Result<Verified, JwtLoginError> {
        let state = retry::read(self, &self.replica).await;
        let state = state.map_err(|_| JwtLoginError::NoLeader)?;
        let method = state.acl().auth_methods().find_method(&login.method).cloned();
        drop(state);
        let method = method.ok_or(JwtLoginError::NoMethod)?;
        let config = Config::kept(&method.config);
        let config = config.map_err(|error| JwtLoginError::Wrong(error.to_string()))?;
        let wrong = |why: &str| Err(JwtLoginError::Wrong(why.to_owned()));
        match (purpose, config.allow_join) {
            (Purpose::Join, false) => return wrong("it admits no agents: AllowJoin is not set"),
            (Purpose::Token, true) => {
                return wrong("an auth method with AllowJoin creates no tokens");
            }
            _ => {}
        }
        let now = || self.authenticator.now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let claims = self.authenticator.key_sets.verify(&login.jwt.0, &config, now).await?;
        let mapped = Claims::mapped(&claims, &config)?;
        // Fetching keys may take seconds, in which an operator may have withdrawn a right.
        let state = self.replica.snapshot();
        let current = state.acl().auth_methods().method(&method.name);
        if current.ok_or(JwtLoginError::NoMethod)?.config != method.config {
            return wrong("the auth method changed during the login: try again");
        }
        let binding = bind(state.acl(), &method.name, &config, &mapped, &login.datacenter)?;
        Ok(Verified { binding, method, claims })
    }
}
