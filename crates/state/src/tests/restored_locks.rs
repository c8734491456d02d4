//! A restore changes no lock's meaning. For every kind of lock, every holder in the backup and every
//! holder now: the same client holds it afterwards, or the next one gets it at once.

use std::time::Duration;

use bytes::Bytes;

use remora_model::{ClusterTime, Feature, LeaseId, NodeId, SessionId};

use super::replacement::{BACKUP, FLOOR, at, replace, run};
use super::restore::backup;
use super::sessions::{session, with_node};
use super::{TestStore, put};
use crate::replacement::locks::SEMAPHORE_FLAGS;
use crate::{Command, KvCommand, Outcome, Put, ReplacementSource, SessionDef};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// etcd's locks and elections, and the slots of reloads.
    Queue,
    /// `remora lock`, with or without slots: the holder also needs a lease with a fixed id.
    GuardedQueue,
    Session,
    /// Consul's semaphore with one slot. Its library sets flags, and the recipe of its manual none.
    Semaphore(u64),
}

/// What has happened to the cluster between the backup and the restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Meanwhile {
    Nothing,
    AnotherRestore,
    Reinstalled,
    /// From a survivor that has never seen the lock.
    Recovered,
}

const KEY: &str = "job/.lock";
const GUARD: LeaseId = LeaseId(99);

fn cluster(id: u128) -> TestStore {
    let mut store = with_node();
    store.state.identity.cluster = id;
    store
}

fn acquire(store: &mut TestStore, key: String, client: u8) -> bool {
    let (key, session) = (key.into(), SessionId(client.into()));
    let command = KvCommand::Acquire { key, value: Bytes::new(), flags: 0, session };
    store.apply(ClusterTime(0), Command::Kv(command)) == Outcome::Kv(true)
}

fn contender_key(client: u8) -> String {
    format!("job/{}", SessionId(client.into()))
}

impl Kind {
    /// Contends as a client of this kind does. Returns whether it has the lock.
    fn try_lock(self, store: &mut TestStore, client: u8) -> bool {
        if self == Kind::GuardedQueue {
            let grant = Command::LeaseGrant { id: GUARD, ttl: Duration::from_secs(60) };
            return Kind::Queue.try_lock(store, client)
                && !matches!(store.apply(ClusterTime(0), grant), Outcome::Refused(_));
        }
        if self == Kind::Queue {
            let id = LeaseId(client.into());
            run(store, Command::LeaseGrant { id, ttl: Duration::from_secs(60) });
            run(store, Command::Put(Put { lease: id, ..put(&format!("job/{client:x}"), "") }));
            return self.holder(store) == Some(client);
        }
        run(store, Command::SessionCreate(session(client.into(), "n1", &[])));
        let Kind::Semaphore(flags) = self else { return acquire(store, KEY.to_owned(), client) };
        assert!(acquire(store, contender_key(client), client));
        let is_free = self.holder(store).is_none();
        if is_free {
            let value = vec![client].into();
            run(store, Command::Kv(KvCommand::Set { key: KEY.into(), value, flags, cas: None }));
        }
        is_free
    }

    fn unlock(self, store: &mut TestStore, client: u8) {
        match self {
            Kind::Queue => run(store, Command::LeaseRevoke(LeaseId(client.into()))),
            Kind::GuardedQueue => {
                run(store, Command::LeaseRevoke(GUARD));
                Kind::Queue.unlock(store, client);
            }
            _ => run(store, Command::SessionDestroy(SessionId(client.into()))),
        }
    }

    fn holder(self, store: &TestStore) -> Option<u8> {
        let state = &store.state;
        match self {
            Kind::Queue | Kind::GuardedQueue => {
                let first = state.keys_with_prefix(b"job/").min_by_key(|(_, row)| row.create);
                first.map(|(_, row)| row.lease.0.try_into().unwrap())
            }
            Kind::Session => state.key(KEY.as_bytes())?.holder().map(|id| id.0.try_into().unwrap()),
            Kind::Semaphore(_) => {
                let listed = state.key(KEY.as_bytes())?.value[0];
                state.key(contender_key(listed).as_bytes())?.holder().map(|_| listed)
            }
        }
    }
}

