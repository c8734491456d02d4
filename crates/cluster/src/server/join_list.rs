//! Warns of a `cluster.join` with which a replacement of this server would not find its cluster, and
//! of the signs that this has happened.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use remora_lifecycle::{Level, StatusBoard};
use remora_state::Topic;

use super::Server;
use crate::membership::bootstrap_expect::Discovered;
use crate::membership::discovery::discover;

const SUBJECT: &str = "cluster/join_list";
const NO_OTHER_SERVER: &str = "cluster.join lists no other server, so this one would bootstrap \
                               another cluster after the loss of its data: list all servers";
const OTHER_CLUSTER: &str = "agents of another cluster connect to this server: check their join \
                             token and cluster.join. If this server has lost its data and their \
                             cluster still runs, there are now two clusters";
/// Longer than the time between two attempts of such an agent.
const QUIET: Duration = Duration::from_secs(30);
/// A name in the list may get further addresses.
const INTERVAL: Duration = Duration::from_secs(5);

/// Runs until `join` leads to another agent.
pub async fn check(server: Arc<Server>, join: Vec<String>, status_board: StatusBoard) {
    let mut members = server.replica.watch([Topic::Members]);
    loop {
        let is_alone = || server.replica.snapshot().servers().count() < 2;
        if is_alone() {
            status_board.clear(SUBJECT);
        }
        while is_alone() {
            tokio::select! {
                () = members.changed() => {}
                () = server.pool.peer_tls().rejected() => {
                    status_board.set(SUBJECT, Level::Warning, OTHER_CLUSTER);
                }
                () = sleep(QUIET), if status_board.contains(SUBJECT) => status_board.clear(SUBJECT),
            }
        }
        let found = discover(&server.pool, &join, &server.peer_info()).await;
        let lists_no_other = found.iter().all(|agent| *agent == Discovered::Myself);
        status_board.warn_or_clear(SUBJECT, lists_no_other.then_some(NO_OTHER_SERVER));
        if found.iter().any(|agent| matches!(agent, Discovered::Member(..))) {
            return;
        }
        sleep(INTERVAL).await;
    }
}
