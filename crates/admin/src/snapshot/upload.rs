//! Reads an uploaded backup into this server's memory, without writing it to the log.

use std::pin::pin;
use std::sync::Arc;

use axum::body::Body;
use futures::StreamExt as _;
use http::StatusCode;

use remora_cluster::{
    Consistency, RestoreOptions, TrailerStripper, decode_within_memory, unpack_upload,
};
use remora_http::pieces;
use remora_lifecycle::memory::{self, Class};
use remora_lifecycle::run_blocking;
use remora_model::limits;
use remora_state::{BackupError, BackupReader, KEY_DELETION, Safeguards, State};

use super::differences::differing_keys;
use crate::AdminParts;
use crate::cluster::{ApiError, Result};

/// The bytes of a backup that are handed to a blocking thread at once.
const BATCH: usize = 256 * 1024;

/// What is taken from a backup.
#[derive(Clone)]
pub(super) enum Extent {
    All(RestoreOptions),
    /// The keys with this prefix.
    Keys(String),
}

/// The current state, and the one that the restore of a backup would lead to. For [`Extent::Keys`], only
/// the keys of `after` have a meaning.
pub(super) struct Transition {
    pub(super) before: Arc<State>,
    pub(super) after: State,
    pub(super) backup: State,
}

impl Transition {
    pub(super) fn new(
        before: Arc<State>,
        backup: State,
        safeguards: Safeguards,
        extent: &Extent,
    ) -> Result<Transition> {
        let after = match extent {
            Extent::All(options) => {
                let safeguards = Safeguards { allow_open: options.allow_open, ..safeguards };
                before.preview_restore(backup.clone(), &safeguards, options.access(&before))
            }
            Extent::Keys(_) => before.preview_key_restore(backup.clone(), &safeguards),
        };
        Ok(Transition { after: after.map_err(invalid)?, before, backup })
    }

    /// Reads the backup in a body, and passes the transition to `work`, which may take long.
    pub(super) async fn with_upload<T: Send + 'static>(
        parts: &AdminParts,
        body: Body,
        extent: Extent,
        work: impl FnOnce(Transition) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let reader = match &extent {
            Extent::All(_) => parts.cluster.restore_reader().await,
            Extent::Keys(prefix) => BackupReader::for_file(&parts.cluster.snapshot(), 0)
                .only_keys_with_prefix(prefix.clone().into()),
        };
        let backup = read_backup(body, reader).await?;
        let before = parts.cluster.read(Consistency::Linearizable).await?;
        let safeguards = parts.cluster.safeguards();
        let result = run_blocking(move || {
            // The keys that are changed in a copy of the state. Large reads yield to that.
            let all = before.key_count().max(backup.key_count());
            let changes = match &extent {
                Extent::All(_) => all,
                Extent::Keys(prefix) => {
                    differing_keys(&before, &backup, Some(prefix)).take(all).count()
                }
            };
            let pool = Class::LargeResponses.pool();
            let _reservation = pool.reserve(changes * KEY_DELETION as usize);
            check_room(pool.used())?;
            Transition::new(before, backup, safeguards, &extent).and_then(work)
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

async fn decode(mut reader: BackupReader, bytes: Vec<u8>) -> Result<BackupReader> {
    let decoded = run_blocking(move || decode_within_memory(&mut reader, &bytes).map(|()| reader));
    decoded.await.map_err(|error| ApiError::Failed(error.to_string()))?.map_err(refusal)
}

/// Fails unless this server can take this much more memory for an upload.
pub(crate) fn check_room(bytes: usize) -> Result<()> {
    memory::budget()
        .has_room_for(bytes)
        .then_some(())
        .ok_or_else(|| refusal(BackupError::NoRoomToRead))
}

fn refusal(error: BackupError) -> ApiError {
    match error {
        BackupError::NoRoomToRead => {
            ApiError::Other(StatusCode::INSUFFICIENT_STORAGE, error.to_string())
        }
        error => invalid(error),
    }
}
