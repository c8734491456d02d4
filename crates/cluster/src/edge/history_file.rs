//! Remembers the newest history that an edge or relay has followed. Its state is only in memory, so
//! after a restart it could not otherwise recognize a server that has missed a restore.

use std::time::Duration;

use tokio::time::sleep;

use remora_identity::DataDir;
use remora_lifecycle::{Level, Repeats, StatusBoard, run_blocking};
use remora_replica::Replica;
use remora_state::Topic;

use crate::replication::messages::FollowedHistory;

const SUBJECT: &str = "data_dir/history";
const VERSION: u8 = 1;
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the stored history. A file that cannot be read does not prevent the start: it protects
/// against a rare fault, and the next sync replaces it.
pub fn load(dir: &DataDir) -> Option<FollowedHistory> {
    let file = dir.history_path();
    let bytes = dir.load_history().unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read which restore this agent has followed");
        None
    })?;
    let history = decode(&bytes);
    if history.is_none() {
        tracing::warn!(file = %file.display(), "ignoring a file that is damaged or of a newer release");
    }
    history
}

/// Stores the history of the replica whenever it changes. A failing disk delays only this task.
pub async fn keep_current(
    dir: DataDir,
    replica: Replica,
    mut stored: Option<FollowedHistory>,
    status_board: StatusBoard,
) {
    let mut watch = replica.watch([Topic::Members]);
    let mut repeats = Repeats::default();
    loop {
        let current = FollowedHistory::of(&replica.snapshot());
        let Some(current) = current.filter(|current| needs_storing(*current, stored)) else {
            status_board.clear(SUBJECT);
            watch.changed().await;
            continue;
        };
        let dir = dir.clone();
        match run_blocking(move || dir.store_history(&encode(current))).await {
            Ok(Ok(())) => stored = Some(current),
            Ok(Err(error)) => {
                if repeats.is_new(&error.to_string()) {
                    tracing::warn!(%error, "cannot record which restore this agent follows");
                }
                let text = format!("cannot write {error}; continuing from memory, and retrying");
                status_board.set(SUBJECT, Level::Warning, text);
                sleep(RETRY_INTERVAL).await;
            }
            Err(_) => return,
        }
    }
}

/// The mark also changes with each join, which must not cause a write at every agent.
fn needs_storing(current: FollowedHistory, stored: Option<FollowedHistory>) -> bool {
    match stored {
        Some(stored) => {
            (stored.cluster, stored.mark.restored) != (current.cluster, current.mark.restored)
        }
        // The first history of a cluster supersedes none.
        None => current.mark.restored > 0,
    }
}

fn encode(history: FollowedHistory) -> Vec<u8> {
    let mut bytes = Vec::from(crate::peer::messages::encode(&(VERSION, history)));
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<FollowedHistory> {
    let (content, checksum) = bytes.split_last_chunk()?;
    let (version, history): (u8, FollowedHistory) = postcard::from_bytes(content).ok()?;
    (version == VERSION && crc32fast::hash(content).to_le_bytes() == *checksum).then_some(history)
}

#[cfg(test)]
mod tests {
    use remora_state::HistoryMark;

    use super::*;

    fn history(cluster: u128, restored: i64, next_node: u64) -> FollowedHistory {
        FollowedHistory { cluster, mark: HistoryMark { restored, next_node } }
    }

    #[test]
    fn the_file_keeps_its_format_and_every_damage_is_detected() {
        let bytes = encode(history(9, 500, 10));
        assert_eq!(bytes[..bytes.len() - 4], [1, 9, 0xe8, 7, 10]);
        assert_eq!(decode(&bytes), Some(history(9, 500, 10)));
        for bit in 0..8 * bytes.len() {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!((decode(&flipped), decode(&bytes[..bit / 8])), (None, None), "bit {bit}");
        }
    }

    #[test]
    fn only_another_history_is_stored() {
        let stored = Some(history(9, 500, 10));
        for (case, current, stored, expected) in [
            ("never restored", history(9, 0, 10), None, false),
            ("the first restore", history(9, 500, 10), None, true),
            ("a join", history(9, 500, 11), stored, false),
            ("another restore", history(9, 600, 10), stored, true),
            ("a recovery with a clock that is behind", history(9, 400, 1034), stored, true),
            ("another cluster", history(8, 0, 2), stored, true),
        ] {
            assert_eq!(needs_storing(current, stored), expected, "{case}");
        }
    }
}
