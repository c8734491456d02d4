//! Checks the identity files at the start, before anything is written.
//!
//! A server that has lost one cannot authenticate itself to ask for a quorum, so it stops. An edge or
//! relay stores nothing that the cluster cannot issue again, so it joins with its token.

use remora_identity::{DataDir, Identity, IdentityError};
use remora_lifecycle::{Level, StatusBoard};

use crate::peer::config::Config;
use crate::peer::error::ClusterError;

/// Subject of the warning of an edge or relay, until it has joined again.
pub const SUBJECT: &str = "data_dir/identity";

const IDENTITY_REMEDY: &str = "move the data_dir aside to join the other servers as a new member; \
                               on the only server, run `remora recover`";
pub const AUTHORITY_REMEDY: &str = "copy it from another server; if none has it, restore a backup \
                                    into an empty data_dir";
const KEY_REMEDY: &str = "delete it: a server creates a new key";
const FOLLOWER_REMEDY: &str = "specify a join token in cluster.token_file to join again";

/// Returns the identity with which the agent starts; None if it starts as a new one.
pub fn check(
    config: &Config,
    files: &DataDir,
    status_board: &StatusBoard,
) -> Result<Option<Identity>, ClusterError> {
    let has_log = remora_raft::has_log(&*config.environment.disk, files.path());
    let identity = load_identity(config, files, has_log);
    if config.may_serve() || has_log || files.has_authority() {
        let identity = identity.map_err(|error| with_remedy(error, IDENTITY_REMEDY))?;
        // Only edges and relays pin the root in their identity.
        if identity.as_ref().is_some_and(|own| own.admitted.is_some() && own.root.is_none()) {
            files.require_authority().map_err(|error| with_remedy(error, AUTHORITY_REMEDY))?;
        }
        files.load_key().map_err(|error| with_remedy(error, KEY_REMEDY))?;
        return Ok(identity);
    }
    let (identity, fault) = match identity {
        Ok(Some(identity)) if identity.root.is_some() => {
            (Some(identity), files.require_leaf().err())
        }
        Ok(identity) => (identity, None),
        Err(error) => (None, Some(error)),
    };
    if let Some(error) = fault {
        if !error.is_disk_fault() || config.token.is_none() && config.login.is_none() {
            return Err(with_remedy(error, FOLLOWER_REMEDY));
        }
        let text = format!("{error}; joining with the token. If that fails, put the file back");
        tracing::warn!("{text}");
        status_board.set(SUBJECT, Level::Warning, text);
    }
    Ok(identity)
}

/// Loads the identity, and fails if other files show a membership that it does not record.
fn load_identity(
    config: &Config,
    files: &DataDir,
    has_log: bool,
) -> Result<Option<Identity>, IdentityError> {
    let path = files.identity_path();
    match files.load_identity(&config.name)? {
        None if has_log || files.has_member_files() => Err(IdentityError::Missing(path)),
        Some(own) if has_log && own.admitted.is_none() && own.lost.is_none() => {
            Err(IdentityError::Damaged { path, why: "it is older than the log".to_owned() })
        }
        identity => Ok(identity),
    }
}

/// Adds what to do to the error of a missing or damaged file.
pub fn with_remedy(error: IdentityError, remedy: &'static str) -> ClusterError {
    if matches!(error, IdentityError::Damaged { .. } | IdentityError::Missing(_)) {
        return ClusterError::LostFile { error, remedy };
    }
    error.into()
}
