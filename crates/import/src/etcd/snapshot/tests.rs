use std::io::Write as _;

use remora_lifecycle::disk::in_memory;

use super::*;
use crate::etcd::sample::{PAGE, database};

fn read(bytes: &[u8]) -> Result<Snapshot, Error> {
    let mut file = in_memory()?;
    file.write_all(bytes)?;
    Snapshot::read(&file)
}

pub(in crate::etcd) fn sample() -> Snapshot {
    read(&database([4, 5], 2)).unwrap()
}

#[test]
fn the_last_change_of_each_key_counts() {
    let snapshot = sample();
    let keys: Vec<_> = snapshot.entries().flatten().map(|kv| (kv.key, kv.mod_revision)).collect();
    assert_eq!(keys, [("a".into(), 5), ("b".into(), 6)]);
    assert_eq!(snapshot.revision, 8);
    assert_eq!(read(&database([4, 5], 9)).unwrap().revision, 9);
}

#[test]
fn another_format_is_not_called_damaged() {
    assert!(matches!(read(&[1; 4 * PAGE]), Err(Error::Foreign)));
}

#[test]
fn cycles_and_misplaced_pages_are_damage() {
    for children in [[3, 3], [4, 4], [5, 4], [4, 2], [4, 0], [4, 6], [4, u64::MAX]] {
        assert!(matches!(read(&database(children, 2)), Err(Error::Damaged(_))), "{children:?}");
    }
}

#[test]
fn damage_never_panics_and_a_checksum_detects_all_of_it() {
    let plain = database([4, 5], 2);
    let checked = [&plain[..], &Sha256::digest(&plain)].concat();
    assert!(read(&checked).unwrap().has_checksum);
    for at in 0..plain.len() {
        assert!(read(&plain[..at]).is_err(), "truncated at {at}");
        let mut damaged = checked.clone();
        damaged[at] ^= 0xff;
        assert!(read(&damaged).is_err(), "changed at {at}");
        let is_meta = at < 2 * PAGE && (16..80).contains(&(at % PAGE));
        assert!(read(&damaged[..plain.len()]).is_err() || !is_meta, "changed at {at}");
    }
}
