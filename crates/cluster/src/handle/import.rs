//! Imports etcd's data: checks it against the current state, stages it in the log, then applies it
//! with one command.

use remora_lifecycle::{rng, run_blocking};
use remora_model::Feature;
use remora_state::{
    AccessAfterRestore, BackupError, Command, CommandRejected, ImportId, ImportRejected,
    ImportSummary, Outcome, Replacement, ReplacementSource, Safeguards,
};

use super::staged_upload::{StagedUpload, StagingError, staging_failure};
use super::uploaded_backup::UploadedBackup;
use super::{Cluster, Consistency};
use crate::membership::login::AuthenticatedCaller;
use crate::peer::error::{ProposeError, ReadError};

/// Why an import has failed. Only with `Unknown` may anything have changed.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error("the data is not what `remora import etcd` sends: {0}")]
    Encoding(BackupError),
    #[error(transparent)]
    Rejected(#[from] ImportRejected),
    #[error("some agents run an older release: upgrade them first")]
    Level,
    #[error(transparent)]
    Refused(CommandRejected),
    #[error("nothing was imported: {0}")]
    Read(#[from] ReadError),
    #[error("nothing was imported: {}", staging_failure(.0))]
    Staging(ProposeError),
    #[error("the result of the import is unknown, and it is safe to run it again: {0}")]
    Unknown(String),
}

/// How etcd's data is imported.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ImportOptions {
    /// Existing data may be replaced and deleted.
    pub force: bool,
    /// That includes the users and roles of an earlier import.
    pub with_access: bool,
    /// etcd may have taken writes after the data was saved, so numbers jump as in a restore.
    pub stale: bool,
    /// A digest of etcd's cluster id and keys, or 0 if that is unknown.
    pub source: u32,
}

impl From<BackupError> for ImportError {
    fn from(error: BackupError) -> ImportError {
        match error {
            BackupError::OverCapacity(_)
            | BackupError::NoRoom
            | BackupError::NoRoomToRead
            | BackupError::NoDisk
            | BackupError::Unanswered(_)
            | BackupError::InProgress => ImportRejected::Invalid(error.to_string()).into(),
            error => ImportError::Encoding(error),
        }
    }
}

impl From<StagingError> for ImportError {
    fn from(error: StagingError) -> ImportError {
        match error {
            StagingError::Refused(refusal) => refusal.into(),
            StagingError::Propose(error) => ImportError::Staging(error),
        }
    }
}

impl From<CommandRejected> for ImportError {
    fn from(refusal: CommandRejected) -> ImportError {
        match refusal {
            CommandRejected::Import(rejected) => ImportError::Rejected(rejected),
            CommandRejected::Restore(why) => ImportRejected::Invalid(why).into(),
            refusal => ImportError::Refused(refusal),
        }
    }
}

impl Cluster {
    /// Returns what the import of etcd's data would change. Writes nothing to the log.
    pub async fn preview_import(
        &self,
        data: &UploadedBackup,
        options: ImportOptions,
    ) -> Result<ImportSummary, ImportError> {
        self.read(Consistency::Linearizable).await?;
        let state = self.snapshot();
        if !state.supports(Feature::EtcdImport) {
            return Err(ImportError::Level);
        }
        let safeguards = self.import_safeguards(options);
        let access = if options.with_access {
            AccessAfterRestore::Backup
        } else {
            AccessAfterRestore::Current
        };
        let imported = data.state.clone();
        let preview =
            move || Ok(state.preview_import(&imported, options.force, &safeguards, access)?);
        run_blocking(preview).await.map_err(|error| ImportError::Unknown(error.to_string()))?
    }

    /// Deletes what an interrupted import has staged. It would block the next one, and count against its
    /// memory, until it expires.
    pub async fn discard_staged_import(&self) {
        let staged = self.snapshot().staging().map(|staging| staging.id);
        if let Some(id) = staged.filter(|id| ImportId(*id).is_import()) {
            self.unstage(id).await;
        }
    }

    /// Imports etcd's data: all of it or nothing.
    pub async fn import_etcd(
        &self,
        requester: &AuthenticatedCaller,
        data: UploadedBackup,
        options: ImportOptions,
    ) -> Result<ImportSummary, ImportError> {
        // The command decides again, but data that would be refused need not enter the log.
        let preview = self.preview_import(&data, options).await?;
        if preview.repeated {
            return Ok(preview);
        }
        let ImportId(id) = ImportId::new(options.source, rng::random());
        let mut upload = StagedUpload::new(self, requester, id);
        let result = self.stage_and_import(&mut upload, data, options).await;
        match &result {
            Ok(ImportSummary { revision, keys, .. }) => {
                let (added, replaced, deleted) = (keys.added, keys.replaced, keys.deleted);
                tracing::info!(revision, added, replaced, deleted, "imported etcd's keys");
            }
            Err(_) => upload.discard().await,
        }
        result
    }

    fn import_safeguards(&self, options: ImportOptions) -> Safeguards {
        let mut safeguards = self.safeguards();
        // Servers of earlier releases know no floor. They rely on the revision in the data.
        if !options.stale || !self.snapshot().supports(Feature::Replace) {
            safeguards.floor = 0;
        }
        safeguards
    }

    async fn stage_and_import(
        &self,
        upload: &mut StagedUpload<'_>,
        data: UploadedBackup,
        options: ImportOptions,
    ) -> Result<ImportSummary, ImportError> {
        upload.stage(data).await?;
        let id = upload.id;
        let (lineage, force) = (rng::random(), options.force);
        let command = if self.snapshot().supports(Feature::Replace) {
            let source = ReplacementSource::Etcd { id, force };
            let safeguards = self.import_safeguards(options);
            Command::Replace(Box::new(Replacement { source, lineage, safeguards }))
        } else {
            Command::ImportEtcd { id, lineage, force }
        };
        match self.propose_for(upload.requester, command).await {
            Ok(Outcome::Imported(summary)) => Ok(*summary),
            Ok(Outcome::Refused(refusal)) => Err(refusal.into()),
            Ok(_) => Err(ImportError::Unknown("an unexpected response type".to_owned())),
            Err(error) => {
                let state = self.await_committed().await;
                let summary = state.and_then(|state| state.import_summary(id).cloned());
                summary.ok_or_else(|| ImportError::Unknown(error.to_string()))
            }
        }
    }
}
