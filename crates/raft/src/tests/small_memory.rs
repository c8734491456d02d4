//! A server whose memory is too small for the data stays behind, and returns once the data fits.

use remora_state::{Command, KvCommand};

use super::world::Cluster;

const SMALL: u64 = 3;
const LIMIT: usize = 256 << 10;
const VALUE: usize = 4 << 10;

/// Writes twice as much as the small server can hold.
fn fill(cluster: &Cluster) -> Vec<String> {
    let keys: Vec<String> = (0..2 * LIMIT / VALUE).map(|number| format!("k/{number}")).collect();
    keys.iter().for_each(|key| cluster.write_value(key, VALUE));
    keys
}

fn restart(cluster: &mut Cluster, id: u64, limit: usize) {
    cluster.kill(id);
    cluster.memory.insert(id, limit);
    cluster.start(id);
}

/// Returns a cluster with a stalled follower, and its keys.
fn stalled(case: &str) -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::with_fixed_leader(3);
    if case == "growth" {
        restart(&mut cluster, SMALL, LIMIT);
    }
    let keys = fill(&cluster);
    if case != "growth" {
        cluster.all_have(&keys);
        // An append makes the position of the last commit durable.
        cluster.write("committed");
        cluster.all_have(&["committed".to_owned()]);
        if case == "snapshot" {
            cluster.snapshot(SMALL);
        }
        restart(&mut cluster, SMALL, LIMIT);
    }
    cluster.wait("it stalls", || cluster.raft(SMALL).lacks_memory());
    assert!(cluster.raft(SMALL).behind_since().is_some(), "{case}");
    (cluster, keys)
}

#[test]
fn a_stalled_server_loses_nothing_and_continues_with_more_memory() {
    for case in ["growth", "log", "snapshot"] {
        let (mut cluster, mut keys) = stalled(case);
        // A snapshot of its incomplete state would replace the entries that it has skipped.
        cluster.snapshot(SMALL);
        keys.push("later".to_owned());
        cluster.write("later");
        restart(&mut cluster, SMALL, 8 * LIMIT);
        cluster.all_have(&keys);
        assert!(!cluster.raft(SMALL).is_memory_full(), "{case}");
    }
}

#[test]
fn a_stalled_server_continues_once_the_data_has_shrunk() {
    for case in ["growth", "snapshot"] {
        let (cluster, _) = stalled(case);
        let leader = cluster.raft(cluster.leader());
        let deletion = Command::Kv(KvCommand::DeleteTree { prefix: "k/".into() });
        let (effect, _) = cluster.block_on(leader.propose(deletion)).unwrap();
        cluster.block_on(leader.propose(Command::Compact(effect.revision.unwrap()))).unwrap();
        cluster.write("later");
        cluster.snapshot(cluster.leader());
        cluster.all_have(&["later".to_owned()]);
        cluster.wait("it has resumed", || !cluster.raft(SMALL).lacks_memory());
    }
}

#[test]
fn a_server_that_stalls_at_its_start_serves_no_older_state() {
    for case in ["log", "snapshot"] {
        let (cluster, _) = stalled(case);
        assert!(!cluster.status(SMALL).synced, "{case}");
    }
}
