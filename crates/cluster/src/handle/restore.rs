//! Restores a backup: stages it in the log, then replaces the state with one command.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures::Stream;

use remora_lifecycle::{rng, run_blocking};
use remora_model::{Feature, Revision};
use remora_state::{
    AccessAfterRestore, BackupError, Command, CommandRejected, Outcome, Replacement,
    ReplacementSource, Safeguards, State,
};

use super::staged_upload::{StagedUpload, StagingError, staging_failure};
use super::uploaded_backup::{BackupPart, UploadedBackup};
use super::{Cluster, Consistency};
use crate::membership::login::AuthenticatedCaller;
use crate::peer::error::ProposeError;

/// The reason why a backup was not restored. Only an unknown outcome may have changed anything.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    #[error("nothing was restored: {0}")]
    Backup(#[from] BackupError),
    #[error(transparent)]
    Refused(#[from] CommandRejected),
    /// An error while pieces were staged. Nothing was changed.
    #[error("nothing was restored: {}", staging_failure(.0))]
    Staging(ProposeError),
    #[error(transparent)]
    Cluster(#[from] ProposeError),
    #[error("an unexpected response type")]
    UnexpectedResponse,
}

impl From<StagingError> for RestoreError {
    fn from(error: StagingError) -> RestoreError {
        match error {
            StagingError::Refused(refusal) => refusal.into(),
            StagingError::Propose(error) => RestoreError::Staging(error),
        }
    }
}

/// What the operator allows a restore to do.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RestoreOptions {
    /// The cluster gets the ACLs and users of its own backup, even those that it has revoked since.
    pub with_access: bool,
    /// Like `with_access`, and the backup may disable access control that the server's config
    /// doesn't ask for.
    pub allow_open: bool,
}

impl RestoreOptions {
    /// Returns what a restore with these options does in this cluster, unless it is refused.
    pub fn access(self, state: &State) -> AccessAfterRestore {
        if self.with_access || self.allow_open || !state.supports(Feature::RestoreKeepsAccess) {
            AccessAfterRestore::Backup
        } else {
            AccessAfterRestore::Current
        }
    }

    /// Fails if the restore of a backup of `cluster` may undo a revocation, because it cannot keep the
    /// current access control.
    fn check_revocations(self, state: &State, cluster: u128) -> Result<(), CommandRejected> {
        let is_untouched = state.acl().is_untouched() && state.accounts().are_untouched();
        let may_revive = !is_untouched && state.identity().may_have_revoked_from(cluster);
        if self.with_access || self.allow_open || !may_revive {
            return Ok(());
        }
        let when = if cluster != state.identity().cluster {
            "with the backup of another cluster, and after an earlier restore"
        } else if !state.supports(Feature::RestoreKeepsAccess) {
            "until all agents are upgraded"
        } else {
            return Ok(());
        };
        Err(CommandRejected::Restore(format!(
            "{when}, a restore of everything also brings back revoked tokens and users: add \
             --with-access to accept that, or use --keys-only"
        )))
    }
}

/// The result of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restored {
    /// The cluster's revision after the restore.
    pub revision: Revision,
    pub keys: u64,
}

impl Cluster {
    /// Replaces all data by a backup that arrives in pieces. Must be called on a server.
    /// Restores either all of the backup or, if anything fails, nothing. The outer error is that of
    /// the pieces.
    pub async fn restore<E>(
        &self,
        requester: &AuthenticatedCaller,
        options: RestoreOptions,
        pieces: impl Stream<Item = Result<Bytes, E>>,
    ) -> Result<Result<Restored, RestoreError>, E> {
        let backup = match self.read_backup(BackupPart::All, pieces).await? {
            Ok(backup) => backup,
            Err(error) => return Ok(Err(error.into())),
        };
        let mut upload = StagedUpload::new(self, requester, rng::random());
        let result = self.stage_and_restore(&mut upload, backup, options).await;
        match &result {
            Ok(Restored { revision, keys }) => {
                tracing::warn!(revision, keys, "backup restored: it replaced all data");
            }
            Err(_) => upload.discard().await,
        }
        Ok(result)
    }

