//! A server whose memory is too small for the data stays behind, and returns once the data fits.

use remora_model::NodeId;
use remora_state::{Command, KeyBatch, KvCommand, MajorityCapacity, Resource};

use super::world::{Cluster, put};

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
fn a_leader_that_has_stalled_frees_its_keys_once_another_leads() {
    let mut cluster = Cluster::with_fixed_leader(3);
    let hand_over = |cluster: &Cluster, to| {
        cluster.block_on(cluster.raft(cluster.leader()).transfer_leader(NodeId(to))).unwrap();
        cluster.wait("the successor leads", || cluster.status(to).leads());
    };
    // Only the founder has a row in the state, which a view needs.
    hand_over(&cluster, 2);
    restart(&mut cluster, 1, LIMIT);
    cluster.write("first");
    cluster.all_have(&["first".to_owned()]);
    hand_over(&cluster, 1);
    let small = cluster.raft(1);
    for number in (0..).take_while(|_| !small.lacks_memory()) {
        let written = cluster.block_on(small.propose(put(&format!("k/{number}"), vec![7; VALUE])));
        assert!(written.is_ok() || small.lacks_memory(), "{written:?}");
    }
    assert!(cluster.key_count(1) > 0);
    hand_over(&cluster, 2);
    cluster.write("later");
    cluster.wait("its keys are gone", || cluster.key_count(1) == 0);
}

#[test]
fn a_server_that_stalls_at_its_start_serves_no_older_state() {
    for case in ["log", "snapshot"] {
        let (cluster, _) = stalled(case);
        assert!(!cluster.status(SMALL).synced, "{case}");
    }
}

#[test]
fn a_server_that_has_missed_the_end_of_a_restore_frees_it_for_the_snapshot() {
    let mut cluster = Cluster::with_fixed_leader(3);
    restart(&mut cluster, SMALL, LIMIT);
    let leader = cluster.raft(cluster.leader());
    let bytes = vec![7; LIMIT / 2].into();
    cluster.block_on(leader.propose(Command::Stage { id: 1, offset: 0, bytes })).unwrap();
    cluster.write("staged");
    cluster.all_have(&["staged".to_owned()]);
    cluster.cut(SMALL);
    cluster.block_on(leader.propose(Command::Unstage(1))).unwrap();
    let keys: Vec<String> = (0..LIMIT / 2 / VALUE).map(|number| format!("k/{number}")).collect();
    keys.iter().for_each(|key| cluster.write_value(key, VALUE));
    cluster.snapshot(cluster.leader());
    cluster.wait("the log is purged", || cluster.first_entry(cluster.leader()) > keys.len() as u64);
    cluster.heal();
    cluster.all_have(&keys);
    cluster.write("later");
    cluster.all_have(&["later".to_owned()]);
    assert!(!cluster.raft(SMALL).lacks_memory());
}

#[test]
fn a_server_that_a_restore_has_stalled_continues_once_that_is_abandoned() {
    let mut cluster = Cluster::with_fixed_leader(3);
    let leader = cluster.raft(cluster.leader());
    let propose = |cluster: &Cluster, command| cluster.block_on(leader.propose(command)).unwrap();
    let size = 1 << 30;
    let capacity = MajorityCapacity {
        quota: size,
        memory_quota: size,
        ceiling: size,
        server: NodeId(1),
        resource: Resource::Memory,
        total: size,
        available: size,
        restore: size,
    };
    propose(&cluster, Command::MajorityCapacity(capacity));
    restart(&mut cluster, SMALL, LIMIT);
    // It announces much memory, and stages so little that no snapshot would be due.
    propose(&cluster, Command::Stage { id: 1, offset: 0, bytes: vec![7].into() });
    let batch = KeyBatch { id: 1, offset: 0, rows: Vec::new(), pending: size / 2 };
    propose(&cluster, Command::StageKeys(Box::new(batch)));
    cluster.write("meanwhile");
    cluster.wait("it stalls", || cluster.raft(SMALL).lacks_memory());
    propose(&cluster, Command::Unstage(1));
    cluster.write("later");
    cluster.all_have(&["later".to_owned()]);
    assert!(!cluster.raft(SMALL).lacks_memory());
}
