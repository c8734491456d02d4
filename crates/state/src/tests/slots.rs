//! An agent queues for reloads without a right to keys, and gains no such right by it.

use std::time::Duration;

use remora_model::{ClusterTime, LeaseId, NodeId, NodeName, Role, TokenId};

use super::replacement::run;
use super::{TestStore, founder, put};
use crate::{Admission, Command, CommandRejected, Outcome, Put, SlotCommand};

const SERVER: NodeId = NodeId(1);
const EDGE: NodeId = NodeId(2);

fn with_edge() -> TestStore {
    let mut store = TestStore::founded();
    let name = NodeName::new("e1").unwrap();
    let edge = Admission { name, nonce: 2, role: Role::Edge, token: Some(TokenId(2)), ..founder() };
    run(&mut store, Command::AddMember(edge));
    store
}

fn enter(store: &mut TestStore, agent: NodeId, lock: &str, lease: i64) -> Outcome {
    let command = SlotCommand::Enter { lock: lock.into(), lease: LeaseId(lease) };
    store.apply(ClusterTime(0), Command::Slot(agent, command))
}

fn leave(store: &mut TestStore, agent: NodeId, lease: i64) -> Outcome {
    store.apply(ClusterTime(0), Command::Slot(agent, SlotCommand::Leave(LeaseId(lease))))
}

#[test]
fn an_agent_ends_its_own_place_and_no_other_lease() {
    let mut store = with_edge();
    assert_eq!(enter(&mut store, SERVER, "remora/reload/a", 1), Outcome::Done);
    for id in [LeaseId(2), LeaseId(3)] {
        run(&mut store, Command::LeaseGrant { id, ttl: Duration::from_secs(60) });
    }
    run(&mut store, Command::Put(Put { lease: LeaseId(3), ..put("job/3", "e1") }));
    for lease in 1..=3 {
        assert_ne!(leave(&mut store, EDGE, lease), Outcome::Done);
        assert_ne!(enter(&mut store, EDGE, "remora/reload/a", lease), Outcome::Done);
    }
    assert_eq!((store.state.leases().count(), store.state.key_count()), (3, 2));
    assert_eq!(leave(&mut store, SERVER, 1), Outcome::Done);
    assert!(store.state.key(b"remora/reload/a/1").is_none());
}

#[test]
fn only_members_queue_and_only_for_reloads() {
    let mut store = with_edge();
    for (agent, lock) in [(EDGE, "job"), (EDGE, "remora/reload"), (NodeId(3), "remora/reload/a")] {
        assert_ne!(enter(&mut store, agent, lock, 1), Outcome::Done, "{lock}");
    }
    assert_eq!((store.state.leases().count(), store.state.key_count()), (0, 0));
}

#[test]
fn an_agent_that_has_used_up_its_places_limits_no_other() {
    let mut store = with_edge();
    let refusal = (1..10_000)
        .map(|lease| (lease, enter(&mut store, EDGE, "remora/reload/a", lease)))
        .find(|(_, outcome)| *outcome != Outcome::Done);
    let (lease, outcome) = refusal.unwrap();
    assert_eq!(outcome, Outcome::Refused(CommandRejected::TooManySlots));
    assert!(lease > 100, "{lease}");
    assert_eq!(enter(&mut store, SERVER, "remora/reload/a", lease), Outcome::Done);
}
