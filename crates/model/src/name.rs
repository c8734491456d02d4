//! Names of nodes and services.

use std::borrow::{Borrow, Cow};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::limits;

/// Why a name is not accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error("a {what} must not be empty")]
    Empty { what: &'static str },
    #[error("a {what} has at most {max} bytes, this one has {len}")]
    TooLong { what: &'static str, len: usize, max: usize },
    #[error("{name:?} is no {what}: {bad:?} is not allowed, only letters, digits, '-', '_', '.'")]
    BadChar { what: &'static str, name: String, bad: char },
}

/// A name in lower case, the form in which names are compared. Stored rows keep the original case.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Folded(Arc<str>);

impl Folded {
    /// Returns the name in lower case.
    pub fn new(name: &str) -> Folded {
        Folded(fold(name).into())
    }

    /// Like [`Folded::new`], but shares a name that is already in lower case instead of copying it.
    pub fn of(name: &Arc<str>) -> Folded {
        if has_capitals(name) { Folded::new(name) } else { Folded(name.clone()) }
    }

    /// Returns the string itself, for a row that has the same name and need not copy it.
    pub fn as_shared(&self) -> &Arc<str> {
        &self.0
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Returns the name in lower case, to look it up among `Folded` keys. Copies only if it has
/// capitals.
pub fn fold(name: &str) -> Cow<'_, str> {
    if has_capitals(name) { name.to_lowercase().into() } else { name.into() }
}

fn has_capitals(name: &str) -> bool {
    // Most names are ASCII, which needs no decoding.
    name.bytes().any(|byte| matches!(byte, b'A'..=b'Z' | 0x80..))
        && name.chars().any(char::is_uppercase)
}

impl Borrow<str> for Folded {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Folded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The name of an agent's node. It is valid in DNS and as a file name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NodeName(Arc<str>);

impl NodeName {
    /// Accepts letters, digits, `-`, `_` and `.`, up to `limits::NODE_NAME` bytes.
    pub fn new(name: &str) -> Result<NodeName, NameError> {
        const WHAT: &str = "node name";
        check_length(WHAT, name, limits::NODE_NAME)?;
        match name.chars().find(|c| !c.is_ascii_alphanumeric() && !"-_.".contains(*c)) {
            Some(bad) => Err(NameError::BadChar { what: WHAT, name: name.to_owned(), bad }),
            None => Ok(NodeName(name.into())),
        }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the form by which the node's row is keyed.
    pub fn folded(&self) -> Folded {
        Folded::of(&self.0)
    }
}

impl TryFrom<String> for NodeName {
    type Error = NameError;

    fn try_from(name: String) -> Result<Self, Self::Error> {
        NodeName::new(&name)
    }
}

impl From<NodeName> for String {
    fn from(name: NodeName) -> String {
        name.0.as_ref().to_owned()
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Validates the name of a service. It may contain any character, because Consul accepts spaces and
/// slashes too. Only an empty name and one that is too long are rejected.
pub fn validate_service_name(name: &str) -> Result<(), NameError> {
    check_length("service name", name, limits::SERVICE_NAME)
}

fn check_length(what: &'static str, name: &str, max: usize) -> Result<(), NameError> {
    match name.len() {
        0 => Err(NameError::Empty { what }),
        len if len > max => Err(NameError::TooLong { what, len, max }),
        _ => Ok(()),
    }
}
