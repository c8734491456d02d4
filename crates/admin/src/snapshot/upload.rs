//! Reads an uploaded backup into this server's memory, without writing it to the log.

use std::pin::pin;
use std::sync::Arc;

use axum::body::Body;
use futures::StreamExt as _;
use http::StatusCode;

use remora_cluster::{Consistency, RestoreOptions, TrailerStripper, unpack_upload};
use remora_http::pieces;
use remora_lifecycle::memory::{self, Class};
use remora_lifecycle::run_blocking;
use remora_model::limits;
use remora_state::{AccessAfterRestore, BackupReader, KEY_DELETION, Safeguards, State};

use crate::AdminParts;
use crate::cluster::{ApiError, Result};

/// For a restore of keys alone. It takes nothing else from the result, so a difference in access
/// control is no reason to refuse it.
pub(super) const KEYS_ALONE: RestoreOptions =
    RestoreOptions { with_access: true, allow_open: false };

/// The bytes of a backup that are decoded between two samples of the memory.
const BATCH: usize = 256 * 1024;

/// The current state, and the one that the restore of a backup would lead to.
pub(super) struct Transition {
    pub(super) before: Arc<State>,
    pub(super) after: State,
    pub(super) backup: State,
}

impl Transition {
    pub(super) fn new(
        before: Arc<State>,
        backup: State,
        safeguards: &Safeguards,
        access: AccessAfterRestore,
    ) -> Result<Transition> {
        let after = before.preview_restore(backup.clone(), safeguards, access);
        let after = after.map_err(invalid)?;
        Ok(Transition { before, after, backup })
    }

    /// Reads the backup in a body, and passes the transition to `work`, which may take long. Without
    /// `options`, it is a restore of keys alone.
    pub(super) async fn with_upload<T: Send + 'static>(
        parts: &AdminParts,
        body: Body,
        options: Option<RestoreOptions>,
        work: impl FnOnce(Transition) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let reader = match options {
            Some(_) => parts.cluster.restore_reader(),
            None => BackupReader::for_file(&parts.cluster.snapshot(), 0),
        };
        let backup = read_backup(body, reader).await?;
        let options = options.unwrap_or(KEYS_ALONE);
        let before = parts.cluster.read(Consistency::Linearizable).await?;
        let access = options.access(&before);
        let safeguards =
            Safeguards { allow_open: options.allow_open, ..parts.cluster.safeguards() };
        // The transition changes every key of a copy of the state. Large reads yield to that.
        let pool = Class::LargeResponses.pool();
        let changes = before.key_count().max(backup.key_count());
        let reservation = pool.reserve(changes * KEY_DELETION as usize);
        check_room(pool.used())?;
        let result = run_blocking(move || {
            let _reservation = reservation;
            Transition::new(before, backup, &safeguards, access).and_then(work)
        });
        result.await.map_err(|error| ApiError::Failed(error.to_string()))?
    }
}

fn invalid(error: impl ToString) -> ApiError {
    ApiError::Request(error.to_string())
}

/// Decodes a file in any form that a restore accepts. The file is not kept, and rows that the cluster
/// has too are shared with it, so a recent backup needs little memory.
async fn read_backup(body: Body, mut reader: BackupReader) -> Result<State> {
    let mut file = pin!(unpack_upload(pieces(body, limits::HTTP_BODY_TIMEOUT)));
    let (mut stripper, mut gathered) = (TrailerStripper::default(), Vec::new());
    while let Some(piece) = file.next().await {
        gathered.extend(stripper.push(&piece.map_err(invalid)?));
        if gathered.len() < BATCH {
            continue;
        }
        reader = match decode(reader, std::mem::take(&mut gathered)).await {
            Ok(reader) => reader,
            Err(error) => {
                // A client that is still sending would lose the response.
                while file.next().await.is_some_and(|piece| piece.is_ok()) {}
                return Err(error);
            }
        };
    }
    gathered.extend(stripper.finish().map_err(invalid)?);
    Ok(decode(reader, gathered).await?.finish().map_err(invalid)?.1)
}

/// Fails once the memory is needed elsewhere, by clients or by a restore that has begun meanwhile.
async fn decode(mut reader: BackupReader, bytes: Vec<u8>) -> Result<BackupReader> {
    let decoded = run_blocking(move || reader.push(&bytes).map(|()| reader)).await;
    let reader = decoded.map_err(|error| ApiError::Failed(error.to_string()))?.map_err(invalid)?;
    check_room(0)?;
    Ok(reader)
}

fn check_room(bytes: usize) -> Result<()> {
    if memory::budget().has_room_for(bytes) {
        return Ok(());
    }
    let why = "this server has too little memory to hold the backup beside its data and clients: use \
               another server, or one with more memory";
    Err(ApiError::Other(StatusCode::INSUFFICIENT_STORAGE, why.to_owned()))
}
