//! Errors of keys, certificates and identity files.

use std::io;
use std::path::PathBuf;

/// A part of the agent's identity cannot be used. This is fatal at the start. Later, it only fails
/// the present attempt.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("{}: {why}", path.display())]
    Content { path: PathBuf, why: String },
    #[error("{} is damaged: {why}", path.display())]
    Damaged { path: PathBuf, why: String },
    #[error("{} is missing", .0.display())]
    Missing(PathBuf),
    #[error(
        "{}: its mode is {mode:04o}, so others on this host can reach a secret: \
         run `chmod 600 {}`, and treat the secret as compromised", path.display(), path.display()
    )]
    InsecurePermissions { path: PathBuf, mode: u32 },
    #[error("the certificate request is not valid: {0}")]
    Request(String),
    #[error("{0}")]
    Crypto(String),
}

impl IdentityError {
    /// Returns true if the disk has not returned what was stored. A file of another agent or of a
    /// newer release is no such fault.
    pub fn is_disk_fault(&self) -> bool {
        matches!(
            self,
            IdentityError::File { .. } | IdentityError::Damaged { .. } | IdentityError::Missing(_)
        )
    }

    pub(super) fn crypto(what: &str, error: impl std::fmt::Display) -> IdentityError {
        IdentityError::Crypto(format!("{what}: {error}"))
    }
}
