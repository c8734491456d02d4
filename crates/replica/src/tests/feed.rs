//! Tests of the change feed and the backlog.

use remora_model::{Applied, ClusterTime, Role, TokenId, limits};
use remora_state::{
    CatalogOp, Changes, Command, NodeDef, SnapshotScope, State, TokenDef, TokenPut,
};

use super::{bootstrapped, node, put, run};
use crate::{Backlog, Fetch, Writer};

fn tail(fetch: Fetch) -> Vec<u64> {
    match fetch {
        Fetch::Tail(entries) => entries.iter().map(|e| e.changes.applied.index).collect(),
        Fetch::Snapshot => panic!("the ring has lost what was asked for"),
    }
}

fn at(index: u64) -> Applied {
    Applied { term: 1, index }
}

#[test]
fn a_follower_gets_everything_after_its_position_in_order() {
    let (mut writer, replica) = bootstrapped();
    for n in 0..5 {
        run(&mut writer, put("a", &n.to_string()));
    }
    assert_eq!(tail(replica.feed().after(at(3), 10)), [4, 5, 6]);
    assert_eq!(tail(replica.feed().after(at(3), 2)), [4, 5]);
    assert_eq!(tail(replica.feed().after(at(6), 2)), [0; 0]);
    assert_eq!(tail(replica.feed().after(Applied::default(), 1)), [1]);
    assert_eq!(*replica.feed().subscribe_to_end().borrow(), at(6));
}

#[test]
fn applying_the_feed_reproduces_the_state() {
    let (mut writer, replica) = bootstrapped();
    for n in 0..5 {
        run(&mut writer, put("a", &n.to_string()));
    }
    let (mut follower, edge) = crate::new(SnapshotScope::Shared);
    let Fetch::Tail(entries) = replica.feed().after(Applied::default(), 100) else { panic!() };
    for entry in entries {
        follower.apply_changes(postcard::from_bytes(entry.encoded()).unwrap());
    }
    follower.publish();
    assert_eq!(
        edge.snapshot().checksum(SnapshotScope::Shared),
        replica.snapshot().checksum(SnapshotScope::Shared)
    );
}

#[test]
fn a_position_outside_the_ring_needs_a_snapshot() {
    let (mut writer, replica) = bootstrapped();
    assert!(matches!(replica.feed().after(at(99), 1), Fetch::Snapshot));
    let bytes = writer.state().encode(SnapshotScope::Server);
    let state = State::decode(&bytes, SnapshotScope::Server).unwrap();
    run(&mut writer, put("a", "1"));
    writer.install(state);
    assert!(matches!(replica.feed().after(at(0), 1), Fetch::Snapshot));
    assert_eq!(tail(replica.feed().after(at(1), 1)), [0; 0]);
}

#[test]
fn changes_of_the_catalog_outlast_a_burst_of_keys_within_their_own_bound() {
    let (mut writer, replica) = bootstrapped();
    let register = |number: usize, len: usize| {
        let meta = [("padding".to_owned(), "x".repeat(len))].into_iter().collect();
        let CatalogOp::PutNode(def) = node(&format!("node{number}")) else { unreachable!() };
        Command::Catalog(vec![CatalogOp::PutNode(NodeDef { meta, ..def })])
    };
    let burst = |writer: &mut Writer| {
        for _ in 0..limits::RING_BYTES >> 19 {
            run(writer, put("a", &"x".repeat(1 << 18)));
        }
    };
    run(&mut writer, put("a", "1"));
    run(&mut writer, register(0, 1));
    burst(&mut writer);
    burst(&mut writer);
    assert!(matches!(replica.feed().after(at(1), 1), Fetch::Snapshot));
    assert_eq!(tail(replica.feed().catalog_after(at(1), 1)), [3]);
    assert!(tail(replica.feed().catalog_after(at(3), 1))[0] > 4);

    for number in 1..4000 {
        run(&mut writer, register(number, 500));
    }
    burst(&mut writer);
    assert!(matches!(replica.feed().catalog_after(at(1), 1), Fetch::Snapshot));
}

