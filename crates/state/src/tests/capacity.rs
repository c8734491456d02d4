//! The bounds of feature level 7, which go by the smallest server. Later levels enforce theirs with
//! the same code. `tests/footprint.rs` fills each table.

use proptest::prelude::*;

use remora_access::footprint::Footprint as _;
use remora_model::{
    CheckDef, CheckKind, ClusterTime, Feature, Folded, Health, NodeId, NodeName, ServiceDef, Source,
};

use super::logs::log_at;
use super::restore::{backup, restore};
use super::sessions::with_node_at;
use super::{TestStore, founder, majority_quota};
use crate::{
    Admission, Capacity, CatalogOp, Command, CommandRejected, KvCommand, LEVEL, Outcome, Resource,
    SnapshotScope, SpaceEffect, State, Usage,
};

/// The only feature level whose bounds go by the smallest server.
const BY_SMALLEST: u32 = Feature::Capacity.level();
const MIB: u64 = 1 << 20;
const VALUE: usize = 10_000;

fn run(store: &mut TestStore, command: Command) -> Outcome {
    store.apply(ClusterTime(0), command)
}

fn memory(bytes: u64) -> Capacity {
    Capacity { memory: bytes, volume: u64::MAX, available: bytes }
}

fn limit(store: &mut TestStore, capacity: Capacity) {
    assert_eq!(run(store, Command::Capacity(NodeId(1), capacity)), Outcome::Done);
}

fn put(key: impl ToString, len: usize) -> Command {
    Command::Put(super::put(&key.to_string(), &"x".repeat(len)))
}

fn delete(key: impl ToString) -> Command {
    Command::Kv(KvCommand::Delete { key: key.to_string().into(), cas: None })
}

fn register(id: usize, source: Source) -> Command {
    let def = ServiceDef::new(&id.to_string(), "web");
    Command::Catalog(vec![CatalogOp::PutInstance { node: Folded::new("n1"), def, source }])
}

fn is_full(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Refused(CommandRejected::OverCapacity { .. }))
}

/// Returns the number of commands that were accepted.
fn fill(store: &mut TestStore, command: impl Fn(usize) -> Command) -> usize {
    (0..5000).position(|number| is_full(&run(store, command(number)))).unwrap()
}

proptest! {
    #[test]
    fn a_server_that_starts_from_a_snapshot_decides_alike(
        log in log_at(BY_SMALLEST..=LEVEL),
        bytes in 0..20_000_u64,
    ) {
        let mut store = TestStore::founded_at(log.level);
        limit(&mut store, memory(bytes));
        if store.state.supports(Feature::MajorityQuota) {
            run(&mut store, Command::MajorityCapacity(majority_quota::capacity(bytes)));
        }
        for (stamp, command) in log.commands {
            let scope = SnapshotScope::Server;
            let state = State::decode(&store.state.encode(scope), scope).unwrap();
            let before = store.state.usage();
            prop_assert_eq!((state.usage(), state.bounds()), (before, store.state.bounds()));
            let (expected, changes) = TestStore { state, entries: Vec::new() }.decide(stamp, command.clone());
            prop_assert!(!is_full(&expected) || command.space_effect() == SpaceEffect::Grows);
            prop_assert_eq!(store.apply(stamp, command), expected);
            prop_assert_eq!(store.entries.last(), Some(&changes));
            prop_assert!(store.state.usage().live() <= before.live() + changes.rows.footprint() as u64);
        }
    }
}

#[test]
fn history_and_tombstones_shrink_to_the_smallest_resource() {
    let large = memory(64 * MIB);
    for capacity in [
        memory(MIB),
        Capacity { volume: MIB, ..large },
        Capacity { available: MIB, ..memory(4 * MIB) },
    ] {
        let mut store = TestStore::founded_at(BY_SMALLEST);
        limit(&mut store, capacity);
        for number in 0..400 {
            let key = format!("{number:VALUE$}");
            for command in [put("same", VALUE), put(&key, 0), delete(&key)] {
                assert!(!matches!(run(&mut store, command), Outcome::Refused(_)));
                assert!(store.state.usage().total() < MIB + 3 * VALUE as u64, "{capacity:?}");
            }
        }
        assert!(store.state.usage().history() > MIB / 4 * 3, "{capacity:?}");
    }
}

#[test]
fn the_smallest_server_decides_until_it_is_removed() {
    let mut store = TestStore::founded_at(BY_SMALLEST);
    limit(&mut store, memory(64 * MIB));
    let token = Some(remora_model::TokenId(1));
    let admission = Admission { name: NodeName::new("n2").unwrap(), nonce: 2, token, ..founder() };
    run(&mut store, Command::AddMember(admission));
    let small = Command::Capacity(NodeId(2), Capacity { volume: MIB, ..memory(64 * MIB) });
    run(&mut store, small.clone());
    let count = fill(&mut store, |key| put(key, VALUE));
    let refusal = CommandRejected::OverCapacity { server: "n2".into(), resource: Resource::Disk };
    assert_eq!(run(&mut store, put(count, VALUE)), Outcome::Refused(refusal));
    run(&mut store, Command::RemoveMember(NodeId(2)));
    assert_eq!(run(&mut store, small), Outcome::Refused(CommandRejected::NoMember(NodeId(2))));
    assert!(!is_full(&run(&mut store, put(count, VALUE))));
}

