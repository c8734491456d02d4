//! Runs the links while this agent is the leader, with its current config.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use remora_cluster::{Cluster, RaftRole};
use remora_state::{Freshness, LINK_LEVEL, LinkErrorKind, LinkRow, Topic};

use crate::Link;
use crate::commit::Writer;
use crate::fetch::{self, Observation, Outage};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const UNCONFIGURED: &str =
    "the leader's config lacks this link: it is removed after max_stale, unless the config gets it";

pub async fn run(mut config: watch::Receiver<Vec<Arc<Link>>>, cluster: Cluster) {
    let mut rows = cluster.watch([Topic::Links]);
    // The names of the links that this process has had in its config.
    let mut known: BTreeSet<Arc<str>> = BTreeSet::new();
    loop {
        let links = config.borrow_and_update().clone();
        known.retain(|name| cluster.snapshot().link(name).is_some());
        known.extend(links.iter().map(|link| link.config.name.clone()));
        let term = leader_term(&cluster);
        let outdated = async {
            while leader_term(&cluster) == term {
                if links.is_empty() && cluster.snapshot().links().is_empty() {
                    rows.changed().await;
                } else {
                    sleep(POLL_INTERVAL).await;
                }
            }
        };
        tokio::select! {
            Ok(()) = config.changed() => {}
            () = outdated => {}
            () = lead(&cluster, term, &links, &known) => {}
        }
    }
}

/// Returns the term in which this agent is the leader of a cluster that supports links.
fn leader_term(cluster: &Cluster) -> Option<u64> {
    let status = cluster.cluster_status();
    let is_supported = cluster.snapshot().identity().level >= LINK_LEVEL;
    (status.raft == Some(RaftRole::Leader) && is_supported).then_some(status.term)
}

/// Never returns.
async fn lead(
    cluster: &Cluster,
    term: Option<u64>,
    links: &[Arc<Link>],
    known: &BTreeSet<Arc<str>>,
) {
    let Some(term) = term else { return pending().await };
    let writer = |name: &Arc<str>| Writer { cluster, name: name.clone(), term };
    // A new leader may not have applied the last entries of its predecessor yet.
    let stored: Vec<(Arc<str>, Arc<LinkRow>)> = loop {
        match cluster.read(remora_cluster::Consistency::Linearizable).await {
            Ok(state) => {
                break state
                    .links()
                    .into_iter()
                    .map(|(name, row)| (name.clone(), row.clone()))
                    .collect();
            }
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    };
    let replicated = (0..).zip(links).map(|(position, link)| {
        let row = stored.iter().find(|(name, _)| *name == link.config.name);
        replicate(writer(&link.config.name), link, position, row.map(|(_, row)| &**row))
    });
    let orphans = stored.iter().filter(|(name, _)| links.iter().all(|it| it.config.name != *name));
    let retired = orphans.map(|(name, row)| retire(writer(name), row, known.contains(name)));
    tokio::join!(join_all(replicated), join_all(retired), pending::<()>());
}

async fn replicate(writer: Writer<'_>, link: &Link, position: u32, stored: Option<&LinkRow>) {
    let configured = LinkRow {
        position,
        services: link.config.services.clone(),
        max_stale: link.config.max_stale,
        freshness: Freshness::Connecting,
        error: None,
    };
    let outage = stored.and_then(|row| {
        Some(Outage { inherited: row.age()?, error: row.error.clone()?, since: Instant::now() })
    });
    let (observed, receiver) =
        watch::channel(outage.map_or(Observation::Pending, Observation::Failing));
    tokio::join!(fetch::run(link, &observed), writer.run(&configured, receiver));
}

/// Removes a link that is not in this leader's config. Unless a reload has removed it there, the
/// config may only be older than that of the other servers, so the catalog stays until it expires.
async fn retire(writer: Writer<'_>, row: &LinkRow, is_removed_by_reload: bool) {
    if !is_removed_by_reload && row.freshness != Freshness::Connecting {
        let inherited = row.age().unwrap_or_default();
        let error = fetch::error(LinkErrorKind::Unconfigured, UNCONFIGURED);
        let outage = Outage { error, since: Instant::now(), inherited };
        let (_observed, receiver) = watch::channel(Observation::Failing(outage));
        let _ = tokio::time::timeout(
            row.max_stale.saturating_sub(inherited),
            writer.run(row, receiver),
        )
        .await;
    }
    while writer.write(Vec::new(), None).await.is_err() {
        sleep(POLL_INTERVAL).await;
    }
}
