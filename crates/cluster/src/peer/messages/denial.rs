//! Why a server denies a join or a renewal.
//!
//! On the wire a denial is only its text, which released agents compare. This file is the one place
//! that translates between the two, and the texts in it must not change.

use std::fmt;

use serde::{Deserialize, Serialize};

use remora_state::CommandRejected;

const TOO_MANY_ATTEMPTS: &str = "too many tries from this address were denied: wait a little";
/// The advice that ends the text of every name conflict.
pub const OWN_NAME: &str = "give each agent its own `node`";

/// The reason why an agent is not admitted, or its certificate is not renewed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(from = "String", into = "String")]
pub enum Denial {
    /// Too many requests from the agent's address were denied. This one was not examined, so the
    /// reason for the earlier ones may still apply.
    #[error("{TOO_MANY_ATTEMPTS}")]
    TooManyAttempts,
    /// The agent's name is in use, as the text describes.
    #[error("{0}; {OWN_NAME}")]
    NameConflict(String),
    #[error("{0}")]
    Other(String),
}

impl Denial {
    pub fn other(why: impl fmt::Display) -> Denial {
        Denial::Other(why.to_string())
    }
}

impl From<Denial> for String {
    fn from(denial: Denial) -> String {
        denial.to_string()
    }
}

impl From<String> for Denial {
    fn from(text: String) -> Denial {
        if text == TOO_MANY_ATTEMPTS {
            return Denial::TooManyAttempts;
        }
        match text.strip_suffix(OWN_NAME).and_then(|rest| rest.strip_suffix("; ")) {
            Some(conflict) => Denial::NameConflict(conflict.to_owned()),
            None => Denial::Other(text),
        }
    }
}

impl From<CommandRejected> for Denial {
    fn from(refusal: CommandRejected) -> Denial {
        match &refusal {
            CommandRejected::NameTaken(_)
            | CommandRejected::NameHeld { .. }
            | CommandRejected::NodeHasOtherServices(_)
            | CommandRejected::ExternalNode(_) => Denial::NameConflict(refusal.to_string()),
            _ => Denial::other(&refusal),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::messages::{PeerResponse, decode, encode};

    #[test]
    fn a_denial_is_sent_as_the_text_of_released_agents() {
        /// The position of `PeerResponse::Denied`.
        const DENIED: u32 = 7;
        let cases = [
            (
                Denial::TooManyAttempts,
                "too many tries from this address were denied: wait a little",
            ),
            (
                Denial::NameConflict("name taken: server 2, called s2, answers".to_owned()),
                "name taken: server 2, called s2, answers; give each agent its own `node`",
            ),
            (Denial::other("wrong token"), "wrong token"),
        ];
        for (denial, text) in cases {
            let released = encode(&(DENIED, text));
            assert_eq!(encode(&PeerResponse::Denied(denial.clone())), released);
            let Ok(PeerResponse::Denied(decoded)) = decode(&released) else { panic!("{text}") };
            assert_eq!(decoded, denial);
        }
    }
}
