//! Brings Raft's membership in line with the member table.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, timeout};

use remora_model::NodeId;
use remora_raft::{MembershipError, Status};
use remora_state::{Command, Topic};

use super::handover::Handovers;
use super::voter_plan::{ServerView, VoterChange, next_step};
use super::{feature_level, majority_capacity};
use crate::peer::config::RaftTimings;
use crate::server::Server;
use crate::server::liveness::call;

const INTERVAL: Duration = Duration::from_millis(250);
/// Interval while a cluster is bootstrapped: all of its servers wait for these changes.
const BOOTSTRAP_INTERVAL: Duration = Duration::from_millis(50);
/// Interval at which a server that is not the leader calls the other servers.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A learner this many entries behind counts as caught up.
pub const MAX_LAG: u64 = 256;

/// Runs on every server, to find out which other servers answer. Changes the membership only on the
/// leader.
pub async fn run(
    server: Arc<Server>,
    mut timings: RaftTimings,
    is_bootstrapping: impl Fn() -> bool,
) {
    let mut watch = server.replica.watch([Topic::Members]);
    let (mut answered, stabilization_time) = (BTreeMap::new(), timings.stabilization_time);
    let mut called: Option<Instant> = None;
    let mut handovers = Handovers::default();
    loop {
        let bootstrapping = is_bootstrapping();
        timings.stabilization_time =
            if bootstrapping { Duration::ZERO } else { stabilization_time };
        // A change of the members wakes the loop at once.
        let _ = timeout(if bootstrapping { BOOTSTRAP_INTERVAL } else { INTERVAL }, watch.changed())
            .await;
        let status = server.raft.status();
        handovers.record_leader(server.leader(&status));
        if !status.leads() || !server.replica.snapshot().is_bootstrapped() {
            answered.clear();
            if called.is_none_or(|called| called.elapsed() >= PROBE_INTERVAL) {
                probe_servers(&server, &mut BTreeMap::new()).await;
                called = Some(Instant::now());
            }
            continue;
        }
        if let Some(level) = feature_level::raise(&server.replica.snapshot()) {
            tracing::info!(
                level,
                "every agent supports a newer feature level: raising the cluster to it"
            );
            if let Err(error) = server.raft.propose(Command::RaiseFeatureLevel(level)).await {
                tracing::warn!(%error, "cannot raise the feature level");
            }
        }
        probe_servers(&server, &mut answered).await;
        handovers.give_way_if_unfit(&server).await;
        let view = view(&server, &status, &answered, timings);
        server.record_live_servers(view.members.difference(&view.dead).count());
        let Some(step) = next_step(&view) else { continue };
        // An operator may have begun to remove the server since the servers were called.
        if matches!(step, VoterChange::AddLearner(id) if !server.peer_addresses.keeps(id)) {
            continue;
        }
        tracing::info!(%step, "changing the Raft membership");
        if let Err(error) = apply_change(&server, &view, step).await {
            tracing::warn!(%error, "cannot change the Raft membership");
        }
    }
}

/// Why a change of the servers failed.
#[derive(Debug, thiserror::Error)]
enum ChangeError {
    #[error(transparent)]
    Membership(#[from] MembershipError),
    #[error(transparent)]
    Propose(#[from] remora_raft::ProposeError),
}

async fn apply_change(
    server: &Server,
    view: &ServerView,
    step: VoterChange,
) -> Result<(), ChangeError> {
    match step {
        VoterChange::Finish => server.raft.finish_change().await?,
        VoterChange::AddLearner(id) => server.raft.add_learner(id).await?,
        // An operator may have promoted or removed a server since the view was taken.
        VoterChange::SetVoters(voters) => {
            server.raft.change_voters_from(&view.voters, voters).await?
        }
        VoterChange::RemoveFromRaft(id) => server.raft.remove(id).await?,
        VoterChange::RemoveMember(id) => {
            server.raft.propose(Command::RemoveMember(id)).await?;
        }
    }
    Ok(())
}

/// Calls every other server, and records whether it answers. For a server that was not called
/// before, the time starts now.
async fn probe_servers(server: &Server, answered: &mut BTreeMap<NodeId, Reachability>) {
    let state = server.replica.snapshot();
    let others = state.servers().filter(|m| m.id != server.id());
    let others: Vec<NodeId> = others.map(|m| m.id).collect();
    answered.retain(|id, _| others.contains(id));
    server.contacts.prune(&state);
    server.probes.lock().retain(&others);
    for (id, missed) in join_all(others.into_iter().map(|id| call(server, id))).await {
        let (now, reachable) = (Instant::now(), missed.is_none());
        match missed {
            None => server.contacts.heard(id),
            Some(why) => server.contacts.missed(id, why),
        }
        let last = answered.entry(id).or_insert(Reachability { reachable, since: now, last: now });
        if reachable {
            last.last = now;
        }
        if last.reachable != reachable {
            *last = Reachability { reachable, since: now, last: last.last };
        }
    }
}

struct Reachability {
    reachable: bool,
    /// When the server last began or ceased to answer.
    since: Instant,
    /// When the server answered last, or was called first.
    last: Instant,
}

/// Returns true if the leader knows that the server has nearly all of the log.
pub fn is_caught_up(status: &Status, id: NodeId) -> bool {
    let end = status.last_log.map_or(0, |last| last.index);
    let matched = status.matched.get(&id).copied().flatten();
    matched.is_some_and(|matched| matched + MAX_LAG >= end)
}

fn view(
    server: &Server,
    status: &Status,
    answered: &BTreeMap<NodeId, Reachability>,
    timings: RaftTimings,
) -> ServerView {
    let state = server.replica.snapshot();
    let lost = server.raft.lost_servers();
    let near = |id: &NodeId| is_caught_up(status, *id) && !lost.contains(id);
    let is_stable = |id: &NodeId| {
        answered.get(id).is_some_and(|answered| {
            answered.reachable && answered.since.elapsed() >= timings.stabilization_time
        })
    };
    let fits = |id: &NodeId| !majority_capacity::is_too_small_to_vote(&state, *id);
    let silent = |time: Duration| {
        let silent = answered.iter().filter(move |(_, one)| one.last.elapsed() >= time);
        silent.map(|(id, _)| *id)
    };
    let learners: BTreeSet<NodeId> = status.learners.iter().copied().collect();
    // A change of voters must not rely on a server that stores no entries.
    let probes = server.probes.lock();
    let works = |id: &NodeId| !lost.contains(id) && probes.storage_fault(*id).is_none();
    let reachable = answered.iter().filter(|(id, one)| one.reachable && works(id));
    ServerView {
        leader: status.id,
        members: state.servers().map(|m| m.id).collect(),
        voters: status.voters.iter().copied().collect(),
        halfway: server.raft.is_halfway(),
        reachable: reachable.map(|(id, _)| *id).chain([status.id]).collect(),
        ready: learners
            .iter()
            .copied()
            .filter(|id| near(id) && is_stable(id) && fits(id))
            .collect(),
        learners,
        dead: silent(timings.replace_after).chain(lost.iter().copied()).collect(),
        gone: silent(timings.retire_after).collect(),
        wanted: state.identity().settings.voters as usize,
    }
}
