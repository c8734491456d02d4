//! Checks that this server could take over each link. Otherwise an outdated token or a missing route
//! would show only after an election.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{join_all, select_ok};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::time::{sleep, timeout};

use remora_cluster::{Cluster, RaftRole};
use remora_lifecycle::memory::budget;
use remora_lifecycle::{Level, StatusBoard};
use remora_model::Folded;
use remora_state::Freshness;

use crate::report::has_denial;
use crate::{Link, LinkConfig, Links, request};

const SUBJECT: &str = "datacenters";
const INTERVAL: Duration = Duration::from_secs(15);
/// Keeps the traffic of the probes independent of the catalog's size.
const PAUSE_PER_NAME: Duration = Duration::from_millis(10);
/// The time in which the leader replicates a removal.
const LAG: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NodeJson {
    node: String,
}

pub async fn run(links: Links, cluster: Cluster, board: StatusBoard) {
    let mut config = links.0.subscribe();
    while config.wait_for(|links| !links.is_empty()).await.is_ok() {
        sleep(INTERVAL + PAUSE_PER_NAME * name_count(&cluster)).await;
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

fn name_count(cluster: &Cluster) -> u32 {
    let state = cluster.snapshot();
    let catalogs = state.links().into_iter().map(|(name, _)| state.link_catalog(name));
    catalogs.map(|it| (it.service_names().count() + it.nodes().count()) as u32).sum()
}

/// Returns why a link does not work from here, although it does for the leader.
async fn probe(link: &Link, cluster: &Cluster) -> Option<String> {
    cluster.cluster_status().raft.filter(|role| *role != RaftRole::Leader)?;
    let name = &link.config.name;
    // A response that trickles must not delay the results of the other links for long.
    let limit = INTERVAL * 2 + LAG + PAUSE_PER_NAME * name_count(cluster);
    let checked = timeout(limit, check_rights(&link.config, cluster)).await;
    let why = checked.unwrap_or_else(|_| Err("timed out".to_owned())).err()?;
    let row = cluster.snapshot().link(name)?.clone();
    let works_for_leader = row.freshness == Freshness::Current && !has_denial(&row);
    works_for_leader.then(|| format!("this server could not take over the link to {name}: {why}"))
}

/// A token without rights gets filtered results instead of an error.
async fn check_rights(config: &LinkConfig, cluster: &Cluster) -> Result<(), String> {
    let stored = || cluster.snapshot().link_catalog(&config.name);
    let mut services: BTreeSet<Folded> = stored().service_names().cloned().collect();
    let mut nodes: BTreeSet<Folded> = stored().nodes().map(|(name, _)| name.clone()).collect();
    for name in read::<BTreeMap<String, IgnoredAny>>(config, "services").await?.into_keys() {
        services.remove(&Folded::new(&name));
    }
    for row in read::<Vec<NodeJson>>(config, "nodes").await? {
        nodes.remove(&Folded::new(&row.node));
    }
    if !services.is_empty() || !nodes.is_empty() {
        sleep(LAG).await;
    }
    // The readers of the status may lack the right to see the names.
    let state = stored();
    if services.iter().any(|name| state.has_service(name.as_str())) {
        return Err("its token may not read all services".to_owned());
    }
    if nodes.iter().any(|name| state.node(name.as_str()).is_some()) {
        return Err("its token may not read all nodes".to_owned());
    }
    Ok(())
}

async fn read<T: DeserializeOwned>(config: &LinkConfig, route: &str) -> Result<T, String> {
    let target = format!("/v1/catalog/{route}?stale");
    let reads =
        config.servers.iter().map(|it| Box::pin(request::get(config, &**it, &target, INTERVAL)));
    let (response, _) = select_ok(reads).await.map_err(|why| why.text)?;
    let body = response.plain(budget().link_response()).map_err(|why| why.to_string())?;
    serde_json::from_slice(&body).map_err(|why| format!("the list of {route}: {why}"))
}
