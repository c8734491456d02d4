//! Decides whether a rolling update may go on to the next server.
//!
//! A server that has just started cannot tell a cluster without a quorum, whose clients need it for
//! lookups, from one that it cannot reach, where the next stop would end the quorum. So a clean
//! stop leaves a mark in the data directory, which stays until the update may go on.
//!
//! The mark has the revision of the server's pod. A server that returns with the same revision was
//! restarted or evicted, not updated, so it need not wait for a voter that is down.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use remora_lifecycle::{memory, run_blocking};
use remora_model::{NodeId, ServerFault};

use super::Server;
use super::leader::majority_capacity::is_clearly_below;
use super::leader::voters::MAX_LAG;
use super::liveness::{answering_voters, health};
use crate::membership::discovery::HELLO_TIMEOUT;
use crate::membership::identity_store::IdentityStore;
use crate::peer::status::ClusterStatus;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns why no other server may stop now, or `None` if one may.
pub async fn obstacle(server: &Server) -> Option<String> {
    let ClusterStatus { leader, voters, committed, .. } = server.cluster_status();
    if leader.is_none() || voters.is_empty() {
        return Some("no cluster leader".to_owned());
    }
    if server.has_kept_revision {
        return None;
    }
    // Before the calls, which may take a second: two servers must not both appear as the oldest.
    let own = server.report();
    let answering = answering_voters(server, HELLO_TIMEOUT).await;
    let faults = health(server).faults;
    let probes = server.probes.lock();
    let working = voters.iter().filter(|id| {
        let report = probes.report(**id);
        // Right after a start, it is too early for a broken link to show among the faults.
        let is_connected = answering.contains(id) && (report.is_none() || probes.has_called(**id));
        is_connected
            && !faults.contains_key(id)
            && report.unwrap_or(&own).durable + MAX_LAG >= committed
    });
    // A server of an older release sends no report.
    let is_younger =
        |id: &NodeId| probes.report(*id).is_some_and(|report| report.uptime < own.uptime);
    let is_oldest = answering.len() > voters.len() / 2
        && answering.iter().filter(|id| **id != server.id()).all(is_younger);
    let working = working.count();
    let state = server.replica.snapshot();
    let mut servers: BTreeSet<NodeId> = state.servers().map(|member| member.id).collect();
    // Its own admission may not be applied yet.
    servers.insert(server.id());
    let expected = expected_voters(voters.len(), state.identity().settings.voters, servers.len());
    // Only the update can mend a voter that needs the memory which this server has got by it.
    let own_memory = memory::budget().server().state();
    let needs_update = |id: &&NodeId| {
        faults.get(id) == Some(&ServerFault::MemoryFull)
            && state.capacity(**id).is_some_and(|it| is_clearly_below(it.memory, own_memory))
    };
    let waiting = voters.iter().filter(needs_update).count();
    (!may_continue(expected, working + waiting, is_oldest)).then(|| {
        format!(
            "only {working} of {expected} voters are connected and store entries: another stop \
             would end the quorum"
        )
    })
}

/// Returns the number of voters once all promotions are done. A server that returns with an empty
/// disk first leaves the voters, and two of two would otherwise look complete.
fn expected_voters(current: usize, configured: u32, servers: usize) -> usize {
    current.max(servers.min(configured as usize))
}

/// `is_oldest`: every other server has started after this one. No update waits for this server
/// then, and after a restart of the whole cluster it may be the only one that becomes ready.
fn may_continue(voters: usize, working: usize, is_oldest: bool) -> bool {
    // One or two voters never tolerate a stop, so their update can only wait for all of them.
    let needed = (voters / 2 + 2).min(voters);
    working >= needed || is_oldest
}

/// Removes the mark of the last stop, once the update may go on.
pub async fn clear_mark(server: Arc<Server>, identity_store: IdentityStore) {
    if !identity_store.files().has_restart_mark() {
        return;
    }
    while obstacle(&server).await.is_some() {
        sleep(CHECK_INTERVAL).await;
    }
    set_mark(&identity_store, None).await;
}

/// Creates the mark with a revision, which may be empty, or removes it.
pub async fn set_mark(identity_store: &IdentityStore, revision: Option<String>) {
    let files = identity_store.files().clone();
    if let Ok(Err(error)) =
        run_blocking(move || files.store_restart_mark(revision.as_deref())).await
    {
        tracing::warn!(%error, "cannot record the planned restart");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_continues_only_if_the_quorum_survives_another_stop() {
        for (voters, needed) in [(1, 1), (2, 2), (3, 3), (4, 4), (5, 4), (7, 5)] {
            assert!(may_continue(voters, needed, false), "{needed} of {voters}");
            assert!(!may_continue(voters, needed - 1, false), "{} of {voters}", needed - 1);
        }
        assert!(may_continue(3, 2, true));
    }

    #[test]
    fn an_update_waits_for_every_server_that_is_to_vote() {
        for (case, current, configured, servers, expected) in [
            ("complete", 3, 3, 3, 3),
            ("with a standby", 3, 3, 4, 3),
            ("one has returned with an empty disk", 2, 3, 3, 3),
            ("two are new", 3, 5, 5, 5),
            ("there are only two", 2, 3, 2, 2),
            ("two are yet to leave", 5, 3, 5, 5),
        ] {
            assert_eq!(expected_voters(current, configured, servers), expected, "{case}");
        }
    }
}
