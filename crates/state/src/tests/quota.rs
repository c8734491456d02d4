//! The storage quota and alarms: the accounted size is the real one.

use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;

use remora_model::{ClusterTime, KeyRange, LeaseId, NodeId, SessionId, limits};

use super::TestStore;
use super::commands::key_command;
use crate::{
    Alarm, AlarmKind, CatalogOp, Command, CommandRejected, DeleteRange, KvCommand, NodeDef,
    Outcome, Put, SessionDef, Settings, SnapshotScope, State, Txn, TxnOp,
};

const VERSION: u64 = 128;
const LEASE: u64 = 128;

/// Returns the live and the total size, computed from all rows.
fn recount(state: &State) -> (u64, u64) {
    let weight = |key: &Bytes, value: usize| VERSION + (key.len() + value) as u64;
    let leases = state.leases().count() as u64 * LEASE;
    let keys: u64 = state.keys.iter().map(|(key, row)| weight(key, row.value.len())).sum();
    let versions = state
        .past()
        .into_iter()
        .flat_map(|past| past.versions_in(&KeyRange::prefix(&Bytes::new())));
    let versions: u64 = versions
        .map(|version| weight(&version.key, version.row.as_ref().map_or(0, |row| row.value.len())))
        .sum();
    (leases + keys, leases + versions.max(keys))
}

fn with_quota(quota: u64) -> TestStore {
    let mut store = TestStore::founded();
    let mut settings = store.state.identity().settings.clone();
    settings.quota = quota;
    store.apply(ClusterTime(0), Command::Settings(settings));
    store
}

