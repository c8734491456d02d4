//! Stages the pieces of a backup before it is restored.

use bytes::Bytes;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use remora_model::ClusterTime;

use super::backup::{BackupError, BackupReader};
use crate::State;

/// The staged pieces of a backup. Only servers have them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Staging {
    pub id: u128,
    /// The cluster time of the last piece.
    pub at: ClusterTime,
    /// The number of bytes so far.
    pub bytes: u64,
    /// The pieces by their offset.
    pub pieces: OrdMap<u64, Bytes>,
}

/// One piece of a staged backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Piece {
    pub id: u128,
    pub at: ClusterTime,
    pub offset: u64,
    pub bytes: Bytes,
}

impl Staging {
    pub fn read(&self, target: &State) -> Result<State, BackupError> {
        let mut reader = BackupReader::for_restore(target);
        for piece in self.pieces.values() {
            reader.push(piece)?;
        }
        reader.finish().map(|(_, state)| state)
    }
}

impl State {
    /// Returns the backup that is being restored, as far as it was received.
    pub fn staging(&self) -> Option<&Staging> {
        self.staging.as_ref()
    }

    pub fn apply_piece(&mut self, piece: &Piece) {
        if piece.offset == 0 {
            self.staging = None;
        }
        let new = Staging { id: piece.id, at: piece.at, bytes: 0, pieces: OrdMap::new() };
        let staging = self.staging.get_or_insert(new);
        staging.at = piece.at;
        staging.bytes += piece.bytes.len() as u64;
        staging.pieces.insert(piece.offset, piece.bytes.clone());
    }
}
