//! The credentials of clients, and the callers that they stand for.

use std::sync::Arc;

use remora_access::{ANONYMOUS_SECRET, Caller};
use remora_state::Command;

/// How a client authenticates.
#[derive(Clone, PartialEq, Eq)]
pub enum Credential {
    Nothing,
    /// A login token, or the secret of an ACL token.
    Token(Arc<str>),
    /// The name in the client certificate, which the listener has verified.
    Name(Arc<str>),
    /// The permission to open the control socket, which the host has checked.
    Host,
}

impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Credential::Nothing => f.write_str("nothing"),
            Credential::Token(_) => f.write_str("a token"),
            Credential::Name(name) => write!(f, "a certificate of {name}"),
            Credential::Host => f.write_str("the control socket"),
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

/// Returns the caller for the secret of a token. The state decides whether there is such a token.
pub fn caller_of_secret(token: &str) -> Caller {
    match token {
        ANONYMOUS_SECRET => Caller::Nobody,
        token => Caller::TokenHash(remora_identity::digest_of_secret(token)),
    }
}
