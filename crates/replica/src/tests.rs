//! Tests of the replica: readers, watchers and followers.

mod feed;
mod topics;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use bytes::Bytes;

use remora_model::{Applied, ClusterTime, Folded, LeaseId, NodeName, Role, ServiceDef, Source};
use remora_state::{
    Admission, CatalogOp, ClusterBootstrap, Command, NodeDef, Outcome, Proposal, Put, Settings,
    SnapshotScope,
};

use super::{Replica, Writer};

pub(super) fn bootstrapped() -> (Writer, Replica) {
    let (mut writer, replica) = super::new(SnapshotScope::Server);
    let founder = Admission {
        name: NodeName::new("n1").unwrap(),
        nonce: 1,
        role: Role::Server,
        peer_addr: ([127, 0, 0, 1], 8300).into(),
        client_urls: Vec::new(),
        version: "1".to_owned(),
        level: remora_state::LEVEL,
        token: None,
    };
    let settings = Settings::default();
    take(
        &mut writer,
        Command::Bootstrap(ClusterBootstrap {
            cluster: 1,
            lineage: 1,
            settings,
            founder,
            trust: Default::default(),
            acl: None,
        }),
    );
    writer.publish();
    (writer, replica)
}

/// Applies a command without publishing it.
pub(super) fn take(writer: &mut Writer, command: Command) -> Outcome {
    let at = Applied { term: 1, index: writer.state().applied().index + 1 };
    writer.apply(at, &Proposal { stamp: ClusterTime(at.index), command })
}

pub(super) fn run(writer: &mut Writer, command: Command) {
    let outcome = take(writer, command);
    assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    writer.publish();
}

pub(super) fn put(key: &str, value: &str) -> Command {
    Command::Put(Put {
        key: Bytes::from(key.to_owned()),
        value: Bytes::from(value.to_owned()),
        lease: LeaseId::NONE,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}

pub(super) fn node(name: &str) -> CatalogOp {
    CatalogOp::PutNode(NodeDef {
        name: name.into(),
        agent: None,
        uuid: Box::default(),
        address: "10.0.0.1".into(),
        tagged_addresses: Default::default(),
        meta: Default::default(),
        presence_ttl: std::time::Duration::from_secs(10),
    })
}

pub(super) fn instance(node: &str, id: &str, service: &str, port: i32) -> CatalogOp {
    let mut def = ServiceDef::new(id, service);
    def.port = port;
    CatalogOp::PutInstance { node: Folded::new(node), def, source: Source::Api }
}

/// Asserts that `wait` is pending, and that `change` wakes its task and completes it.
pub(super) fn assert_wakes(wait: impl Future<Output = ()>, change: impl FnOnce()) {
    struct WakeFlag(AtomicBool);

    impl Wake for WakeFlag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    let flag = Arc::new(WakeFlag(AtomicBool::new(false)));
    let waker = Waker::from(flag.clone());
    let mut context = Context::from_waker(&waker);
    let mut wait = pin!(wait);
    assert!(wait.as_mut().poll(&mut context).is_pending(), "it ends before the change");
    change();
    assert!(flag.0.load(Ordering::Relaxed), "the task is not woken");
    assert!(wait.as_mut().poll(&mut context).is_ready(), "it does not end after the change");
}

#[test]
fn readers_see_nothing_before_publish_and_all_after() {
    let (mut writer, replica) = bootstrapped();
    let before = replica.snapshot();
    take(&mut writer, put("a", "1"));
    take(&mut writer, put("b", "2"));
    assert_eq!(replica.snapshot().revision(), before.revision());
    assert_eq!(*replica.applied().borrow(), before.applied());
    writer.publish();
    let after = replica.snapshot();
    assert!(after.key(b"a").is_some() && after.key(b"b").is_some());
    assert!(before.key(b"a").is_none(), "a root that was taken never changes");
    assert_eq!(*replica.applied().borrow(), after.applied());
}

#[test]
fn a_blank_entry_wakes_waiters_for_its_index() {
    let (mut writer, replica) = bootstrapped();
    let next = Applied { term: 2, index: writer.state().applied().index + 1 };
    assert_wakes(replica.wait_for(next.index), || {
        writer.blank(next);
        writer.publish();
    });
    assert_eq!(replica.snapshot().applied(), next);
}

#[test]
fn lookups_keep_the_last_catalog_during_the_first_catch_up() {
    let (mut source, _) = bootstrapped();
    let snapshot = source.state().clone();
    take(&mut source, Command::Catalog(Vec::new()));
    for last in [None, Some(source.state().clone())] {
        let (mut writer, replica) = super::new(SnapshotScope::Shared);
        let before = last.as_ref().map_or(0, |state| state.index());
        last.into_iter().for_each(|it| replica.keep_last_catalog(it, std::time::Duration::ZERO));
        replica.begin_catch_up();
        writer.install(snapshot.clone());
        assert_eq!(replica.lookup_snapshot().index(), before);
        replica.end_catch_up();
        assert_eq!(replica.lookup_snapshot().index(), snapshot.index());
        assert_eq!(replica.last_catalog_age(), None);
    }
}
