//! Stages the data of a restore or an import in the log, for one command that applies all of it.
//!
//! Nothing changes until that command is applied. After any failure the pieces are deleted, because
//! they block the next upload: at once if possible, otherwise by the leader after a while. That is
//! also safe if the command's outcome is unknown: it finds either all pieces or none.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use remora_model::limits;
use remora_state::{Command, CommandRejected, Outcome, State};

use super::Cluster;
use super::uploaded_backup::{UploadedBackup, run_aside};
use crate::membership::login::AuthenticatedCaller;
use crate::peer::error::ProposeError;
use crate::server::restore_room;

/// Maximum time for a server to apply the largest backup.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1800);

/// Why a backup was not staged. No data has changed.
#[derive(Debug, thiserror::Error)]
pub(super) enum StagingError {
    #[error(transparent)]
    Refused(#[from] CommandRejected),
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// The pieces that one caller stages under one id.
pub(super) struct StagedUpload<'a> {
    cluster: &'a Cluster,
    /// The caller, which is authorized again with every piece. The agent that accepted the request
    /// may have had an older state than the log.
    pub requester: &'a AuthenticatedCaller,
    pub id: u128,
    /// True once a piece was proposed. It may be staged even if the proposal failed.
    has_proposed: bool,
}

impl<'a> StagedUpload<'a> {
    pub fn new(cluster: &'a Cluster, requester: &'a AuthenticatedCaller, id: u128) -> Self {
        StagedUpload { cluster, requester, id, has_proposed: false }
    }

    /// Stages a backup, and checks again that the command which applies it will fit.
    pub async fn stage(&mut self, backup: UploadedBackup) -> Result<(), StagingError> {
        let UploadedBackup { state, cost, turn: _turn } = backup;
        let (target, id) = (self.cluster.snapshot(), self.id);
        let split = run_aside(move || target.split_for_staging(*state, id, cost)).await;
        let (file, batches) = split.map_err(refusal)?.map_err(refusal)?;
        self.stage_file(file).await?;
        for batch in batches {
            self.propose(Command::StageKeys(Box::new(batch))).await?;
        }
        match self.cluster.backend_slot.server() {
            Some(server) => restore_room::check_again(&server).await.map_err(refusal),
            None => Ok(()),
        }
    }

    pub async fn stage_file(&mut self, file: Bytes) -> Result<(), StagingError> {
        let mut offset = 0;
        for piece in file.chunks(limits::RESTORE_CHUNK) {
            self.propose(Command::Stage { id: self.id, offset, bytes: file.slice_ref(piece) })
                .await?;
            offset += piece.len() as u64;
        }
        Ok(())
    }

    async fn propose(&mut self, command: Command) -> Result<(), StagingError> {
        self.has_proposed = true;
        match self.cluster.propose_for(self.requester, command).await? {
            Outcome::Refused(refusal) => Err(refusal.into()),
            _ => Ok(()),
        }
    }

    /// Deletes the staged pieces, if that is possible now. The upload can then start again.
    pub async fn discard(&self) {
        // No other upload can have staged anything under this id.
        if self.has_proposed {
            self.cluster.unstage(self.id).await;
        }
    }
}

impl Drop for StagedUpload<'_> {
    /// The request of a client that disconnects is dropped wherever it waits.
    fn drop(&mut self) {
        let id = self.id;
        if self.cluster.snapshot().staged_under(id).is_some() {
            let cluster = self.cluster.clone();
            tokio::spawn(async move { cluster.unstage(id).await });
        }
    }
}

fn refusal(error: impl ToString) -> StagingError {
    CommandRejected::Restore(error.to_string()).into()
}

impl Cluster {
    /// Deletes the pieces that were staged under this id, if that is possible now.
    pub(super) async fn unstage(&self, id: u128) {
        if let Err(error) = self.propose(Command::Unstage(id)).await {
            tracing::debug!(%error, "cannot delete the staged backup yet");
        }
    }

    /// Returns a state that shows whether a command whose proposal failed was committed
    /// nevertheless. Applying a large upload takes longer than a proposal waits.
    pub(super) async fn await_committed(&self) -> Option<Arc<State>> {
        let committed = self.cluster_status().committed;
        timeout(APPLY_TIMEOUT, self.replica.wait_for(committed)).await.ok()?;
        Some(self.snapshot())
    }
}

/// Describes why a piece was not staged. Its own outcome may be unknown, but pieces change no data.
pub(super) fn staging_failure(error: &ProposeError) -> String {
    match error {
        ProposeError::Unknown(why) => format!("the upload was interrupted: {why}"),
        other => other.to_string(),
    }
}
