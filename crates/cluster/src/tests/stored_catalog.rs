//! An edge with a data directory that restarts while no server is reachable.

use std::fs;

use super::extents::register;
use super::world::{Agent, World, until};
use crate::{CatalogAge, Config, ConfiguredRole};

fn finds(edge: &Agent, service: &str) -> bool {
    edge.cluster.lookup_snapshot().healthy(service, None).count() == 1
}

#[tokio::test(start_paused = true)]
async fn the_last_catalog_serves_lookups_until_the_edge_has_synced() {
    for is_damaged in [false, true] {
        let (world, network) = World::with_test_network();
        let server = world.servers(1).await.remove(0);
        let edge = Agent::start(world.edge_with_disk("e1", &[server.addr()])).await;
        server.put("password", "s3cret").await;
        register(&server, "db").await;
        until("the edge has the service", || finds(&edge, "db")).await;
        let config = edge.stop().await;
        let file = world.path("e1").join("catalog");
        let bytes = fs::read(&file).unwrap();
        assert!(!bytes.windows(6).any(|window| window == b"s3cret"));
        if is_damaged {
            fs::write(&file, &bytes[..bytes.len() / 2]).unwrap();
        }

        network.block("e1", "s1");
        register(&server, "cache").await;
        let edge = Agent::start(config).await;
        until("it has no source", || edge.status_board().contains("cannot replicate")).await;
        assert!(!finds(&edge, "db"), "lookups first wait for the sync");
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        let is_last = matches!(edge.cluster.catalog_age(), Some(CatalogAge::Last(_)));
        assert_eq!((finds(&edge, "db"), is_last), (!is_damaged, !is_damaged));
        // Nobody is authorized by the file, and it is no evidence of a sync.
        assert!(!edge.cluster.snapshot().is_bootstrapped());

        network.open("e1", "s1");
        until("lookups are current", || finds(&edge, "cache")).await;
        assert!(matches!(edge.cluster.catalog_age(), Some(CatalogAge::Replicated(_))));
    }
}

/// A service manager keeps the agent's sockets, so a request may be waiting when the agent starts.
#[tokio::test(start_paused = true)]
async fn the_first_registration_after_a_restart_is_accepted() {
    for role in [ConfiguredRole::Edge, ConfiguredRole::Relay, ConfiguredRole::Auto] {
        let (world, network) = World::with_test_network();
        let server = world.servers(1).await.remove(0);
        let join = [server.addr()];
        let config = match role {
            ConfiguredRole::Relay => world.relay("e1", &join),
            _ => world.edge("e1", &join),
        };
        let edge = Agent::start(Config { role, data_dir: Some(world.path("e1")), ..config }).await;
        edge.synced().await;
        let config = edge.stop().await;

        network.block("e1", "s1");
        let edge = Agent::start(config).await;
        assert!(edge.cluster.wait_until_registers_offline().await, "{role:?}");
    }
}
