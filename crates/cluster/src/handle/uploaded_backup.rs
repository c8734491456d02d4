//! Reads an uploaded backup into this server's memory, and decides whether it fits.
//!
//! A restore, an import and their dry runs all begin here, so they come to the same verdict, and nothing
//! enters the log that is damaged or too large. The file is not kept, and rows that the cluster has too
//! are shared with it, so a recent backup needs little memory.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

use remora_lifecycle::{memory, run_blocking};
use remora_model::limits;
use remora_state::{BackupError, BackupReader, Key, RestoreCost, State};

use super::Cluster;
use super::etcd_trailer::TrailerStripper;
use crate::peer::messages::health::Room;
use crate::server::restore_room;

/// How long an upload waits for the one before it. A stalled one ends after `limits::HTTP_BODY_TIMEOUT`.
const TURN_TIMEOUT: Duration = Duration::from_secs(20);
/// The bytes of a backup that are decoded at once.
const BATCH: usize = 256 * 1024;
/// Repeated values compress so well that even this can unpack to 8 MiB.
const SLICE: usize = 256;
/// The growth of the data between two samples of the memory.
const SAMPLE_STEP: u64 = 1 << 20;

/// What is taken from a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupPart {
    /// Everything. It is to be staged, so all servers need room for it.
    All,
    /// The keys with this prefix. They are to be written like any others.
    Keys(Key),
}

/// A backup that was verified, and fits.
pub struct UploadedBackup {
    pub state: Box<State>,
    /// Zero for [`BackupPart::Keys`].
    pub(super) cost: RestoreCost,
    /// Uploads take turns, because two that fit one at a time could both run out of memory.
    pub turn: OwnedMutexGuard<()>,
}

/// A backup whose pieces are arriving. It is boxed, because each future on its way would have a copy of
/// the state under construction.
struct Intake {
    stripper: TrailerStripper,
    gathered: Vec<u8>,
    reader: BackupReader,
    file_len: u64,
    /// The memory that must stay free.
    margin: usize,
}

impl Cluster {
    /// Reads a backup, or one that `etcdctl` has saved. Must be called on a server. The outer error is
    /// that of the pieces.
    pub async fn read_backup<E>(
        &self,
        part: BackupPart,
        pieces: impl Stream<Item = Result<Bytes, E>>,
    ) -> Result<Result<UploadedBackup, BackupError>, E> {
        let mut pieces = pin!(pieces);
        let Ok(turn) = timeout(TURN_TIMEOUT, self.upload_turn.clone().lock_owned()).await else {
            drain(pieces).await;
            return Ok(Err(BackupError::InProgress));
        };
        let mut intake = Intake::new(&self.snapshot(), &part);
        while let Some(piece) = pieces.next().await {
            intake = match intake.push(&piece?).await {
                Ok(intake) => intake,
                Err(error) => {
                    drop(turn);
                    // What is no backup may not end.
                    if error != BackupError::Magic {
                        drain(pieces).await;
                    }
                    return Ok(Err(self.explain(error, &part)));
                }
            };
        }
        let checked = async {
            let (state, file_len) = intake.finish().await?;
            let cost = match part {
                BackupPart::All => self.check_cost(&state, file_len).await?,
                BackupPart::Keys(_) => RestoreCost::default(),
            };
            Ok(UploadedBackup { state, cost, turn })
        };
        Ok(checked.await.map_err(|error| self.explain(error, &part)))
    }

    async fn check_cost(&self, backup: &State, file_len: u64) -> Result<RestoreCost, BackupError> {
        let (state, backup) = (self.snapshot(), Box::new(backup.clone()));
        let cost = run_aside(move || state.restore_cost(&backup, file_len)).await?;
        let margin = memory::budget().restore_margin() as u64;
        // This server holds the data already, and frees it as it is staged.
        let own = Room { memory: cost.file + cost.changes + margin, disk: cost.log };
        let others = Room { memory: own.memory + cost.data, ..own };
        if let Some(server) = self.backend_slot.server() {
            restore_room::check(&server, own, others).await?;
        }
        Ok(cost)
    }

    /// Replaces a lack of memory by the error whose advice helps.
    fn explain(&self, error: BackupError, part: &BackupPart) -> BackupError {
        let state = self.snapshot();
        let is_smaller = state.is_below_majority(memory::budget().server().two_states());
        match error {
            BackupError::NoRoom if state.staging().is_some() => BackupError::InProgress,
            BackupError::NoRoom if is_smaller || *part != BackupPart::All => {
                BackupError::NoRoomToRead
            }
            error => error,
        }
    }
}

impl Intake {
    fn new(target: &State, part: &BackupPart) -> Box<Intake> {
        let reader = BackupReader::for_upload(target);
        let (reader, margin) = match part {
            BackupPart::All => (reader, memory::budget().restore_margin()),
            BackupPart::Keys(prefix) => (reader.only_keys_with_prefix(prefix.clone()), 0),
        };
        Box::new(Intake {
            stripper: TrailerStripper::default(),
            gathered: Vec::new(),
            reader,
            file_len: 0,
            margin,
        })
    }

    async fn push(mut self: Box<Self>, piece: &[u8]) -> Result<Box<Intake>, BackupError> {
        self.gathered.extend(self.stripper.push(piece));
        if self.gathered.len() < BATCH {
            return Ok(self);
        }
        self.decode().await
    }

    /// Returns the backup, and the length of its file.
    async fn finish(mut self: Box<Self>) -> Result<(Box<State>, u64), BackupError> {
        self.gathered.extend(std::mem::take(&mut self.stripper).finish()?);
        let intake = self.decode().await?;
        run_aside(move || Ok((Box::new(intake.reader.finish()?.1), intake.file_len))).await?
    }

    /// Decodes what was gathered. Fails once the memory is needed elsewhere.
    async fn decode(mut self: Box<Self>) -> Result<Box<Intake>, BackupError> {
        while !self.gathered.is_empty() {
            let steps = self.steps();
            self = run_aside(move || self.decode_step().map(|()| self)).await??;
            if self.steps() > steps && !memory::budget().make_room_for(self.margin).await {
                return Err(BackupError::NoRoom);
            }
        }
        Ok(self)
    }

    /// Decodes until the data has grown by a step, or nothing is left.
    fn decode_step(&mut self) -> Result<(), BackupError> {
        let (steps, mut len) = (self.steps(), 0);
        for slice in self.gathered.chunks(SLICE) {
            self.reader.push(slice)?;
            len += slice.len();
            if self.steps() > steps {
                break;
            }
        }
        self.gathered.drain(..len);
        self.file_len += len as u64;
        if self.file_len > limits::BACKUP as u64 { Err(BackupError::FileTooLarge) } else { Ok(()) }
    }

    fn steps(&self) -> u64 {
        self.reader.footprint() / SAMPLE_STEP
    }
}

/// Discards the rest of a refused upload. A client that is still sending would lose the response.
async fn drain<E>(mut pieces: impl Stream<Item = Result<Bytes, E>> + Unpin) {
    while pieces.next().await.is_some_and(|piece| piece.is_ok()) {}
}

/// Runs work whose time grows with the backup.
pub(super) async fn run_aside<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, BackupError> {
    run_blocking(work).await.map_err(|_| BackupError::Interrupted)
}
