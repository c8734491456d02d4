//! Runs the links while this agent is the leader, with its current config.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout};

use remora_cluster::Cluster;
use remora_lifecycle::StatusBoard;
use remora_model::Feature;
use remora_state::{Freshness, LinkErrorKind, LinkRow, Topic};

use crate::Link;
use crate::commit::{GRACE, Writer};
use crate::denials::Denials;
use crate::fetch::{Observation, Outage, Reader};
use crate::request::error;

const RETRY_PAUSE: Duration = Duration::from_millis(100);
const UNCONFIGURED: &str =
    "the leader's config lacks this link: it is removed after max_stale, unless the config gets it";

/// What the leader has seen of each datacenter in its term. An outage outlasts a reload here, because
/// the stored age lags behind.
type Observations = BTreeMap<Arc<str>, watch::Sender<Observation>>;

pub async fn run(
    mut config: watch::Receiver<Vec<Arc<Link>>>,
    cluster: Cluster,
    status_board: StatusBoard,
) {
    // The feature level belongs to the topic of the members.
    let mut rows = cluster.watch([Topic::Links, Topic::Members]);
    // The names of the links that this process has had in its config.
    let mut known: BTreeSet<Arc<str>> = BTreeSet::new();
    let mut observations = Observations::new();
    // Until this process has been in a cluster with a leader, that may have been down for any time.
    let mut has_had_leader = false;
    loop {
        has_had_leader |= cluster.has_followed_leader();
        let min_age = if has_had_leader { Duration::ZERO } else { GRACE };
        let links = config.borrow_and_update().clone();
        known.retain(|name| cluster.snapshot().link(name).is_some());
        known.extend(links.iter().map(|link| link.config.name.clone()));
        let leader_term = cluster.leader_term();
        let is_supported = cluster.snapshot().supports(Feature::Links);
        let term = leader_term.filter(|_| is_supported);
        has_had_leader |= term.is_some();
        let outdated = async {
            while cluster.snapshot().supports(Feature::Links) == is_supported {
                // Without links, this agent has nothing to do after an election.
                let has_links = !links.is_empty() || !cluster.snapshot().links().is_empty();
                tokio::select! {
                    () = cluster.until_leader_term_changes(leader_term), if has_links => return,
                    () = rows.changed() => {}
                }
            }
        };
        tokio::select! {
            Ok(()) = config.changed() => {}
            () = outdated => observations.clear(),
            () = lead(&cluster, term, &links, &known, min_age, &mut observations, &status_board) => {}
        }
    }
}

/// Never returns.
async fn lead(
    cluster: &Cluster,
    term: Option<u64>,
    links: &[Arc<Link>],
    known: &BTreeSet<Arc<str>>,
    min_age: Duration,
    observations: &mut Observations,
    status_board: &StatusBoard,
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
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    };
    let resumed = stored
        .iter()
        .map(|(name, row)| (name.clone(), resume(observations.get(name), row, min_age)));
    *observations = resumed.collect();
    for link in links {
        observations.entry(link.config.name.clone()).or_default();
    }
    let turn = &Mutex::new(());
    let replicated = (0..).zip(links).map(|(position, link)| {
        replicate(
            writer(&link.config.name),
            link,
            position,
            &observations[&link.config.name],
            turn,
            status_board,
        )
    });
    let orphans = stored.iter().filter(|(name, _)| links.iter().all(|it| it.config.name != *name));
    let retired = orphans
        .map(|(name, row)| retire(writer(name), row, known.contains(name), &observations[name]));
    tokio::join!(join_all(replicated), join_all(retired), pending::<()>());
}

/// Continues an outage, or begins one that lasts until the first contact: the cluster may have been
/// down. A catalog is read again, because the config may select other rows.
fn resume(
    old: Option<&watch::Sender<Observation>>,
    row: &LinkRow,
    min_age: Duration,
) -> watch::Sender<Observation> {
    let no_contact = error(LinkErrorKind::Unreachable, "the leader has not read the catalog yet");
    let outage = old.and_then(|old| old.borrow().outage()).unwrap_or_else(|| Outage {
        inherited: row.age().unwrap_or(min_age),
        error: row.error.clone().unwrap_or(no_contact),
        since: Instant::now(),
    });
    watch::Sender::new(Observation::Failing(outage))
}

async fn replicate(
    writer: Writer<'_>,
    link: &Link,
    position: u32,
    observed: &watch::Sender<Observation>,
    turn: &Mutex<()>,
    status_board: &StatusBoard,
) {
    let configured = LinkRow {
        position,
        services: link.config.services.clone(),
        max_stale: link.config.max_stale,
        freshness: Freshness::Connecting,
        error: None,
    };
    let stored = || writer.cluster.snapshot().link_catalog(&writer.name);
    let reader = Reader { link, observed, stored: &stored, turn, status_board };
    let row = writer.cluster.snapshot().link(&writer.name).cloned();
    let denials = row.map(|row| Denials::resume(&row, &link.config)).unwrap_or_default();
    tokio::join!(reader.run(denials), writer.run(&configured, observed));
}

/// Removes a link that is not in this leader's config. Unless a reload has removed it there, the
/// config may only be older than that of the other servers, so the catalog stays until it expires.
async fn retire(
    writer: Writer<'_>,
    row: &LinkRow,
    is_removed_by_reload: bool,
    observed: &watch::Sender<Observation>,
) {
    if !is_removed_by_reload && row.freshness != Freshness::Connecting {
        observed.send_modify(|it| it.fail(error(LinkErrorKind::Unconfigured, UNCONFIGURED)));
        let age = observed.borrow().outage().map_or(Duration::ZERO, |outage| outage.age());
        let _ = timeout(row.max_stale.saturating_sub(age), writer.run(row, observed)).await;
    }
    while writer.write(Vec::new(), None).await.is_err() {
        sleep(RETRY_PAUSE).await;
    }
}
