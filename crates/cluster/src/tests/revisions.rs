//! The revision in a write's answer is that write's own, through any agent.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;

use remora_model::{LeaseId, Revision};
use remora_state::{Command, Outcome, Put};

use super::world::{Agent, World};
use crate::{AuthenticatedCaller, Cluster, Consistency};

/// Leases that each client grants and revokes.
const LEASES: i64 = 20;

/// Returns the key of each lease, and the revision at which the revocation is reported to have
/// deleted the key.
async fn revoke(cluster: &Cluster, client: i64) -> Vec<(Bytes, Revision)> {
    let mut reported = Vec::new();
    for nth in 1..=LEASES {
        let lease = LeaseId(client * LEASES + nth);
        let grant = Command::LeaseGrant { id: lease, ttl: Duration::from_secs(60) };
        assert_eq!(cluster.propose(grant).await, Ok(Outcome::Done));
        let key = Bytes::from(format!("k{}", lease.0));
        let put = Put {
            key: key.clone(),
            value: Bytes::new(),
            lease,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        };
        assert!(cluster.propose(Command::Put(put)).await.is_ok());
        let revoked =
            cluster.apply_for(&AuthenticatedCaller::nobody(), Command::LeaseRevoke(lease)).await;
        let (outcome, revision) = revoked.unwrap();
        assert_eq!(outcome, Outcome::Done);
        reported.push((key, revision));
    }
    reported
}

#[tokio::test(start_paused = true)]
async fn a_command_comes_with_its_own_revision_through_every_agent() {
    let world = World::new();
    let servers = world.servers(3).await;
    let relay = Agent::start(world.relay("r1", &[servers[1].addr()])).await;
    relay.synced().await;
    let edge = Agent::start(world.edge("e1", &[relay.addr()])).await;
    edge.synced().await;
    // All clients write at the same time, so that the log is applied in batches.
    let agents = servers.iter().chain([&relay, &edge]);
    let clients = agents.zip(0..).map(|(agent, client)| revoke(&agent.cluster, client));
    let reported = join_all(clients).await.concat();
    let state = servers[0].cluster.read(Consistency::Linearizable).await.unwrap();
    let history = state.history().unwrap();
    for (key, revision) in reported {
        let did = history.from(revision).next().filter(|(at, _)| *at == revision);
        let events = did.map(|(_, log)| &*log.events).unwrap_or_default();
        let took = events.iter().any(|event| event.key == key && event.row.is_none());
        assert!(took, "{key:?} did not go at {revision}, but there was {events:?}");
    }
    for agent in [edge, relay].into_iter().chain(servers) {
        agent.stop().await;
    }
}
