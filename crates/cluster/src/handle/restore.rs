//! Restores a backup: stages its pieces in the log, then replaces the state with one command.

use std::pin::pin;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt as _};

use remora_lifecycle::{memory, rng, run_blocking};
use remora_model::{Feature, Revision, limits};
use remora_state::{
    AccessAfterRestore, BackupError, BackupReader, Command, CommandRejected, Outcome, Replacement,
    ReplacementSource, Safeguards, State,
};

use super::etcd_trailer::TrailerStripper;
use super::staged_upload::{StagedUpload, staging_failure};
use super::{Cluster, Consistency};
use crate::membership::login::AuthenticatedCaller;
use crate::peer::error::ProposeError;
use crate::peer::messages::health::RestoreMemory;
use crate::server::restore_room;

/// The reason why a backup was not restored. Only an unknown outcome may have changed anything.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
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

/// Decodes a piece of a backup into this server's memory. Fails once that memory is needed elsewhere: by
/// clients, by another preview, or by a restore that has begun meanwhile.
pub fn decode_within_memory(reader: &mut BackupReader, piece: &[u8]) -> Result<(), BackupError> {
    /// Repeated values compress so well that even this can unpack to 8 MiB.
    const SLICE: usize = 256;
    /// The growth of the data between two samples of the memory.
    const STEP: u64 = 1 << 20;
    for slice in piece.chunks(SLICE) {
        let steps = reader.footprint() / STEP;
        reader.push(slice)?;
        if reader.footprint() / STEP > steps && !memory::budget().has_room_for(0) {
            return Err(BackupError::NoRoomToRead);
        }
    }
    Ok(())
}

