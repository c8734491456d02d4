//! Computes what an uploaded backup would change, without writing it to the log.

use std::sync::Arc;

use axum::body::Body;

use remora_cluster::{BackupPart, Consistency, RestoreOptions, UploadedBackup, unpack_upload};
use remora_http::pieces;
use remora_lifecycle::memory::{self, Class};
use remora_lifecycle::run_blocking;
use remora_model::limits;
use remora_state::{BackupError, KEY_DELETION, Safeguards, State};

use super::differences::differing_keys;
use super::{status_of, upload_failure};
use crate::error::{ApiError, Result};
use crate::parts::AdminParts;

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
        let part = match &extent {
            Extent::All(_) => BackupPart::All,
            Extent::Keys(prefix) => BackupPart::Keys(prefix.clone().into()),
        };
        let file = unpack_upload(pieces(body, limits::HTTP_BODY_TIMEOUT));
        let uploaded = parts.cluster.read_backup(part, file).await.map_err(upload_failure)?;
        let UploadedBackup { state: backup, turn, .. } = uploaded.map_err(refusal)?;
        let before = parts.cluster.read(Consistency::Linearizable).await?;
        let safeguards = parts.cluster.safeguards();
        let result = run_blocking(move || {
            let _turn = turn;
            // The keys that are changed in a copy of the state. Large reads yield to that.
            let pool = Class::LargeResponses.pool();
            let all = before.key_count().max(backup.key_count());
            let changes = match &extent {
                Extent::All(_) => all,
                Extent::Keys(prefix) => {
                    differing_keys(&before, &backup, Some(prefix)).take(all).count()
                }
            };
            let _reservation = pool.reserve(changes * KEY_DELETION as usize);
            // The verdict on everything includes this memory.
            if matches!(extent, Extent::Keys(_)) && !memory::budget().has_room_for(pool.used()) {
                return Err(refusal(BackupError::NoRoomToRead));
            }
            Transition::new(before, *backup, safeguards, &extent).and_then(work)
        });
        result.await.map_err(|error| ApiError::Failed(error.to_string()))?
    }
}

fn refusal(error: BackupError) -> ApiError {
    let text = error.to_string();
    ApiError::Other(status_of(&error.into()), text)
}

fn invalid(error: impl ToString) -> ApiError {
    ApiError::Request(error.to_string())
}
