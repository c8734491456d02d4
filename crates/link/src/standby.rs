//! Checks that this server could take over each link. Otherwise an outdated token or a missing route
//! would show only after an election.

use std::time::Duration;

use futures::future::{join_all, select_ok};
use tokio::time::sleep;

use remora_cluster::{Cluster, RaftRole};
use remora_lifecycle::{Level, StatusBoard};
use remora_state::Freshness;

use crate::{Link, Links, request};

const SUBJECT: &str = "datacenters";
const INTERVAL: Duration = Duration::from_secs(15);
/// A short list, which an invalid token cannot read.
const TARGET: &str = "/v1/catalog/service/consul?stale";

pub async fn run(links: Links, cluster: Cluster, board: StatusBoard) {
    let mut config = links.0.subscribe();
    while config.wait_for(|links| !links.is_empty()).await.is_ok() {
        sleep(INTERVAL).await;
        let links = config.borrow().clone();
        let probes = links.iter().map(|link| probe(link, &cluster));
        let problems: Vec<String> = join_all(probes).await.into_iter().flatten().collect();
        if problems.is_empty() {
            board.clear(SUBJECT);
        } else {
            board.set(SUBJECT, Level::Warning, problems.join("; "));
        }
    }
}

/// Returns why no address of a link works from here, although one does for the leader.
async fn probe(link: &Link, cluster: &Cluster) -> Option<String> {
    cluster.cluster_status().raft.filter(|role| *role != RaftRole::Leader)?;
    let config = &link.config;
    let reads =
        config.servers.iter().map(|it| Box::pin(request::get(config, &**it, TARGET, INTERVAL)));
    let why = select_ok(reads).await.err()?.text;
    let is_current = cluster.snapshot().link(&config.name)?.freshness == Freshness::Current;
    is_current
        .then(|| format!("this server could not take over the link to {}: {why}", config.name))
}
