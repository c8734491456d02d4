use std::io::Write as _;

use remora_lifecycle::disk::in_memory;

use super::*;
use crate::etcd::bolt::fnv1a;

const PAGE: usize = 512;

fn header(id: u64, flags: u16, count: usize) -> Vec<u8> {
    [&id.to_le_bytes()[..], &flags.to_le_bytes(), &(count as u16).to_le_bytes(), &[0; 4]].concat()
}

fn leaf(id: u64, entries: &[(Vec<u8>, Vec<u8>)]) -> Vec<u8> {
    let mut page = header(id, 2, entries.len());
    let mut data = Vec::new();
    for (index, (key, value)) in entries.iter().enumerate() {
        let position = (entries.len() - index) * 16 + data.len();
        page.extend(
            [0, position, key.len(), value.len()].map(|n| (n as u32).to_le_bytes()).concat(),
        );
        data.extend(key.iter().chain(value));
    }
    [page, data].concat()
}

fn revision(main: i64, mark: &str) -> Vec<u8> {
    [&main.to_be_bytes()[..], b"_", &[0; 8], mark.as_bytes()].concat()
}

fn change(main: i64, key: &'static str, mark: &str) -> (Vec<u8>, Vec<u8>) {
    let entry = KeyValue { key: key.into(), mod_revision: main, ..KeyValue::default() };
    (revision(main, mark), entry.encode_to_vec())
}

/// Returns a database whose keys are below a branch, page 3, with these children.
fn database(children: [u64; 2], compacted: i64) -> Vec<u8> {
    let meta = |id: u64| {
        let mut fields = [0xED0C_DAED, 2, PAGE as u32, 0].map(u32::to_le_bytes).concat();
        fields.extend([2, 0, 0, 6, id].map(u64::to_le_bytes).concat());
        [header(id, 4, 0), fields.clone(), fnv1a(&fields).to_le_bytes().to_vec()].concat()
    };
    let inline = |name: &str, entries| (name.into(), [vec![0; 16], leaf(0, entries)].concat());
    let compaction = [(b"finishedCompactRev".to_vec(), revision(compacted, ""))];
    let buckets = [
        inline("auth", &[]),
        inline("authRoles", &[]),
        inline("authUsers", &[]),
        (b"key".to_vec(), [3, 0].map(u64::to_le_bytes).concat()),
        inline("lease", &[]),
        inline("meta", &compaction),
    ];
    let elements = children.map(|child| [0, child].map(u64::to_le_bytes).concat()).concat();
    let mut pages = [
        meta(0),
        meta(1),
        leaf(2, &buckets),
        [header(3, 1, 2), elements].concat(),
        leaf(4, &[change(2, "a", ""), change(3, "b", ""), change(4, "b", "t")]),
        leaf(5, &[change(5, "a", ""), change(6, "b", ""), change(7, "c", ""), change(8, "c", "t")]),
    ];
    pages.iter_mut().for_each(|page| page.resize(PAGE, 0));
    pages.concat()
}

fn read(bytes: &[u8]) -> Result<Snapshot, Error> {
    let mut file = in_memory()?;
    file.write_all(bytes)?;
    Snapshot::read(&file)
}

#[test]
fn the_last_change_of_each_key_counts() {
    let snapshot = read(&database([4, 5], 2)).unwrap();
    let keys: Vec<_> = snapshot.keys.iter().map(|kv| (&kv.key[..], kv.mod_revision)).collect();
    assert_eq!(keys, [(&b"a"[..], 5), (b"b", 6)]);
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