#[test]
fn other_files_on_a_disk_refuse_no_write_but_cause_a_warning() {
    let mut store = TestStore::founded_at(BY_SMALLEST);
    limit(&mut store, Capacity { available: 0, ..memory(MIB) });
    assert!(fill(&mut store, |key| put(key, VALUE)) > 70);
    for (volume, available, live, expected) in [
        (10_000, 1000, 700, false),
        (20, 20, 14, false),
        (10_000, 500, 100, false),
        (10_000, 500, 300, true),
        (10_000, 50, 0, true),
    ] {
        let capacity =
            Capacity { memory: 1000 * MIB, volume: volume * MIB, available: available * MIB };
        let usage = Usage { keys: live * MIB, ..Usage::default() };
        assert_eq!(capacity.is_disk_low(usage), expected, "{volume} {available} {live}");
    }
}

#[test]
fn a_state_above_its_bound_can_shrink_and_keeps_discovery_working() {
    let mut store = with_node_at(BY_SMALLEST);
    (0..600).for_each(|key| _ = run(&mut store, put(key % 300, VALUE)));
    limit(&mut store, memory(MIB));
    assert!(store.state.needs_compaction());
    run(&mut store, Command::CompactForQuota);
    assert!(!store.state.needs_compaction());
    assert_eq!(store.state.key_count(), 300);
    let registered = fill(&mut store, |id| register(id, Source::Api));
    assert!(registered > 200);
    for (command, is_accepted) in [
        (put("new", 0), false),
        (put(0, VALUE + 1), false),
        (put(0, VALUE), true),
        (register(registered, Source::Catalog), false),
        (register(registered, Source::Config), true),
    ] {
        assert_eq!(!is_full(&run(&mut store, command.clone())), is_accepted, "{command:.80?}");
    }
    (0..250).for_each(|key| assert_eq!(run(&mut store, delete(key)), Outcome::Kv(true)));
    assert!(!is_full(&run(&mut store, put("new", VALUE))));
}

#[test]
fn a_backup_is_restored_if_its_live_data_fits_whatever_its_history() {
    for (keys, fits) in [(90, true), (300, false)] {
        let mut source = TestStore::founded_at(BY_SMALLEST);
        (0..600).for_each(|key| _ = run(&mut source, put(key % keys, VALUE)));
        let mut store = TestStore::founded_at(BY_SMALLEST);
        limit(&mut store, memory(MIB));
        let outcome = restore(&mut store, &backup(&source.state), 4096);
        assert_eq!(format!("{outcome:?}").contains("more memory"), !fits, "{outcome:?}");
        assert_eq!(store.state.key_count(), if fits { keys } else { 0 });
    }
}

#[test]
fn a_full_catalog_keeps_no_instance_in_service() {
    let check = |id: &str, service: Option<&str>, status, len| {
        let def = CheckDef {
            service_id: service.map(Into::into),
            ..CheckDef::new(id, id, CheckKind::Static)
        };
        let (node, output) = (Folded::new("n1"), "x".repeat(len));
        Command::Catalog(vec![CatalogOp::PutCheck {
            node,
            def,
            status,
            output,
            source: Source::Catalog,
        }])
    };
    for (id, service, is_accepted) in [
        ("existing", Some("0"), true),
        ("_service_maintenance:0", Some("0"), true),
        ("_node_maintenance", None, true),
        ("new", Some("0"), false),
    ] {
        let mut store = with_node_at(BY_SMALLEST);
        limit(&mut store, memory(MIB));
        run(&mut store, register(0, Source::Catalog));
        run(&mut store, check("existing", Some("0"), Health::Passing, 0));
        fill(&mut store, |id| register(id, Source::Catalog));
        run(&mut store, check(id, service, Health::Critical, 2000));
        let status = store.state.check(&Folded::new("n1"), id).map(|row| row.status);
        assert_eq!(status, is_accepted.then_some(Health::Critical), "{id}");
        fill(&mut store, |n| {
            check(&format!("_service_maintenance:{n}"), None, Health::Critical, 2000)
        });
        assert!(store.state.usage().live() <= MIB);
    }
}

#[test]
fn a_new_server_must_hold_the_data_and_must_not_stop_writes() {
    let mut store = TestStore::founded_at(BY_SMALLEST);
    (0..300).for_each(|key| _ = run(&mut store, put(key, VALUE)));
    for (smallest, new, expected) in [(64, 5, true), (64, 3, false), (2, 2, true), (1, 1, false)] {
        limit(&mut store, memory(smallest * MIB));
        assert_eq!(store.state.admits_server(new * MIB), expected, "{smallest} {new}");
    }
}

#[test]
fn a_restore_counts_the_data_that_it_replaces() {
    let mut store = TestStore::founded_at(BY_SMALLEST);
    (0..75).for_each(|key| _ = run(&mut store, put(key, VALUE)));
    let file = backup(&store.state);
    (75..250).for_each(|key| _ = run(&mut store, put(key, VALUE)));
    limit(&mut store, memory(MIB));
    assert!(format!("{:?}", restore(&mut store, &file, 4096)).contains("more memory"));
}

#[test]
fn without_bounds_a_server_can_compact_for_its_own_capacity() {
    let mut store = TestStore::founded_at(BY_SMALLEST - 1);
    (0..300).for_each(|_| _ = run(&mut store, put("same", VALUE)));
    let compaction = |state: &State| state.preview_bounds(NodeId(1), memory(MIB)).unwrap().1;
    let revision = compaction(&store.state).unwrap();
    run(&mut store, Command::Compact(revision));
    assert!((MIB / 2..MIB).contains(&store.state.usage().total()));
    assert_eq!(compaction(&store.state), None);
}
