//! Scenario: a server returns with an empty disk during a rolling update.

use super::faults;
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
