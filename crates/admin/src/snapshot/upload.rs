//! Reads an uploaded backup into this server's memory, without writing it to the log.

use std::pin::pin;
use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use futures::StreamExt as _;
use http::StatusCode;

use remora_cluster::{BackupFileError, Consistency, TrailerStripper, Unpacker};
use remora_http::{BodyError, pieces};
use remora_lifecycle::run_blocking;
use remora_model::limits;
use remora_state::{BackupReader, Safeguards, State};

use crate::AdminParts;
use crate::cluster::{ApiError, Result};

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
    ) -> Result<Transition> {
        let after = before.preview_restore(backup.clone(), safeguards);
        let after = after.map_err(|error| ApiError::Request(error.to_string()))?;
        Ok(Transition { before, after, backup })
    }

    /// Returns true if the cluster has never had the backup's data, and so has revoked none of it.
    pub(super) fn is_foreign(&self) -> bool {
        let own = self.before.identity();
        own.cluster != self.backup.identity().cluster && own.restored == 0
    }

    /// Reads the backup in a body, and passes the transition to `work`, which may take long.
    pub(super) async fn with_upload<T: Send + 'static>(
        parts: &AdminParts,
        body: Body,
        allow_open: bool,
        work: impl FnOnce(Transition) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let file = receive(parts, body).await?;
        let before = parts.cluster.read(Consistency::Linearizable).await?;
        let safeguards = Safeguards { allow_open, ..parts.cluster.safeguards() };
        let result = run_blocking(move || {
            let backup = decode(file, &before).map_err(|it| ApiError::Request(it.to_string()))?;
            Transition::new(before, backup, &safeguards).and_then(work)
        });
        result.await.map_err(|error| ApiError::Failed(error.to_string()))?
    }
}

/// Reads a body up to the size of a backup, in pieces of the log. One buffer would double as it grows.
pub(crate) async fn receive(parts: &AdminParts, body: Body) -> Result<Vec<Bytes>> {
    let max = parts.cluster.snapshot().size_limits().backup;
    let mut pieces = pin!(pieces(body, limits::HTTP_BODY_TIMEOUT));
    let (mut data, mut rest, mut len) = (Vec::new(), Vec::new(), 0);
    while let Some(piece) = pieces.next().await {
        let piece = piece.map_err(|error| match error {
            BodyError::Slow(_) => ApiError::Other(StatusCode::REQUEST_TIMEOUT, error.to_string()),
            _ => ApiError::Request(error.to_string()),
        })?;
        len += piece.len() as u64;
        // The excess is read too, or the client would lose the response.
        if len <= max {
            rest.extend_from_slice(&piece);
        }
        while rest.len() >= limits::RESTORE_CHUNK {
            data.push(Bytes::copy_from_slice(rest.drain(..limits::RESTORE_CHUNK).as_slice()));
        }
    }
    if len > max {
        let text = format!("an upload has at most {max} bytes after compression");
        return Err(ApiError::Other(StatusCode::PAYLOAD_TOO_LARGE, text));
    }
    data.extend((!rest.is_empty()).then(|| rest.into()));
    Ok(data)
}

/// Decodes a file in any form that a restore accepts, within the memory that a restore may use.
fn decode(file: Vec<Bytes>, target: &State) -> Result<State, BackupFileError> {
    let mut reader = BackupReader::for_file(target, file.iter().map(|it| it.len() as u64).sum());
    let (mut unpacker, mut stripper) = (Unpacker::default(), TrailerStripper::default());
    for part in file {
        for piece in part.chunks(Unpacker::PIECE) {
            reader.push(&stripper.push(&unpacker.push(piece)?))?;
        }
    }
    reader.push(&stripper.push(&unpacker.finish()?))?;
    reader.push(&stripper.finish()?)?;
    Ok(reader.finish()?.1)
}