/// A restore in progress, which takes pieces of any length. It buffers no more than one piece of
/// the log.
struct RestoreSession<'a> {
    cluster: &'a Cluster,
    upload: StagedUpload<'a>,
    /// The lineage that the restore starts.
    lineage: u64,
    stripper: TrailerStripper,
    gathered: BytesMut,
    /// Measures the pieces before they enter the log.
    reader: BackupReader,
    options: RestoreOptions,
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
        let mut restoring = RestoreSession {
            cluster: self,
            upload: StagedUpload::new(self, requester, rng::random()),
            lineage: rng::random(),
            stripper: TrailerStripper::default(),
            gathered: BytesMut::new(),
            reader: BackupReader::default(),
            options,
        };
        let mut pieces = pin!(pieces);
        while let Some(piece) = pieces.next().await {
            let pushed = match piece {
                Ok(piece) => restoring.push(&piece).await,
                Err(error) => {
                    restoring.upload.discard().await;
                    return Err(error);
                }
            };
            if let Err(error) = pushed {
                let is_uploading = match &error {
                    RestoreError::Backup(BackupError::Magic) => false,
                    RestoreError::Backup(_)
                    | RestoreError::Refused(CommandRejected::Restore(_)) => true,
                    _ => false,
                };
                restoring.upload.discard().await;
                // A client that is still sending would lose the response.
                while is_uploading && pieces.next().await.is_some_and(|piece| piece.is_ok()) {}
                return Ok(Err(error));
            }
        }
        Ok(restoring.finish().await)
    }

    /// Returns a reader that stops where a restore of everything would not fit, for both the restore and
    /// its dry run.
    pub async fn restore_reader(&self) -> BackupReader {
        let taken = self.measure_servers(0).await.taken;
        BackupReader::for_upload(&self.snapshot(), taken)
    }

    /// Returns the memory that a restore finds on the fullest server. `buffered` is the part of
    /// its file that this server holds outside of the state.
    pub(super) async fn measure_servers(&self, buffered: u64) -> RestoreMemory {
        let RestoreMemory { taken, spare } = restore_room::measure(&self.snapshot());
        let own = RestoreMemory {
            taken: taken.saturating_sub(buffered),
            spare: spare.saturating_add(buffered),
        };
        match self.backend_slot.server() {
            Some(server) => own.worse(restore_room::measure_others(&server).await),
            None => own,
        }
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

impl RestoreSession<'_> {
    /// Takes the next bytes of the file: a backup, or one that `etcdctl` has saved.
    async fn push(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        let bytes = self.stripper.push(bytes);
        self.gather(&bytes).await
    }

    async fn gather(&mut self, mut bytes: &[u8]) -> Result<(), RestoreError> {
        while !bytes.is_empty() {
            let room = limits::RESTORE_CHUNK - self.gathered.len();
            let (now, rest) = bytes.split_at(bytes.len().min(room));
            self.gathered.extend_from_slice(now);
            bytes = rest;
            if self.gathered.len() >= limits::RESTORE_CHUNK {
                self.stage().await?;
            }
        }
        Ok(())
    }

    /// Replaces all data by the staged backup: either all of it or nothing.
    async fn finish(mut self) -> Result<Restored, RestoreError> {
        let done = self.commit().await;
        match &done {
            Ok(Restored { revision, keys }) => {
                tracing::warn!(revision, keys, "backup restored: it replaced all data");
            }
            Err(_) => self.upload.discard().await,
        }
        done
    }

    async fn commit(&mut self) -> Result<Restored, RestoreError> {
        let last = std::mem::take(&mut self.stripper).finish()?;
        self.gather(&last).await?;
        self.stage().await?;
        // Clients may have taken memory during the upload.
        if self.upload.offset + self.reader.footprint()
            >= self.cluster.measure_servers(0).await.spare
        {
            return Err(BackupError::NoRoom.into());
        }
        let id = self.upload.id;
        let lineage = self.lineage;
        let allow_open = self.options.allow_open;
        let safeguards = Safeguards { allow_open, ..self.cluster.safeguards() };
        let level = self.cluster.snapshot().identity().level;
        let source = match self.options.access(&self.cluster.snapshot()) {
            AccessAfterRestore::Current => ReplacementSource::BackupData(id),
            AccessAfterRestore::Backup => ReplacementSource::Backup(id),
        };
        let replacement = Replacement { source, lineage, safeguards };
        let command = if level >= Feature::Replace.level() {
            Command::Replace(Box::new(replacement))
        } else {
            self.stage_result(replacement).await?;
            Command::Restore { id, lineage }
        };
        match self.cluster.propose_for(self.upload.requester, command).await {
            Ok(Outcome::Restored { revision, keys }) => Ok(Restored { revision, keys }),
            Ok(Outcome::Refused(refusal)) => Err(refusal.into()),
            Ok(_) => Err(RestoreError::UnexpectedResponse),
            Err(error) => {
                self.cluster.await_restore(lineage).await.ok_or(RestoreError::Cluster(error))
            }
        }
    }

    /// Stages the result of the replacement in place of the backup, for servers of earlier
    /// releases, which apply a backup as it is.
    async fn stage_result(&mut self, replacement: Replacement) -> Result<(), RestoreError> {
        let state = self.cluster.read(Consistency::Linearizable).await;
        let state = state.map_err(|_| RestoreError::Staging(ProposeError::NoLeader))?;
        let result = run_blocking(move || state.back_up_replaced(replacement)).await;
        let backup = result.map_err(|error| CommandRejected::Restore(error.to_string()))??;
        self.upload.discard().await;
        self.gather(&backup).await?;
        self.stage().await
    }

    async fn stage(&mut self) -> Result<(), RestoreError> {
        let bytes: Bytes = self.gathered.split().freeze();
        let is_first = self.upload.offset == 0;
        if bytes.is_empty() {
            return if is_first { Err(BackupError::Short(0).into()) } else { Ok(()) };
        }
        if is_first {
            self.reader = self.cluster.restore_reader().await.counting();
        }
        // What is no backup, or does not fit, is rejected before it enters the log.
        let (mut reader, piece) = (std::mem::take(&mut self.reader), bytes.clone());
        let read = run_blocking(move || (reader.push(&piece), reader)).await;
        let (pushed, reader) = read.map_err(|error| CommandRejected::Restore(error.to_string()))?;
        self.reader = reader;
        match pushed {
            // The upload ends downloads of backups, which may have held an old state.
            Err(BackupError::NoRoom) => {
                let taken = self.cluster.measure_servers(0).await.taken;
                self.reader.measure_again(&self.cluster.snapshot(), taken)?;
            }
            pushed => pushed?,
        }
        if is_first && let Some(head) = self.reader.head() {
            self.options.check_revocations(&self.cluster.snapshot(), head.cluster)?;
        }
        Ok(self.upload.push(bytes).await.map_err(RestoreError::Staging)??)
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
