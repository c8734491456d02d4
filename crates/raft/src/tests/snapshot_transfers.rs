//! Snapshot transfers to a server that is behind: interrupted, resumed, replaced, damaged.

use std::fs;

use remora_lifecycle::disk::RealDisk;

use super::world::{CHUNK, Cluster};
use crate::storage::snapshot_file;

/// Returns a cluster with a server that is cut off, and a leader that has purged the entries which
/// this server lacks. The snapshot has at least `pieces` full chunks.
fn behind(pieces: usize) -> (Cluster, u64, u64, Vec<String>) {
    let cluster = Cluster::new(3);
    let leader = cluster.leader();
    let behind = [1, 2, 3].into_iter().find(|id| *id != leader).unwrap();
    cluster.cut(behind);
    let keys: Vec<String> = (0..pieces).map(|number| format!("k{number}")).collect();
    keys.iter().for_each(|key| cluster.write_noise(key, CHUNK));
    cluster.snapshot(leader);
    let last = pieces as u64;
    cluster.wait("the log is purged", || cluster.first_entry(leader) >= last);
    (cluster, leader, behind, keys)
}

fn incoming(cluster: &Cluster, id: u64) -> Option<u64> {
    let mut files = cluster.snapshot_files(id).into_iter();
    files.find(|(name, _)| name.starts_with("incoming-")).map(|(_, len)| len)
}

#[test]
fn an_interrupted_transfer_resumes_at_its_offset() {
    let (mut cluster, leader, behind, keys) = behind(40);
    let whole = cluster.snapshot_files(leader)[0].1 as usize;
    cluster.stop_pieces_at(Some(15));
    cluster.heal();
    cluster.wait("it breaks off", || cluster.pieces() == 15);
    let there = 15 * CHUNK as u64;
    cluster.wait("what came is on disk", || incoming(&cluster, behind) == Some(there));
    // The receiver restarts, with the chunks that it had on disk.
    cluster.kill(behind);
    cluster.start(behind);
    assert_eq!(incoming(&cluster, behind), Some(there));
    cluster.stop_pieces_at(None);
    cluster.all_have(&keys);
    // The last chunk is shorter than the others, and not counted.
    assert_eq!(cluster.pieces(), whole / CHUNK, "no piece was sent twice");
    assert_eq!(incoming(&cluster, behind), None);
}

#[test]
fn a_snapshot_is_not_sent_again_if_the_last_response_was_lost() {
    let (cluster, leader, _, mut keys) = behind(20);
    let whole = cluster.snapshot_files(leader)[0].1 as usize;
    cluster.drop_install_response();
    cluster.heal();
    cluster.all_have(&keys);
    cluster.write("after");
    keys.push("after".to_owned());
    cluster.all_have(&keys);
    assert_eq!(cluster.pieces(), whole / CHUNK, "no piece was sent twice");
}

#[test]
fn a_snapshot_that_was_replaced_meanwhile_is_sent_from_its_beginning() {
    let (cluster, leader, behind, mut keys) = behind(20);
    cluster.stop_pieces_at(Some(10));
    cluster.heal();
    cluster.wait("it breaks off", || cluster.pieces() == 10);
    cluster.write_noise("later", CHUNK);
    keys.push("later".to_owned());
    cluster.snapshot(leader);
    cluster.wait("only the new one is kept", || {
        let files = cluster.snapshot_files(leader);
        files.len() == 1 && cluster.first_entry(leader) > 21
    });
    let whole = cluster.snapshot_files(leader)[0].1 as usize;
    cluster.stop_pieces_at(None);
    cluster.all_have(&keys);
    assert_eq!(cluster.pieces(), 10 + whole / CHUNK);
    let left: Vec<_> = cluster.snapshot_files(behind).into_iter().map(|(name, _)| name).collect();
    assert!(left.iter().all(|name| name.ends_with(".snap")), "{left:?}");
}

#[test]
fn a_damaged_snapshot_is_replaced_instead_of_being_sent() {
    let (cluster, leader, _, keys) = behind(20);
    let path = cluster.snapshot_dir(leader).join(&cluster.snapshot_files(leader)[0].0);
    let mut bytes = fs::read(&path).unwrap();
    bytes[10 * CHUNK] ^= 1;
    fs::write(&path, &bytes).unwrap();
    cluster.heal();
    cluster.all_have(&keys);
    assert_eq!(cluster.pieces(), bytes.len() / CHUNK, "only the replacement was sent");
}

#[test]
fn an_idle_server_replaces_a_damaged_or_missing_snapshot() {
    let (mut cluster, leader, _, keys) = behind(5);
    let dir = cluster.snapshot_dir(leader);
    for fault in ["missing", "no directory", "truncated", "flipped"] {
        let path = dir.join(&cluster.snapshot_files(leader)[0].0);
        let mut bytes = fs::read(&path).unwrap();
        bytes[CHUNK] ^= 1;
        match fault {
            "missing" => fs::remove_file(&path).unwrap(),
            "no directory" => fs::remove_dir_all(&dir).unwrap(),
            "truncated" => fs::write(&path, &bytes[..CHUNK]).unwrap(),
            _ => fs::write(&path, bytes).unwrap(),
        }
        cluster.wait(fault, || {
            let files = fs::read_dir(&dir).into_iter().flatten().flatten();
            let paths: Vec<_> = files.map(|file| file.path()).collect();
            let [path] = paths.as_slice() else { return false };
            path.extension().is_some_and(|extension| extension == "snap")
                && snapshot_file::check(&RealDisk, path).is_ok()
        });
    }
    cluster.kill(leader);
    cluster.start(leader);
    cluster.heal();
    cluster.all_have(&keys);
}
