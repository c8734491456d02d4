//! Tracks since when each server has been up or down, as this agent saw it.

use std::collections::BTreeMap;
use std::time::SystemTime;

use parking_lot::Mutex;

use remora_model::NodeId;
use remora_replica::Replica;
use remora_state::{State, Topic};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SeenServer {
    is_up: bool,
    since: SystemTime,
}

/// Tracks since when each server has been up or down, with one row per server. For a server without
/// a row, it returns when this agent began to observe.
#[derive(Debug)]
pub struct ServerStability {
    began: SystemTime,
    seen: Mutex<BTreeMap<NodeId, SeenServer>>,
}

impl ServerStability {
    pub fn new(began: SystemTime) -> ServerStability {
        ServerStability { began, seen: Mutex::default() }
    }

    /// Tracks the servers. Runs on every agent. The presence of servers is part of the state, so
    /// all agents see the same changes.
    pub async fn watch(&self, replica: &Replica) {
        let mut watch = replica.watch([Topic::Members, Topic::Presences]);
        loop {
            self.note(&replica.snapshot(), SystemTime::now());
            watch.changed().await;
        }
    }

    fn note(&self, state: &State, now: SystemTime) {
        let mut seen = self.seen.lock();
        let before = std::mem::take(&mut *seen);
        for member in state.servers() {
            let is_up = state.is_alive(member);
            let known = before.get(&member.id).filter(|known| known.is_up == is_up);
            seen.insert(member.id, known.copied().unwrap_or(SeenServer { is_up, since: now }));
        }
    }

    pub fn since(&self, id: NodeId) -> SystemTime {
        self.seen.lock().get(&id).map_or(self.began, |seen| seen.since)
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use remora_model::{Health, NodeName, Source};
    use remora_state::{CatalogOp, Command, NodeDef, presence_check};

    use super::*;
    use crate::Cluster;

    async fn report(cluster: &Cluster, status: Health) {
        let node = cluster.name().folded();
        let def = presence_check();
        let row = NodeDef {
            name: "n1".into(),
            agent: Some(NodeId(1)),
            uuid: Box::default(),
            address: "127.0.0.1".into(),
            tagged_addresses: Default::default(),
            meta: Default::default(),
            presence_ttl: Duration::from_secs(10),
        };
        let (output, source) = (String::new(), Source::Config);
        let check = CatalogOp::PutCheck { node, def, status, output, source };
        let ops = vec![CatalogOp::PutNode(row), check];
        cluster.propose(Command::Catalog(ops)).await.expect("an outcome");
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_change_of_status_resets_stable_since() {
        let cluster = Cluster::solo(NodeName::new("n1").expect("a name"));
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let server_stability = ServerStability::new(at(1));
        assert_eq!(server_stability.since(NodeId(1)), at(1));
        server_stability.note(&cluster.snapshot(), at(2));
        report(&cluster, Health::Passing).await;
        for (now, since) in [(3, 3), (4, 3)] {
            server_stability.note(&cluster.snapshot(), at(now));
            assert_eq!(server_stability.since(NodeId(1)), at(since));
        }
        report(&cluster, Health::Critical).await;
        for (now, since) in [(5, 5), (6, 5)] {
            server_stability.note(&cluster.snapshot(), at(now));
            assert_eq!(server_stability.since(NodeId(1)), at(since));
        }
        // There is no row for an agent that is not a server.
        assert_eq!(server_stability.since(NodeId(9)), at(1));
    }

    #[tokio::test(start_paused = true)]
    async fn the_watch_task_notices_each_change() {
        let cluster = Cluster::solo(NodeName::new("n1").expect("a name"));
        let server_stability = ServerStability::new(UNIX_EPOCH);
        let mut watching = std::pin::pin!(server_stability.watch(&cluster.replica));
        for status in [Health::Passing, Health::Critical, Health::Passing] {
            report(&cluster, status).await;
            assert!(futures::poll!(watching.as_mut()).is_pending());
            let is_up = server_stability.seen.lock().get(&NodeId(1)).map(|seen| seen.is_up);
            assert_eq!(is_up, Some(status == Health::Passing));
        }
    }
}