fn put(key: &str, len: usize) -> Command {
    let (key, value) = (Bytes::from(key.to_owned()), Bytes::from(vec![b'x'; len]));
    let lease = LeaseId::NONE;
    Command::Put(Put {
        key,
        value,
        lease,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}

fn delete(key: &str) -> Command {
    let range = KeyRange::one(Bytes::from(key.to_owned()));
    Command::DeleteRange(DeleteRange { range, prev_kv: false })
}

fn set(key: &str) -> Command {
    let (key, value) = (Bytes::from(key.to_owned()), Bytes::from_static(b"v"));
    Command::Kv(KvCommand::Set { key, value, flags: 0, cas: None })
}

fn grant(id: i64) -> Command {
    Command::LeaseGrant { id: LeaseId(id), ttl: Duration::from_secs(60) }
}

fn txn(ops: Vec<TxnOp>) -> Command {
    Command::EtcdTxn(Txn { success: ops, ..Txn::default() })
}

fn put_inside(key: &str) -> Command {
    let Command::Put(put) = put(key, 1) else { unreachable!() };
    let inner = Txn { success: vec![TxnOp::Put(put)], ..Txn::default() };
    txn(vec![TxnOp::Txn(inner)])
}

fn raised(state: &State) -> Vec<(AlarmKind, u64)> {
    state.alarms().map(|alarm| (alarm.kind, alarm.member.0)).collect()
}

const NO_SPACE: Outcome = Outcome::Refused(CommandRejected::NoSpace);
const OURS: [(AlarmKind, u64); 1] = [(AlarmKind::NoSpace, 1)];

/// Returns a state with 19 keys of 500 bytes each, and a quota of 10,000 bytes.
fn nearly_full() -> TestStore {
    let mut store = with_quota(10_000);
    for n in 0..19 {
        let outcome = store.apply(ClusterTime(0), put(&format!("k{n:02}"), 369));
        assert!(matches!(outcome, Outcome::Put { .. }));
    }
    assert_eq!(store.state.live_size(), 9_500);
    store
}

#[test]
fn writes_over_the_quota_are_rejected_until_a_tenth_is_free() {
    let mut store = nearly_full();
    let revision = store.state.revision();
    assert_eq!(store.apply(ClusterTime(0), put("more", 369)), NO_SPACE, "501 bytes do not fit");
    assert_eq!((store.state.revision(), raised(&store.state)), (revision, OURS.to_vec()));
    // These writes would fit into the quota, but the raised alarm rejects everything that grows.
    for command in [put("x", 1), set("x"), grant(7), put("k00", 370), put_inside("x")] {
        assert_eq!(store.apply(ClusterTime(0), command.clone()), NO_SPACE, "{command:?}");
    }
    assert!(matches!(
        store.apply(ClusterTime(0), delete("nothing")),
        Outcome::Deleted { count: 0, .. }
    ));
    assert_eq!(store.apply(ClusterTime(0), Command::Compact(2)), Outcome::Done);
    assert_eq!(raised(&store.state), OURS);
    assert!(matches!(
        store.apply(ClusterTime(0), delete("k00")),
        Outcome::Deleted { count: 1, .. }
    ));
    assert_eq!(raised(&store.state), [], "a tenth is free");
    assert!(matches!(store.apply(ClusterTime(0), put("more", 369)), Outcome::Put { .. }));
}

/// Returns a state that is full to the quota, with the alarm raised.
fn full() -> TestStore {
    let mut store = nearly_full();
    assert!(matches!(store.apply(ClusterTime(0), put("last", 368)), Outcome::Put { .. }));
    assert_eq!(store.apply(ClusterTime(0), put("more", 1)), NO_SPACE);
    assert_eq!((store.state.live_size(), raised(&store.state)), (10_000, OURS.to_vec()));
    store
}

/// Returns a transaction with a put and a deletion that frees the space for it.
fn moved(from: &str, to: &str, len: usize) -> Command {
    let (Command::DeleteRange(delete), Command::Put(put)) = (delete(from), put(to, len)) else {
        unreachable!()
    };
    txn(vec![TxnOp::Put(put), TxnOp::Delete(delete)])
}

#[test]
fn a_full_store_accepts_writes_that_do_not_grow_it() {
    let mut store = full();
    for round in 0..200 {
        for command in [put("k00", 369), moved("k01", "k99", 369), moved("k99", "k01", 369)] {
            let outcome = store.apply(ClusterTime(0), command.clone());
            assert!(!matches!(outcome, Outcome::Refused(_)), "{round}: {command:?}: {outcome:?}");
        }
    }
    assert_eq!((store.state.live_size(), raised(&store.state)), (10_000, OURS.to_vec()));
    assert!(store.state.size() < 10_000 + 2_000, "history is compacted: {}", store.state.size());
    assert_eq!(store.apply(ClusterTime(0), moved("k01", "k99", 370)), NO_SPACE);
    assert!(matches!(store.apply(ClusterTime(0), put("k00", 368)), Outcome::Put { .. }));
    assert_eq!(store.apply(ClusterTime(0), put("k00", 369)), NO_SPACE, "it is smaller by now");
    assert_eq!(store.apply(ClusterTime(0), set("k00")), Outcome::Kv(true));
    assert_eq!(store.apply(ClusterTime(0), set("k01")), Outcome::Kv(true));
    assert_eq!(store.apply(ClusterTime(0), set("k02")), Outcome::Kv(true));
    assert_eq!(raised(&store.state), [], "a tenth is free");
}

/// Servers of the previous release know only the old rule, so it applies until all of them are
/// upgraded.
#[test]
fn below_level_two_a_full_store_rejects_every_put() {
    let mut store = full();
    store.state.identity.level = 1;
    for command in [put("k00", 369), put("k00", 1), moved("k01", "k99", 1), set("k00")] {
        assert_eq!(store.apply(ClusterTime(0), command.clone()), NO_SPACE, "{command:?}");
    }
    store.state.identity.level = 2;
    assert!(matches!(store.apply(ClusterTime(0), put("k00", 369)), Outcome::Put { .. }));
}

#[test]
fn exactly_the_quota_fits_and_a_key_that_is_put_anew_counts_once() {
    let mut store = nearly_full();
    assert!(matches!(store.apply(ClusterTime(0), put("more", 368)), Outcome::Put { .. }));
    assert_eq!(store.state.live_size(), 10_000);
    for _ in 0..100 {
        assert!(matches!(store.apply(ClusterTime(0), put("more", 368)), Outcome::Put { .. }));
    }
    assert_eq!(
        store.apply(ClusterTime(0), grant(7)),
        NO_SPACE,
        "a lease counts against the quota, too"
    );
}

#[test]
fn a_larger_quota_ends_the_alarm_and_so_does_the_end_of_a_lease() {
    let mut store = nearly_full();
    store.apply(ClusterTime(0), put("more", 369));
    let mut settings = store.state.identity().settings.clone();
    settings.quota = 20_000;
    store.apply(ClusterTime(0), Command::Settings(settings));
    assert_eq!(raised(&store.state), []);
    for id in 1..=8 {
        assert_eq!(store.apply(ClusterTime(0), grant(id)), Outcome::Done);
    }
    assert_eq!(store.state.live_size(), 9_500 + 8 * LEASE);
    assert_eq!(store.apply(ClusterTime(0), put("huge", 12_000)), NO_SPACE);
    assert_eq!(raised(&store.state), [], "there is room for others");
    assert!(matches!(store.apply(ClusterTime(0), put("large", 8_000)), Outcome::Put { .. }));
    assert_eq!(store.apply(ClusterTime(0), put("more", 2_000)), NO_SPACE);
    assert_eq!(raised(&store.state), OURS);
    let ids = (1..=6).map(LeaseId).collect();
    store.apply(ClusterTime(0), Command::LeaseExpire { ids, term: 1 });
    assert_eq!(raised(&store.state), []);
}

#[test]
fn history_is_compacted_before_a_write_is_rejected() {
    let quota = 100_000;
    let mut store = with_quota(quota);
    for n in 0..5_000 {
        let outcome = store.apply(ClusterTime(0), put(&format!("k{}", n % 7), 300));
        assert!(matches!(outcome, Outcome::Put { .. }), "the {n}th");
        assert!(store.state.size() <= quota + quota / 64 + 1_000, "{}", store.state.size());
    }
    let history = store.state.history().unwrap();
    assert!(history.compacted() > 4_000, "{}", history.compacted());
    assert!(
        history.compacted() < store.state.revision() - 100,
        "no more is compacted than necessary"
    );
    assert_eq!(raised(&store.state), []);
}

#[test]
fn near_the_quota_the_oldest_history_is_compacted_in_steps() {
    let mut store = with_quota(1_000_000);
    assert_eq!(store.apply(ClusterTime(0), Command::CompactForQuota), Outcome::Done);
    let index = store.state.index();
    for n in 0..6_700 {
        // Half of the writes create a key. Compaction can't free their space.
        let key = if n % 2 == 0 { format!("k{n}") } else { "same".to_owned() };
        store.apply(ClusterTime(0), put(&key, 10));
        assert!(store.state.size() < 1_000_000);
    }
    assert!(store.state.needs_compaction());
    let before = store.state.size();
    let mut steps = 0;
    while store.state.needs_compaction() {
        let compacted = store.state.history().unwrap().compacted();
        store.apply(ClusterTime(0), Command::CompactForQuota);
        let now = store.state.history().unwrap().compacted();
        assert!(now > compacted && now <= compacted + 4 * 1024 + 1, "{compacted} to {now}");
        steps += 1;
    }
    assert!(steps > 0 && store.state.size() < before);
    assert!(store.state.index() > index);
    let index = store.state.index();
    store.apply(ClusterTime(0), Command::CompactForQuota);
    assert_eq!(store.state.index(), index, "nothing is compacted while there is space");
}

fn alarm(kind: AlarmKind, member: u64, on: bool) -> Command {
    Command::Alarm { alarm: Alarm { kind, member: NodeId(member) }, on }
}

#[test]
fn an_operators_alarm_stays_until_an_operator_clears_it() {
    let mut store = with_quota(limits::QUOTA);
    let on = alarm(AlarmKind::NoSpace, 77, true);
    for _ in 0..2 {
        assert_eq!(store.apply(ClusterTime(0), on.clone()), Outcome::Alarm(true));
    }
    assert_eq!(store.apply(ClusterTime(0), put("x", 1)), NO_SPACE);
    store.apply(ClusterTime(0), delete("x"));
    assert_eq!(raised(&store.state), [(AlarmKind::NoSpace, 77)], "and the quota raises no other");
    let other = alarm(AlarmKind::NoSpace, 1, false);
    assert_eq!(store.apply(ClusterTime(0), other), Outcome::Alarm(false));
    let off = alarm(AlarmKind::NoSpace, 77, false);
    assert_eq!(store.apply(ClusterTime(0), off.clone()), Outcome::Alarm(true));
    assert_eq!(store.apply(ClusterTime(0), off), Outcome::Alarm(false));
    assert!(matches!(store.apply(ClusterTime(0), put("x", 1)), Outcome::Put { .. }));
}

#[test]
fn a_quota_alarm_becomes_the_operators_when_raised_again() {
    let mut store = nearly_full();
    store.apply(ClusterTime(0), put("more", 1_000));
    store.apply(ClusterTime(0), alarm(AlarmKind::NoSpace, 1, true));
    store.apply(ClusterTime(0), delete("k00"));
    store.apply(ClusterTime(0), delete("k01"));
    assert_eq!(raised(&store.state), OURS);
}

#[test]
fn the_corrupt_alarm_rejects_writes_but_leases_still_expire() {
    let mut store = with_quota(limits::QUOTA);
    store.apply(ClusterTime(0), grant(7));
    store.apply(ClusterTime(0), put("k", 1));
    store.apply(ClusterTime(0), alarm(AlarmKind::Corrupt, 1, true));
    let Command::DeleteRange(range) = delete("k") else { unreachable!() };
    let writes = [
        put("x", 1),
        delete("k"),
        set("x"),
        Command::Kv(KvCommand::DeleteTree { prefix: Bytes::new() }),
        Command::Compact(2),
        grant(8),
        Command::LeaseRevoke(LeaseId(9)),
        txn(vec![TxnOp::Delete(range)]),
    ];
    let before = store.state.clone();
    for command in writes {
        let outcome = store.apply(ClusterTime(0), command.clone());
        assert_eq!(outcome, Outcome::Refused(CommandRejected::Corrupt), "{command:?}");
    }
    assert_eq!(store.state.index(), before.index());
    store.apply(ClusterTime(0), Command::LeaseExpire { ids: vec![LeaseId(7)], term: 1 });
    assert_eq!(store.state.leases().count(), 0);
    assert_eq!(
        store.apply(ClusterTime(0), alarm(AlarmKind::Corrupt, 1, false)),
        Outcome::Alarm(true)
    );
    assert_eq!(store.apply(ClusterTime(0), Command::Compact(2)), Outcome::Done);
}

#[test]
fn the_number_of_alarms_is_bounded() {
    let mut store = with_quota(limits::QUOTA);
    for member in 0..limits::ALARMS as u64 {
        store.apply(ClusterTime(0), alarm(AlarmKind::NoSpace, member, true));
    }
    let refused = Outcome::Refused(CommandRejected::TooManyAlarms(limits::ALARMS));
    assert_eq!(store.apply(ClusterTime(0), alarm(AlarmKind::Corrupt, 0, true)), refused);
    let again = alarm(AlarmKind::NoSpace, 0, true);
    assert_eq!(store.apply(ClusterTime(0), again), Outcome::Alarm(true));
}

#[test]
fn the_hash_of_a_revision_is_the_same_before_and_after_a_compaction() {
    let mut store = with_quota(limits::QUOTA);
    for command in [put("a", 1), put("b", 1), put("a", 2), delete("b"), put("c", 1)] {
        store.apply(ClusterTime(0), command);
    }
    let hash = |store: &TestStore, revision| store.state.key_hash(revision).map(|hash| hash.hash);
    let before: Vec<u32> = (1..=6).map(|revision| hash(&store, revision).unwrap()).collect();
    let mut different = before.clone();
    different.sort_unstable();
    different.dedup();
    assert_eq!(different.len(), before.len(), "{before:?}");
    assert_eq!(store.state.key_hash(0).unwrap(), store.state.key_hash(6).unwrap());
    assert_eq!(store.state.key_hash(4).unwrap().compacted, 0);

    store.apply(ClusterTime(0), Command::Compact(2));
    store.apply(ClusterTime(0), Command::Compact(4));
    for (revision, compacted) in [(4, 2), (5, 4), (6, 4)] {
        let now = store.state.key_hash(revision).unwrap();
        assert_eq!((now.hash, now.compacted), (before[revision as usize - 1], compacted));
    }
    assert!(store.state.key_hash(3).is_err() && store.state.key_hash(7).is_err());
    let bytes = store.state.encode(SnapshotScope::Server);
    let again = State::decode(&bytes, SnapshotScope::Server).unwrap();
    assert_eq!(again.key_hash(4), store.state.key_hash(4));
    assert!(State::decode(&bytes, SnapshotScope::Shared).unwrap().key_hash(0).is_err());
}

proptest! {
    #[test]
    fn the_accounted_size_matches_a_recount(
        commands in proptest::collection::vec(key_command(), 1..60),
        quota in 300..3_000u64,
    ) {
        let mut store = with_quota(quota);
        let snapshot = store.state.encode(SnapshotScope::Server);
        let mut edge = State::decode(&snapshot, SnapshotScope::Shared).unwrap();
        for command in commands {
            let before = store.state.clone();
            let outcome = store.apply(ClusterTime(0), command.clone());
            edge.apply_changes(&store.entries.last().unwrap().shared());
            let state = &store.state;
            prop_assert_eq!((state.live_size(), state.size()), recount(state));
            prop_assert_eq!((edge.live_size(), edge.size()), recount(&edge));
            prop_assert_eq!(edge.live_size(), state.live_size());
            prop_assert_eq!(raised(&edge), raised(state));
            let open = before.alarms().next().is_none();
            let grew = state.live_size() > before.live_size();
            if outcome == NO_SPACE {
                let full = state.live_size() > quota - quota / 10;
                prop_assert_eq!(!raised(state).is_empty(), full);
                prop_assert!(open || full, "where there is room, no alarm stands in the way");
                prop_assert_eq!(state.revision(), before.revision());
                // With a larger quota the command would have succeeded.
                let mut wide = TestStore { state: before.clone(), entries: Vec::new() };
                let mut settings = before.identity().settings.clone();
                settings.quota = limits::QUOTA;
                wide.apply(ClusterTime(0), Command::Settings(settings));
                wide.apply(ClusterTime(0), command);
                let most = if open { quota } else { before.live_size() };
                prop_assert!(wide.state.live_size() > most);
            } else if open {
                prop_assert!(!grew || state.live_size() <= quota);
                prop_assert!(raised(state).is_empty());
            } else {
                prop_assert!(!grew);
            }
        }
        let bytes = store.state.encode(SnapshotScope::Server);
        let again = State::decode(&bytes, SnapshotScope::Server).unwrap();
        prop_assert_eq!(again.size(), store.state.size());
        prop_assert_eq!(raised(&again), raised(&store.state));
        prop_assert_eq!(&again.history, &store.state.history);
    }
}

/// A node without a heartbeat check, for sessions.
fn node() -> CatalogOp {
    CatalogOp::PutNode(NodeDef {
        name: "n".into(),
        agent: None,
        uuid: Box::default(),
        address: "10.0.0.1".into(),
        tagged_addresses: Default::default(),
        meta: Default::default(),
        presence_ttl: Duration::ZERO,
    })
}

#[test]
fn sessions_and_lock_delays_count_against_the_quota_until_they_end() {
    let mut store = with_quota(limits::QUOTA);
    store.apply(ClusterTime(0), Command::Catalog(vec![node()]));
    let session = SessionDef {
        name: "x".repeat(1_000),
        lock_delay: 1_000_000_000,
        ..super::sessions::session(1, "n", &[])
    };
    let empty = store.state.live_size();
    store.apply(ClusterTime(0), Command::SessionCreate(session.clone()));
    assert!(store.state.live_size() > empty + 1_000);
    let (key, value) = (Bytes::from("held"), Bytes::from("v"));
    let acquire = KvCommand::Acquire { key: key.clone(), value, flags: 0, session: SessionId(1) };
    store.apply(ClusterTime(0), Command::Kv(acquire.clone()));
    store.apply(ClusterTime(0), Command::Kv(KvCommand::Delete { key, cas: None }));
    store.apply(ClusterTime(0), Command::Kv(acquire));
    store.apply(ClusterTime(0), Command::SessionDestroy(SessionId(1)));
    store.apply(ClusterTime(0), delete("held"));
    assert!(store.state.live_size() > empty, "the delay is still there");
    let delays: Vec<_> =
        store.state.lock_delays().map(|(key, delay)| (key.clone(), delay.index)).collect();
    store.apply(ClusterTime(0), Command::LockDelayEnd { delays, term: 1 });
    assert_eq!(store.state.live_size(), empty);
    let tight = Settings { quota: empty + 500, ..store.state.identity().settings.clone() };
    store.apply(ClusterTime(0), Command::Settings(tight));
    assert_eq!(store.apply(ClusterTime(0), Command::SessionCreate(session)), NO_SPACE);
    assert_eq!(store.state.sessions().count(), 0);
}

#[test]
fn a_full_store_allows_a_lock_release_unless_the_value_grows() {
    let mut store = with_quota(10_000);
    for n in 0..17 {
        store.apply(ClusterTime(0), put(&format!("k{n:02}"), 369));
    }
    store.apply(ClusterTime(0), Command::Catalog(vec![node()]));
    let session = super::sessions::session(1, "n", &[]);
    assert_eq!(store.apply(ClusterTime(0), Command::SessionCreate(session)), Outcome::Done);
    let hold = |value: usize, takes: bool| {
        let (key, value) = (Bytes::from("held"), Bytes::from(vec![b'x'; value]));
        let session = SessionId(1);
        Command::Kv(match takes {
            true => KvCommand::Acquire { key, value, flags: 0, session },
            false => KvCommand::Release { key, value, flags: 0, session },
        })
    };
    assert_eq!(store.apply(ClusterTime(0), hold(1, true)), Outcome::Kv(true));
    assert_eq!(store.apply(ClusterTime(0), put("more", 1_000_000)), NO_SPACE);
    assert!(store.state.has_alarm(AlarmKind::NoSpace));
    assert_eq!(
        store.apply(ClusterTime(0), hold(2, true)),
        NO_SPACE,
        "nothing larger is put meanwhile"
    );
    assert_eq!(store.apply(ClusterTime(0), hold(1_000_000, false)), NO_SPACE);
    assert_eq!(store.apply(ClusterTime(0), hold(1, false)), Outcome::Kv(true));
    assert_eq!(store.state.key(b"held").unwrap().holder(), None);
}
