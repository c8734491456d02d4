//! Scenarios in which a rolling update must wait, although the restarted server is synced.

use std::time::Duration;

use remora_cluster::Cluster;
use remora_model::ServerFault;

use super::faults::{self, Fault};
use super::net::Block;
use super::run::World;

fn scenario() -> Result<(), String> {
    let mut world = World::with_servers(1, 3);
    world.clients.open = false;
    world.bootstrap()?;
    let host = faults::followers(&world)[0];
    world.crash(host, false);
    world.hosts[host].wipe();
    world.boot(host);
    world.until("it is synced", |world| {
        world.hosts[host].cluster_status().is_some_and(|status| status.synced)
    })?;
    let status = world.perform_on(host, "the update may go on", |cluster| async move {
        while cluster.update_obstacle().await.is_some() {
            tokio::time::sleep(super::run::TICK).await;
        }
        cluster.cluster_status()
    })?;
    assert!(status.voters.len() == 3 && status.voters.contains(&status.id), "{status:?}");
    Ok(())
}

#[test]
fn an_update_waits_until_a_server_with_an_empty_disk_votes_again() {
    std::thread::spawn(scenario).join().unwrap().unwrap();
}

#[test]
fn an_update_waits_for_a_server_that_another_one_cannot_connect_to() {
    let scenario = || {
        let mut world = World::with_servers(1, 3);
        world.clients.open = false;
        world.bootstrap()?;
        let [restarted, other] = faults::followers(&world)[..] else { panic!("two followers") };
        let fault = Fault::Blocked(vec![(other, restarted)], Block::DropNew);
        faults::inject(&mut world, fault, Duration::ZERO);
        world.crash(restarted, false);
        world.boot(restarted);
        world.until("it is synced", |world| {
            world.hosts[restarted].cluster_status().is_some_and(|status| status.synced)
        })?;
        for _ in 0..100 {
            let probe = |cluster: Cluster| async move { cluster.update_obstacle().await };
            assert_ne!(world.perform_on(restarted, "the probe", probe)?, None);
            world.pass(Duration::from_millis(100))?;
        }
        let (leader, id) =
            (world.leader().unwrap(), world.hosts[other].cluster_status().unwrap().id);
        let liveness =
            world.perform_on(leader, "a status", |it| async move { it.liveness().await })?;
        assert_eq!(liveness.health.faults, [(id, ServerFault::Disconnected)].into());
        Ok::<(), String>(())
    };
    std::thread::spawn(scenario).join().unwrap().unwrap();
}