#[test]
fn the_ring_is_bounded_in_entries() {
    let (mut writer, replica) = bootstrapped();
    for _ in 0..limits::RING_ENTRIES + 10 {
        let next = Applied { term: 1, index: writer.state().applied().index + 1 };
        writer.blank(next);
    }
    writer.publish();
    assert!(matches!(replica.feed().after(at(10), 1), Fetch::Snapshot));
    assert_eq!(tail(replica.feed().after(at(11), 1)), [12]);
}

#[test]
fn the_ring_is_bounded_in_bytes() {
    let (mut writer, replica) = bootstrapped();
    let large = "x".repeat(limits::KV_VALUE);
    let fitting = limits::RING_BYTES / limits::KV_VALUE;
    for _ in 0..fitting {
        run(&mut writer, put("a", &large));
    }
    assert!(matches!(replica.feed().after(at(1), 1), Fetch::Snapshot));
    let end = writer.state().applied();
    assert_eq!(tail(replica.feed().after(at(end.index - 1), 1)), [end.index]);
}

#[tokio::test(start_paused = true)]
async fn a_backlog_keeps_evicted_entries_up_to_its_limit() {
    let (mut writer, replica) = bootstrapped();
    let large = "x".repeat(limits::KV_VALUE);
    let mut backlog = Backlog::after(at(1));
    let mut write = async |times| {
        for _ in 0..times {
            run(&mut writer, put("a", &large));
            tokio::task::yield_now().await;
        }
    };
    // Each entry weighs more than twice the size of its value.
    let fitting = limits::RING_BYTES / limits::KV_VALUE;
    let most = 3 * limits::RING_BYTES;
    backlog.gather_during(replica.feed(), most, write(fitting)).await;
    assert!(matches!(replica.feed().after(at(1), 1), Fetch::Snapshot));
    assert!(backlog.reaches(replica.feed()));
    let first = backlog.clone().take(2);
    assert_eq!(tail(Fetch::Tail(first)), [2, 3]);
    assert_eq!(backlog.clone().take(usize::MAX).len(), fitting);
    backlog.gather_during(replica.feed(), most, write(fitting)).await;
    assert!(!backlog.reaches(replica.feed()));
    assert_eq!(tail(Fetch::Tail(backlog.take(1))), [0; 0]);
}

/// Join tokens never leave servers, but the position advances.
#[test]
fn replicated_changes_contain_no_join_token() {
    let (mut writer, replica) = bootstrapped();
    let def = TokenDef { id: TokenId(5), role: Role::Edge, public: vec![7; 65].into() };
    run(&mut writer, Command::TokenPut(TokenPut { def, ttl: None, uses: None }));
    assert!(replica.snapshot().token(TokenId(5)).is_some());
    let Fetch::Tail(entries) = replica.feed().after(at(1), 10) else { panic!() };
    let sent: Changes = postcard::from_bytes(entries[0].encoded()).unwrap();
    assert_eq!((sent.rows.len(), sent.applied, sent.index), (0, at(2), 2));
}

#[test]
fn an_entry_is_sent_once_every_receiver_has_it() {
    let (_, replica) = bootstrapped();
    let feed = replica.feed();
    assert!(feed.is_sent(9), "there is no receiver");
    let (near, far) = (feed.add_receiver(None, at(9)), feed.add_receiver(None, at(3)));
    assert!(feed.is_sent(3) && !feed.is_sent(9));
    far.set(at(9));
    assert!(feed.is_sent(9) && !feed.is_sent(10));
    near.set(at(10));
    drop(far);
    assert!(feed.is_sent(10), "a receiver that is gone does not count");
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "the feed has a gap")]
fn a_gap_in_the_feed_fails_at_once() {
    let (mut writer, _replica) = bootstrapped();
    let state = writer.state();
    let (stamp, index, revision) = (ClusterTime(3), state.index(), state.revision());
    writer.apply_changes(Changes { applied: at(3), stamp, index, revision, rows: Vec::new() });
    writer.publish();
}