#[test]
fn a_restore_gives_no_lock_a_second_holder_and_blocks_no_free_one() {
    let kinds = [
        Kind::Queue,
        Kind::GuardedQueue,
        Kind::Session,
        Kind::Semaphore(0),
        Kind::Semaphore(SEMAPHORE_FLAGS),
    ];
    for kind in kinds {
        for meanwhile in [
            Meanwhile::Nothing,
            Meanwhile::AnotherRestore,
            Meanwhile::Reinstalled,
            Meanwhile::Recovered,
        ] {
            for then in [None, Some(1)] {
                for now in [None, Some(1), Some(2)] {
                    check_restore(kind, meanwhile, then, now);
                }
            }
        }
    }
}

fn check_restore(kind: Kind, meanwhile: Meanwhile, then: Option<u8>, now: Option<u8>) {
    let case = format!("{kind:?}, {meanwhile:?}, held by {then:?}, now by {now:?}");
    let mut store = cluster(1);
    let empty = backup(&store.state);
    assert!(then.is_none_or(|client| kind.try_lock(&mut store, client)), "{case}");
    let saved = backup(&store.state);
    if meanwhile == Meanwhile::Reinstalled {
        store = cluster(2);
    } else if meanwhile == Meanwhile::Recovered {
        store = cluster(1);
        replace(&mut store, ReplacementSource::Survivor(NodeId(1)), &[], at(FLOOR));
    } else if let Some(client) = then.filter(|_| then != now) {
        kind.unlock(&mut store, client);
    }
    if let Some(client) = now.filter(|_| kind.holder(&store).is_none()) {
        assert!(kind.try_lock(&mut store, client), "{case}");
    }
    if meanwhile == Meanwhile::AnotherRestore {
        replace(&mut store, BACKUP, &empty, at(FLOOR));
    }
    replace(&mut store, BACKUP, &saved, at(2 * FLOOR));
    // These cannot know whether the holder in the lost cluster has finished.
    let is_unknown = matches!(meanwhile, Meanwhile::Reinstalled | Meanwhile::Recovered);
    let expected = now.or(then.filter(|_| is_unknown));
    assert_eq!(kind.holder(&store), expected, "{case}");
    assert_eq!(kind.try_lock(&mut store, 3), expected.is_none(), "{case}");
}

#[test]
fn an_idle_semaphore_keeps_its_limit_and_a_removed_one_stays_away() {
    for current in [None, Some("limit 3")] {
        let mut store = cluster(1);
        let set = |value: &'static str| {
            let (key, value) = (KEY.into(), value.into());
            Command::Kv(KvCommand::Set { key, value, flags: SEMAPHORE_FLAGS, cas: None })
        };
        run(&mut store, set("limit 2"));
        let saved = backup(&store.state);
        let delete = Command::Kv(KvCommand::DeleteTree { prefix: KEY.into() });
        run(&mut store, current.map_or(delete, set));
        replace(&mut store, BACKUP, &saved, at(FLOOR));
        let value = store.state.key(KEY.as_bytes()).map(|row| row.value.clone());
        assert_eq!(value, current.map(Bytes::from));
    }
}

#[test]
fn a_lock_delay_of_the_backup_returns_only_if_the_cluster_cannot_know_that_it_is_over() {
    for (level, id, is_delayed) in [
        (Feature::RestoreKeepsSemaphores.level(), 1, false),
        (Feature::RestoreKeepsSemaphores.level(), 2, true),
        (Feature::RestoreKeepsSemaphores.level() - 1, 1, true),
    ] {
        let mut saved = cluster(1);
        saved.state.identity.level = level;
        let delaying = SessionDef { lock_delay: 15_000_000_000, ..session(1, "n1", &[]) };
        run(&mut saved, Command::SessionCreate(delaying));
        assert!(acquire(&mut saved, KEY.to_owned(), 1));
        Kind::Session.unlock(&mut saved, 1);
        let mut store = cluster(id);
        store.state.identity.level = level;
        replace(&mut store, BACKUP, &backup(&saved.state), at(FLOOR));
        assert_eq!(
            Kind::Session.try_lock(&mut store, 2),
            !is_delayed,
            "level {level}, cluster {id}"
        );
    }
}
