//! The errors of ACL commands.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use remora_model::{AclId, Index};

/// Why a change of tokens, roles or policies is rejected. The texts are Consul's, where it has one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AclError {
    #[error("ACL support disabled")]
    Disabled,
    #[error("Permission denied: ACL bootstrap no longer allowed (reset index: {0})")]
    Bootstrapped(Index),
    #[error("Invalid {0}: no Name is set")]
    NoName(Kind),
    #[error("Invalid {kind}: A {kind} with Name {name:?} already exists")]
    NameTaken { kind: Kind, name: Arc<str> },
    #[error("Invalid {0}: invalid Name. Only alphanumeric characters, '-' and '_' are allowed")]
    BadName(Kind),
    #[error("{0}")]
    Rules(String),
    #[error("cannot find {word} {id}", word = .kind.to_string().to_lowercase())]
    NotFound { kind: Kind, id: AclId },
    #[error("Cannot find token \"{0}\"")]
    NoToken(AclId),
    #[error("Delete operation not permitted on the builtin {0} policy")]
    KeepsPolicy(Arc<str>),
    #[error("Changing the {what} for the builtin {name} policy is not permitted")]
    FixedPolicy { what: String, name: Arc<str> },
    #[error("Delete operation not permitted on the anonymous token")]
    KeepsAnonymous,
    #[error("Invalid Token: AccessorID is already in use")]
    AccessorTaken,
    #[error("Invalid Token: SecretID is already in use")]
    SecretTaken,
    #[error("No such ACL policy with ID \"{0}\"")]
    NoPolicy(AclId),
    #[error("No such ACL role with ID \"{0}\"")]
    NoRole(AclId),
    #[error(
        "{kind} identity {name:?} has an invalid name. Only alphanumeric characters, '-' and '_' \
         are allowed"
    )]
    BadIdentity { kind: String, name: Arc<str> },
    #[error("Changing the secret, the expiration or Local of a token is not permitted")]
    FixedToken,
    #[error("{what} of {len} is too long: at most {max}")]
    TooLong { what: String, len: usize, max: usize },
    #[error("the limit of {0} entries is reached")]
    TooMany(usize),
    #[error("the secret was not encrypted by a server")]
    Unsealed,
    #[error("cannot find auth method with name {0:?}")]
    NoMethod(Arc<str>),
    #[error("the AuthMethod field of an Binding Rule is immutable")]
    FixedMethod,
    #[error("Invalid Token: it was imported before, and has been revoked")]
    Revoked,
}

/// The kind of an ACL object, for error texts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    Policy,
    Role,
    AuthMethod,
    BindingRule,
}

impl std::fmt::Display for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Kind::Policy => "Policy",
            Kind::Role => "Role",
            Kind::AuthMethod => "Auth Method",
            Kind::BindingRule => "Binding Rule",
        })
    }
}
