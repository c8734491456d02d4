//! Warns while this agent and a server disagree on a setting that must be equal.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::sleep;

use remora_lifecycle::{Gate, Level, TaskContext};
use remora_model::{NodeId, limits};

use super::Cluster;
use crate::peer::calls;
use crate::peer::messages::health::SharedSettings;

const INTERVAL: Duration = Duration::from_secs(1);
/// How often an edge asks again while it disagrees.
const RECHECK: Duration = Duration::from_secs(10);

pub async fn compare(cluster: Cluster, own: SharedSettings, context: TaskContext) {
    context.readiness_gates.wait(Gate::Synced).await;
    // These settings change only with a restart, which an edge sees as a new term or source.
    let mut agreed_at = None;
    while !own.is_empty() {
        let status = cluster.cluster_status();
        let (is_edge, position) = (status.role.follows(), Some((status.term, status.upstream)));
        if agreed_at != position
            && let Some(servers) = read_servers(&cluster).await
        {
            agreed_at = position.filter(|_| is_edge);
            for (key, value) in &own {
                let subject = format!("settings/{key}");
                let differing = servers.iter().filter_map(|(id, settings)| {
                    let other = settings.get(key).filter(|other| *other != value)?;
                    Some(format!("{other} on {}", cluster.snapshot().member(*id)?.name))
                });
                let others = differing.collect::<Vec<_>>().join(", ");
                if others.is_empty() {
                    context.status_board.clear(&subject);
                } else {
                    agreed_at = None;
                    let text = format!("`{key}` must be equal: it is {value} here, but {others}");
                    context.status_board.set(&subject, Level::Warning, text);
                }
            }
        }
        sleep(if is_edge && agreed_at.is_none() { RECHECK } else { INTERVAL }).await;
    }
}

/// A server knows the settings of all others. An edge asks one.
async fn read_servers(cluster: &Cluster) -> Option<BTreeMap<NodeId, SharedSettings>> {
    if let Some(server) = cluster.backend_slot.server() {
        let others = server.peer_addresses.others(server.id()).into_iter();
        let probes = server.probes.lock();
        let settings = others.filter_map(|(id, _)| Some((id, probes.report(id)?.settings.clone())));
        return Some(settings.collect());
    }
    let edge = cluster.backend_slot.edge()?;
    let (server, report) = edge.call(&calls::hello_as_edge(), limits::LEADER_TIMEOUT).await?;
    Some([(server.id, report.unwrap_or_default().settings)].into())
}