    async fn stage_and_restore(
        &self,
        upload: &mut StagedUpload<'_>,
        backup: UploadedBackup,
        options: RestoreOptions,
    ) -> Result<Restored, RestoreError> {
        options.check_revocations(&self.snapshot(), backup.state.identity().cluster)?;
        upload.stage(backup).await?;
        let (id, lineage) = (upload.id, rng::random());
        let safeguards = Safeguards { allow_open: options.allow_open, ..self.safeguards() };
        let source = match options.access(&self.snapshot()) {
            AccessAfterRestore::Current => ReplacementSource::BackupData(id),
            AccessAfterRestore::Backup => ReplacementSource::Backup(id),
        };
        let replacement = Replacement { source, lineage, safeguards };
        let command = if self.snapshot().supports(Feature::Replace) {
            Command::Replace(Box::new(replacement))
        } else {
            self.stage_result(upload, replacement).await?;
            Command::Restore { id, lineage }
        };
        match self.propose_for(upload.requester, command).await {
            Ok(Outcome::Restored { revision, keys }) => Ok(Restored { revision, keys }),
            Ok(Outcome::Refused(refusal)) => Err(refusal.into()),
            Ok(_) => Err(RestoreError::UnexpectedResponse),
            Err(error) => self.await_restore(lineage).await.ok_or(RestoreError::Cluster(error)),
        }
    }

    /// Stages the result of the replacement in place of the backup, for servers of earlier
    /// releases, which apply a backup as it is.
    async fn stage_result(
        &self,
        upload: &mut StagedUpload<'_>,
        replacement: Replacement,
    ) -> Result<(), RestoreError> {
        let state = self.read(Consistency::Linearizable).await;
        let state = state.map_err(|_| RestoreError::Staging(ProposeError::NoLeader))?;
        let result = run_blocking(move || state.back_up_replaced(replacement)).await;
        let backup = result.map_err(|error| CommandRejected::Restore(error.to_string()))??;
        upload.discard().await;
        Ok(upload.stage_file(backup.into()).await?)
    }

    /// Returns the result of a restore whose proposal failed, if it was committed nevertheless.
    async fn await_restore(&self, lineage: u64) -> Option<Restored> {
        let state = self.await_committed().await?;
        if state.identity().lineage != lineage {
            return None;
        }
        let revision = state.identity().restored;
        let keys = u64::try_from(state.key_count()).unwrap_or(u64::MAX);
        Some(Restored { revision, keys })
    }

    /// Returns the safeguards of a replacement that this server proposes now.
    pub fn safeguards(&self) -> Safeguards {
        let server = self.backend_slot.server();
        Safeguards {
            floor: Safeguards::floor_at(self.unix_time()),
            access: server.and_then(|server| server.initial_access.clone()).unwrap_or_default(),
            allow_open: false,
        }
    }

    /// Returns the time of this agent's wall clock.
    pub fn unix_time(&self) -> Duration {
        let server = self.backend_slot.server();
        let now = server.map_or_else(SystemTime::now, |server| server.authenticator.now());
        now.duration_since(UNIX_EPOCH).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use remora_model::NodeName;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_restore_without_a_response_is_recognized_by_its_lineage() {
        let cluster = Cluster::solo(NodeName::new("n1").unwrap());
        let mut backup = Vec::new();
        cluster.snapshot().back_up(&mut backup).unwrap();
        cluster.propose(Command::Stage { id: 1, offset: 0, bytes: backup.into() }).await.unwrap();
        assert_eq!(cluster.await_restore(77).await, None);
        cluster.propose(Command::Restore { id: 1, lineage: 77 }).await.unwrap();
        let revision = cluster.snapshot().revision();
        assert_eq!(cluster.await_restore(77).await, Some(Restored { revision, keys: 0 }));
    }

    #[test]
    fn an_interrupted_upload_has_a_known_outcome() {
        let unknown = || ProposeError::Unknown("the leader changed".to_owned());
        let cause = "the upload was interrupted: the leader changed";
        let restore = RestoreError::Staging(unknown());
        assert_eq!(restore.to_string(), format!("nothing was restored: {cause}"));
        let import = crate::ImportError::Staging(unknown());
        assert_eq!(import.to_string(), format!("nothing was imported: {cause}"));
    }
}
