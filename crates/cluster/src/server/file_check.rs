//! Finds files that were lost while the server runs. The next start would be too late.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use remora_lifecycle::{Level, Repeats, StatusBoard, run_blocking};

use super::Server;
use crate::membership::credentials::AgentCredentials;

const SUBJECT: &str = "cluster/data_dir";
const INTERVAL: Duration = Duration::from_secs(10);
const LOST_LOG: &str = "log files were deleted from data_dir, so this server will not start again \
                        without a quorum of other servers: save a backup now";

pub async fn run(server: Arc<Server>, credentials: Arc<AgentCredentials>, board: StatusBoard) {
    let mut repeats = Repeats::default();
    loop {
        sleep(INTERVAL).await;
        let (server, credentials) = (server.clone(), credentials.clone());
        let Ok(Some(problem)) = run_blocking(move || repair(&server, &credentials)).await else {
            board.clear(SUBJECT);
            continue;
        };
        if repeats.is_new(&problem) {
            tracing::error!("{problem}");
        }
        board.set(SUBJECT, Level::Warning, problem);
    }
}

/// Returns what cannot be repaired.
fn repair(server: &Server, credentials: &AgentCredentials) -> Option<String> {
    let is_log_deleted = server.raft.has_lost_segment();
    server.log_deleted.set(is_log_deleted.into());
    if let Err(error) = credentials.repair_files() {
        return Some(format!("cannot replace a lost file: {error}"));
    }
    is_log_deleted.then(|| LOST_LOG.to_owned())
}
