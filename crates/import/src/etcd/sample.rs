//! A small bbolt database, for tests and as the fuzz target's seed.

use prost::Message as _;

use remora_etcd_proto::KeyValue;
use remora_etcd_proto::authpb::Permission;

pub use super::bolt::fnv1a;
use super::snapshot::{Lease, Role, User};

pub const PAGE: usize = 1024;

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
    let entry = KeyValue {
        key: key.into(),
        create_revision: main,
        mod_revision: main,
        version: 1,
        ..KeyValue::default()
    };
    (revision(main, mark), entry.encode_to_vec())
}

/// Returns a database whose keys are below a branch, page 3, with these children.
pub fn database(children: [u64; 2], compacted: i64) -> Vec<u8> {
    let meta = |id: u64| {
        let mut fields = [0xED0C_DAED, 2, PAGE as u32, 0].map(u32::to_le_bytes).concat();
        fields.extend([2, 0, 0, 6, id].map(u64::to_le_bytes).concat());
        [header(id, 4, 0), fields.clone(), fnv1a(&fields).to_le_bytes().to_vec()].concat()
    };
    let inline = |name: &str, entries| (name.into(), [vec![0; 16], leaf(0, entries)].concat());
    let compaction = [(b"finishedCompactRev".to_vec(), revision(compacted, ""))];
    let auth = [(b"authEnabled".to_vec(), vec![1]), (b"authRevision".to_vec(), vec![0; 8])];
    let permissions = vec![Permission { perm_type: 2, key: "a".into(), range_end: "b".into() }];
    let roles = [(b"app".to_vec(), Role { name: "app".into(), permissions }.encode_to_vec())];
    let root =
        User { name: "root".into(), roles: vec!["app".into(), "root".into()], ..User::default() };
    let users = [(b"root".to_vec(), root.encode_to_vec())];
    let leases = [(vec![7], Lease { id: 7, ttl: 60 }.encode_to_vec())];
    let buckets = [
        inline("auth", &auth),
        inline("authRoles", &roles),
        inline("authUsers", &users),
        (b"key".to_vec(), [3, 0].map(u64::to_le_bytes).concat()),
        inline("lease", &leases),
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
