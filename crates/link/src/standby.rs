//! Checks that this server could take over each link. Otherwise an outdated token or a missing route
//! would show only after an election.

use std::time::Duration;

use futures::future::{join_all, select_ok};
use tokio::time::sleep;

use remora_cluster::{Cluster, RaftRole};
use remora_http::url::encode_query;
use remora_lifecycle::{Level, StatusBoard};
use remora_state::Freshness;

use crate::{Link, Links, request};

const SUBJECT: &str = "datacenters";
const INTERVAL: Duration = Duration::from_secs(15);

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
    // A token without rights gets `null` for any node. The oldest is the least likely to leave now.
    let catalog = cluster.snapshot().link_catalog(&config.name);
    let node = catalog.nodes().map(|(_, row)| row).min_by_key(|row| row.create);
    let target = node.map_or("/v1/catalog/service/consul?stale".to_owned(), |row| {
        format!("/v1/catalog/node/{}?stale", encode_query(row.def.name.as_bytes()))
    });
    let reads =
        config.servers.iter().map(|it| Box::pin(request::get(config, &**it, &target, INTERVAL)));
    let why = match select_ok(reads).await {
        Ok((response, _)) if response.plain(4).ok()? != "null" => return None,
        Ok(_) => "its token may not read the catalog".to_owned(),
        Err(error) => error.text,
    };
    let is_current = cluster.snapshot().link(&config.name)?.freshness == Freshness::Current;
    is_current
        .then(|| format!("this server could not take over the link to {}: {why}", config.name))
}
