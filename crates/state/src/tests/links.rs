//! Linked catalogs: kept apart from the local one, and unreadable while incomplete or expired.

use std::sync::Arc;
use std::time::Duration;

use remora_model::{Applied, ClusterTime, Folded, ServiceDef, Source};

use super::TestStore;
use crate::{
    CatalogOp, Command, CommandRejected, Freshness, LinkRow, LinkUpdate, NoPath, NodeDef, NotHeld,
    Outcome, Proposal, QueryTarget, SnapshotScope, State, Topic,
};

const MAX_STALE: Duration = Duration::from_secs(60);

pub fn link_row() -> LinkRow {
    let freshness = Freshness::Current;
    LinkRow { position: 0, services: None, max_stale: MAX_STALE, freshness, error: None }
}

pub fn update_link(ops: Vec<CatalogOp>, row: Option<LinkRow>) -> Command {
    Command::Link(Box::new(LinkUpdate { name: "dc2".into(), term: 1, ops, row: row.map(Arc::new) }))
}

pub fn web_at(address: &str) -> Vec<CatalogOp> {
    let node = NodeDef {
        name: "a".into(),
        agent: None,
        uuid: Box::default(),
        address: address.into(),
        tagged_addresses: Default::default(),
        meta: Default::default(),
        presence_ttl: Duration::ZERO,
    };
    let def = ServiceDef::new("web", "web");
    let instance = CatalogOp::PutInstance { node: Folded::new("a"), def, source: Source::Catalog };
    vec![CatalogOp::PutNode(node), instance]
}

fn addresses(state: &State) -> Vec<&str> {
    state.instances("web").map(|view| &**view.address()).collect()
}

#[test]
fn remote_rows_neither_displace_local_ones_nor_wake_their_readers() {
    let mut store = TestStore::founded();
    store.apply(ClusterTime(0), Command::Catalog(web_at("local")));
    let (_, changes) =
        store.decide(ClusterTime(0), update_link(web_at("remote"), Some(link_row())));
    let topics = store.state.apply_changes(&changes);
    let web = Topic::Service(Folded::new("web"));
    assert!(!topics.contains(&web));
    assert!(web.in_datacenter(Some("dc2")).iter().all(|topic| topics.contains(topic)));

    let bytes = store.state.encode(SnapshotScope::Server);
    let loaded = State::decode(&bytes, SnapshotScope::Server).unwrap();
    assert_eq!(loaded.encode(SnapshotScope::Server), bytes);
    assert_eq!(addresses(&loaded), ["local"]);
    assert_eq!(addresses(&loaded.in_datacenter("dc2").unwrap()), ["remote"]);

    store.apply(ClusterTime(0), Command::Catalog(vec![CatalogOp::RemoveNode(Folded::new("a"))]));
    assert_eq!(addresses(&store.state.in_datacenter("dc2").unwrap()), ["remote"]);
}

#[test]
fn an_error_never_looks_like_no_instances() {
    let name = || "dc2".to_owned();
    let with = |freshness| Some(LinkRow { freshness, ..link_row() });
    let mut store = TestStore::founded();
    for (row, expected) in [
        (with(Freshness::Connecting), Err(NoPath::Connecting(name()))),
        (with(Freshness::Current), Ok(1)),
        (with(Freshness::Stale(MAX_STALE / 2)), Ok(1)),
        (with(Freshness::Stale(MAX_STALE)), Err(NoPath::Expired(name()))),
        (None, Err(NoPath::Unknown(name()))),
    ] {
        store.apply(ClusterTime(0), update_link(web_at("remote"), row));
        assert_eq!(store.state.in_datacenter("dc2").map(|it| addresses(&it).len()), expected);
    }
    let services = Some(Arc::new([Folded::new("web")].into()));
    store.apply(ClusterTime(0), update_link(Vec::new(), Some(LinkRow { services, ..link_row() })));
    let remote = store.state.in_datacenter("dc2").unwrap();
    assert_eq!(remote.require_service("WEB"), Ok(()));
    assert_eq!(remote.require_service("db"), Err(NotHeld::NotLinked("db".to_owned())));
}

#[test]
fn the_update_of_a_former_leader_is_refused() {
    let command = update_link(web_at("old"), Some(link_row()));
    let proposal = Proposal { stamp: ClusterTime(0), command };
    let (outcome, _) = TestStore::founded().state.apply(Applied { term: 2, index: 2 }, &proposal);
    assert_eq!(outcome, Outcome::Refused(CommandRejected::StaleTerm));
}

#[test]
fn a_query_uses_a_stale_datacenter_only_as_the_last_resort() {
    let (current, stale) = (Freshness::Current, Freshness::Stale(MAX_STALE / 2));
    let target = QueryTarget { service: "web".into(), nearest: 2, ..QueryTarget::default() };
    let mut store = TestStore::founded();
    for (links, expected) in [
        ([current, current], Ok("a")),
        ([stale, current], Ok("b")),
        ([stale, stale], Ok("a")),
        ([Freshness::Connecting, stale], Ok("b")),
        ([Freshness::Connecting; 2], Err(())),
    ] {
        for ((position, name), freshness) in (0..).zip(["a", "b"]).zip(links) {
            let row = Some(Arc::new(LinkRow { position, freshness, ..link_row() }));
            let update = LinkUpdate { name: name.into(), term: 1, ops: web_at(name), row };
            store.apply(ClusterTime(0), Command::Link(Box::new(update)));
        }
        let failover = store.state.fail_over(&target, |state| !addresses(state).is_empty());
        assert_eq!(failover.error.is_some(), expected.is_err());
        assert_eq!(failover.last.map(|(name, _)| &**name).ok_or(()), expected);
    }
}

#[test]
fn a_query_fails_over_to_the_nearest_and_then_to_its_known_datacenters() {
    let mut store = TestStore::founded();
    for (position, name) in (0..).zip(["c", "a", "b"]) {
        let row = Some(Arc::new(LinkRow { position, ..link_row() }));
        let update = LinkUpdate { name: name.into(), term: 1, ops: Vec::new(), row };
        store.apply(ClusterTime(0), Command::Link(Box::new(update)));
    }
    let datacenters = Some(["unknown", "b", "c"].map(str::to_owned).into());
    let target = QueryTarget { nearest: 1, datacenters, ..QueryTarget::default() };
    let order: Vec<&str> =
        store.state.failover_order(&target).into_iter().map(|it| &**it).collect();
    assert_eq!(order, ["c", "b"]);
}
