//! Logins and tokens of clients, which an agent without a log passes to a server.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use remora_access::{AclToken, Caller, Level, RequiredPermission, Resource};
use remora_state::State;

use crate::peer::error::{ProposeError, ReadError};

/// A secret, which debug output redacts.
#[derive(Clone, Serialize, Deserialize)]
pub struct Secret(pub Zeroizing<String>);

impl Secret {
    pub fn copy_of(text: &str) -> Secret {
        Secret(Zeroizing::new(text.to_owned()))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(redacted)")
    }
}

/// An encoded certificate authority, which debug output redacts.
#[derive(Clone, Serialize, Deserialize)]
pub struct AuthorityBundle(pub Zeroizing<Vec<u8>>);

impl fmt::Debug for AuthorityBundle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AuthorityBundle(redacted)")
    }
}

/// The caller that a token stands for, as a server reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenInfo {
    pub caller: Caller,
    /// For how long this may be cached.
    pub left: Duration,
}

/// The reason why a login failed, or why a password could not be hashed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum LoginError {
    #[error("authentication is not enabled")]
    NotEnabled,
    #[error("the user does not exist, or the password is wrong")]
    Wrong,
    #[error("the user has no password")]
    NoPassword,
    #[error("too many passwords are being compared")]
    Busy,
    #[error("a password of {len} bytes is too long: at most {max}")]
    TooLong { len: usize, max: usize },
    #[error("no cluster leader")]
    NoLeader,
    #[error("passwords cannot be hashed: {0}")]
    Failed(String),
}

impl From<ReadError> for LoginError {
    fn from(_: ReadError) -> LoginError {
        LoginError::NoLeader
    }
}

impl From<LoginError> for ProposeError {
    fn from(error: LoginError) -> ProposeError {
        match error {
            LoginError::NoLeader => ProposeError::NoLeader,
            other => ProposeError::Busy(other.to_string()),
        }
    }
}

/// A request to log in with a JWT.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct JwtLogin {
    /// The name of the auth method.
    pub method: Arc<str>,
    pub jwt: Secret,
    /// The description of the new token.
    pub description: String,
    pub datacenter: String,
}

impl JwtLogin {
    pub fn new(method: &str, jwt: String, description: String, datacenter: &str) -> JwtLogin {
        let (method, jwt) = (method.into(), Secret(Zeroizing::new(jwt)));
        JwtLogin { method, jwt, description, datacenter: datacenter.to_owned() }
    }
}

/// The token that a login created.
#[derive(Debug, Serialize, Deserialize)]
pub struct LoggedIn {
    pub token: Arc<AclToken>,
    pub secret: Secret,
    /// The log index of the command that created the token.
    pub index: u64,
}

impl LoggedIn {
    pub fn secret(&self) -> &str {
        &self.secret.0
    }
}

/// Why a login by JWT failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum JwtLoginError {
    #[error("there is no such auth method")]
    NoMethod,
    #[error("no binding rule matches")]
    Denied,
    /// The JWT or the result of the binding rules is invalid, or the token could not be created.
    #[error("{0}")]
    Wrong(String),
    #[error("no cluster leader")]
    NoLeader,
}

/// The permission on which a client's change of an agent's registrations relies. Agents store it too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WritePermission {
    /// The cluster requires no authentication.
    Unauthenticated,
    Service(Caller, Arc<str>),
    Node(Caller, Arc<str>),
}

impl WritePermission {
    /// Returns for each permission whether it holds in this state.
    pub fn judge(permissions: &[WritePermission], state: &State) -> Vec<bool> {
        permissions.iter().map(|permission| permission.holds(state)).collect()
    }

    fn holds(&self, state: &State) -> bool {
        let (caller, resource, name) = match self {
            WritePermission::Unauthenticated => return !state.requires_authentication(),
            WritePermission::Service(caller, name) => (caller, Resource::Service, name),
            WritePermission::Node(caller, name) => (caller, Resource::Node, name),
        };
        state.authorize(caller, RequiredPermission::Rule(resource, name, Level::Write)).is_ok()
    }
}
