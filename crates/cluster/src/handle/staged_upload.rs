//! Stages the data of a restore or an import in the log, for one command that applies all of it.
//!
//! Nothing changes until that command is applied. After any failure the pieces are deleted, because
//! they block the next upload: at once if possible, otherwise by the leader after a while. That is
//! also safe if the command's outcome is unknown: it finds either all pieces or none.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use remora_state::{Command, CommandRejected, Outcome, State};

use super::Cluster;
use crate::membership::login::AuthenticatedCaller;
use crate::peer::error::ProposeError;

/// Maximum time for a server to apply the largest backup.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1800);

/// The pieces that one caller stages under one id.
pub(super) struct StagedUpload<'a> {
    cluster: &'a Cluster,
    /// The caller, which is authorized again with every piece. The agent that accepted the request
    /// may have had an older state than the log.
    pub requester: &'a AuthenticatedCaller,
    pub id: u128,
    /// The number of bytes that are staged.
    pub offset: u64,
    /// True once a piece was proposed. It may be staged even if the proposal failed.
    has_proposed: bool,
}

impl<'a> StagedUpload<'a> {
    pub fn new(cluster: &'a Cluster, requester: &'a AuthenticatedCaller, id: u128) -> Self {
        StagedUpload { cluster, requester, id, offset: 0, has_proposed: false }
    }

    /// Stages the next piece.
    pub async fn push(
        &mut self,
        bytes: Bytes,
    ) -> Result<Result<(), CommandRejected>, ProposeError> {
        let len = bytes.len() as u64;
        let command = Command::Stage { id: self.id, offset: self.offset, bytes };
        self.has_proposed = true;
        if let Outcome::Refused(refusal) = self.cluster.propose_for(self.requester, command).await?
        {
            return Ok(Err(refusal));
        }
        self.offset += len;
        Ok(Ok(()))
    }

    /// Deletes the staged pieces, if that is possible now. The upload can then start again.
    pub async fn discard(&mut self) {
        // No other upload can have staged anything under this id.
        if self.has_proposed {
            self.cluster.unstage(self.id).await;
        }
        self.offset = 0;
    }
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
