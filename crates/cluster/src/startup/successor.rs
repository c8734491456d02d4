//! Waits for the cluster that has replaced an edge's own, as after a reinstallation.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

use remora_lifecycle::{Repeats, TaskContext, rng};
use remora_rpc::{ConnectionPool, PeerTls};
use remora_state::SnapshotScope;

use crate::handle::Cluster;
use crate::membership::bootstrap_expect::Discovered;
use crate::membership::credentials::AgentCredentials;
use crate::membership::discovery::discover;
use crate::membership::join_client::{ask_servers, check_join};
use crate::membership::join_log;
use crate::peer::config::Config;
use crate::peer::error::ClusterError;
use crate::peer::messages::PeerInfo;
use crate::peer::messages::join::JoinPreview;
use crate::peer::status::OTHER_CLUSTER;

const INTERVAL: Duration = Duration::from_secs(2);
/// How long a cluster has to be restored, before an edge gives up keys or policies to join it.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns once this agent's servers are gone, and `cluster.join` leads to a cluster that accepts its
/// credential. Until then, the agent is more useful with its last state than after a restart.
pub fn wait_for_successor<'a>(
    config: &'a Config,
    cluster: &'a Cluster,
    context: &'a TaskContext,
) -> BoxFuture<'a, Result<(), ClusterError>> {
    Box::pin(async move {
        // The agent's own credentials trust only the cluster that it has joined.
        let (_writer, empty) = remora_replica::new(SnapshotScope::Shared);
        let credentials = AgentCredentials::load(config, None, empty.clone())?;
        // This network also resolves the commands in `cluster.join`.
        let network = cluster.network().unwrap_or(&config.environment.network).clone();
        let tls = PeerTls::new(credentials.clone());
        let pool = ConnectionPool::new(&context.tasks, &context.shutdown, network, &tls);
        let admission = config.admission(config.follower_role(), credentials.follower_nonce());
        let me = PeerInfo::without_cluster(rng::random(), config.advertise);
        // By cluster id. All agents see a cluster at about the same time, while it may accept their
        // credentials minutes apart.
        let mut first_seen: BTreeMap<u128, Instant> = BTreeMap::new();
        let mut repeats = Repeats::default();
        loop {
            sleep(INTERVAL).await;
            if !context.status_board.contains(OTHER_CLUSTER) {
                first_seen.clear();
                continue;
            }
            for agent in discover(&pool, &config.join, &me).await {
                if let Discovered::Member(_, server) = agent {
                    first_seen.entry(server.cluster).or_insert_with(Instant::now);
                }
            }
            let ask = |addr| check_join(&credentials, &pool, addr, &admission);
            let why = match ask_servers(&pool, &empty, &config.join, ask).await {
                Ok(new) => {
                    let state = cluster.snapshot();
                    let old =
                        JoinPreview::new(&state, state.policies_of(cluster.cluster_status().id));
                    let since = first_seen.entry(new.cluster).or_insert_with(Instant::now);
                    let may_wait = since.elapsed() < RESTORE_TIMEOUT;
                    let Some(lost) = new.lacks(&old).filter(|_| may_wait) else {
                        return Ok(());
                    };
                    format!("it lacks {lost}: waiting up to {RESTORE_TIMEOUT:?} for a restore")
                }
                Err(rejection) => join_log::explain(&rejection),
            };
            if repeats.is_new(&why) {
                tracing::warn!(why, "not joining the new cluster yet");
            }
        }
    })
}
