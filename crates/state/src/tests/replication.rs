//! Applying replicated changes from any snapshot gives the same state as applying the commands.

use proptest::prelude::*;

use remora_model::{Applied, ClusterTime, Folded, KeyRange, Revision, limits};

use super::commands::{NODES, SERVICES};
use super::logs::{Log, log};
use super::{TestStore, put};
use crate::{
    Command, DeleteRange, EventsQuery, HistoryEvent, HistoryPage, HistoryQuery, Key, Proposal,
    RangeError, RangeQuery, SnapshotScope as Scope, State,
};

/// Returns the rows, indexes and derived tables of a state as text, by running the queries that use
/// the derived tables.
pub fn dump(state: &State) -> String {
    let mut lines = vec![format!("{:?}", state.services())];
    for service in SERVICES {
        lines.extend(state.instances(service).map(|view| format!("{view:?}")));
    }
    for node in NODES.map(Folded::new) {
        lines.push(format!("{:?}", state.checks_of(&node, "")));
    }
    lines.extend(state.agent_health().map(|presence| format!("{presence:?}")));
    let leases = state.leases().map(|lease| (lease.id, state.lease_keys(lease.id)));
    lines.extend(leases.map(|(id, keys)| format!("{id:?} {:?}", keys.collect::<Vec<_>>())));
    lines.push(format!("{:?}", state.deletions));
    lines.join("\n")
}

/// Returns a query for all events since a revision, with previous rows.
fn events_from(state: &State, from: Revision) -> EventsQuery {
    let lineage = state.identity().lineage;
    EventsQuery { range: KeyRange::prefix(&Key::new()), from, past: 1 << 40, prev: true, lineage }
}

#[test]
fn the_creation_of_a_key_has_no_previous_row_even_after_a_deletion_in_its_transaction() {
    let mut store = TestStore::founded();
    store.apply(ClusterTime(1), Command::Put(put("z", "old")));
    let mut edge = State::decode(&store.state.encode(Scope::Server), Scope::Shared).unwrap();
    // As in etcd, only a range without an end may overlap a put.
    let range = KeyRange { key: "z".into(), end: Key::from_static(b"\0") };
    let delete = crate::TxnOp::Delete(DeleteRange { range, prev_kv: false });
    let success = vec![delete, crate::TxnOp::Put(put("z", "new"))];
    let txn = crate::Txn { compare: Vec::new(), success, failure: Vec::new() };
    store.apply(ClusterTime(1), Command::EtcdTxn(txn));
    edge.apply_changes(store.entries.last().unwrap());
    for state in [&store.state, &edge] {
        let events = state.events(&events_from(state, state.revision())).unwrap().events;
        let rows: Vec<_> =
            events.iter().map(|it| (it.event.row.is_some(), it.prev.is_some())).collect();
        assert_eq!(rows, [(false, true), (true, false)]);
    }
}

/// An agent without a history answers queries for recent revisions itself, and must ask a server
/// for older ones.
#[test]
fn an_edge_answers_recent_revisions_and_forwards_older_ones() {
    let mut store = TestStore::founded();
    let mut edge = State::decode(&store.state.encode(Scope::Server), Scope::Shared).unwrap();
    let first = edge.revision() + 1;
    let last = first + limits::RECENT_REVISIONS as Revision;
    for n in first..=last {
        store.apply(ClusterTime(1), Command::Put(put(&format!("k{}", n % 7), &format!("v{n}"))));
        edge.apply_changes(store.entries.last().unwrap());
    }
    assert_eq!(edge.events(&events_from(&edge, first)), Err(RangeError::NoHistory));
    for from in [first + 1, last - 3, last, last + 1] {
        let query = events_from(&edge, from);
        let known = edge.events(&query).unwrap();
        let asked = store.state.read_history(&HistoryQuery::Events(query.clone()));
        // A server's page ends after a limited number of revisions.
        let HistoryPage::Events(mut page) = asked else { panic!("{asked:?}") };
        while page.next <= page.current {
            let next = EventsQuery { from: page.next, ..query.clone() };
            let more = store.state.events(&next).unwrap();
            page.events.extend(more.events);
            page.next = more.next;
        }
        assert_eq!(known, page, "from {from}");
        let again = |past: &HistoryEvent| past.prev.is_some() == (past.revision >= first + 7);
        assert!(known.events.iter().all(again));
    }
    let big = "x".repeat(limits::RECENT_BYTES);
    store.apply(ClusterTime(1), Command::Put(put("big", &big)));
    edge.apply_changes(store.entries.last().unwrap());
    assert_eq!(edge.events(&events_from(&edge, last + 1)), Err(RangeError::NoHistory));
    assert_eq!(edge.events(&events_from(&edge, last + 2)).unwrap().events, []);

    store.apply(ClusterTime(2), Command::Put(put("k1", "after")));
    edge.apply_changes(store.entries.last().unwrap());
    store.apply(ClusterTime(2), Command::Compact(last + 2));
    edge.apply_changes(store.entries.last().unwrap());
    let gone = RangeError::Compacted { asked: last + 1, compacted: last + 2 };
    assert_eq!(edge.events(&events_from(&edge, last + 1)), Err(gone));
    let known = edge.events(&events_from(&edge, last + 2)).unwrap();
    assert_eq!(Ok(&known), store.state.events(&events_from(&edge, last + 2)).as_ref());
    assert_eq!(known.events.first().unwrap().prev, None, "that is compacted away");
}

/// The rows of a past revision come in pages, and equal the result of a server's range query.
#[test]
fn a_past_range_is_read_in_pages() {
    let mut store = TestStore::founded();
    let value = "x".repeat(300 * 1024);
    for n in 0..9 {
        store.apply(ClusterTime(1), Command::Put(put(&format!("k{n}"), &value)));
    }
    let revision = store.state.revision();
    store.apply(ClusterTime(1), Command::Put(put("k3", "later")));
    let range = KeyRange { key: "k1".into(), end: "k8".into() };
    let (mut rows, mut after, mut pages) = (Vec::new(), None, 0);
    loop {
        let query = HistoryQuery::Rows { range: range.clone(), revision, after };
        let HistoryPage::Rows(page, more) = store.state.read_history(&query) else {
            panic!("no rows")
        };
        after = page.last().map(|(key, _)| key.clone());
        rows.extend(page);
        pages += 1;
        if !more {
            break;
        }
    }
    assert!(pages > 1);
    let query = RangeQuery { revision, ..RangeQuery::new(range) };
    assert_eq!(store.state.range(&query), Ok(query.select(rows.into_iter())));
}

/// Each response about a large revision fits into a frame, and together they contain all of its
/// events.
#[test]
fn a_large_revision_is_sent_in_parts_that_fit_a_frame() {
    let mut store = TestStore::founded();
    let value = "x".repeat(1024 * 1024);
    for n in 0..=limits::PEER_FRAME / value.len() {
        store.apply(ClusterTime(1), Command::Put(put(&format!("app/{n}"), &value)));
    }
    store.apply(ClusterTime(1), Command::Put(put("app/small", "")));
    let from = store.state.revision();
    let delete = DeleteRange { range: KeyRange::prefix(&"app/".into()), prev_kv: false };
    store.apply(ClusterTime(1), Command::DeleteRange(delete));
    store.apply(ClusterTime(1), Command::Put(put("app/after", "")));

    let whole = events_from(&store.state, from);
    let (mut query, mut events, mut parts) = (HistoryQuery::Events(whole.clone()), Vec::new(), 0);
    loop {
        let answer = store.state.read_history(&query);
        assert!(postcard::to_vec(&answer).unwrap().len() < limits::PEER_FRAME);
        let (page, is_part) = match answer {
            HistoryPage::Events(page) => (page, false),
            HistoryPage::Part(page) => (page, true),
            other => panic!("{other:?}"),
        };
        events.extend(page.events);
        if page.next > page.current {
            break;
        }
        let events_on = EventsQuery { from: page.next, ..whole.clone() };
        let known = events.iter().filter(|past| past.revision == page.next).count();
        parts += usize::from(is_part);
        query = match is_part {
            true => HistoryQuery::Rest { events: events_on, told: known },
            false => HistoryQuery::Events(events_on),
        };
    }
    assert!(parts > 1, "{parts}");
    let mut expected = Vec::new();
    for from in from..=store.state.revision() {
        let query = EventsQuery { past: from, ..events_from(&store.state, from) };
        let page = store.state.events(&query).unwrap();
        expected.extend(page.events.into_iter().filter(|past| past.revision == from));
    }
    assert!(events == expected, "{} events of {}", events.len(), expected.len());
}

proptest! {
    #[test]
    fn replicas_converge_from_any_snapshot(log in log(), cut in any::<prop::sample::Index>()) {
        let Log { level, commands } = log;
        let mut store = TestStore::founded_at(level);
        let cut = cut.index(commands.len() + 1);
        let mut server = None;
        for (n, (stamp, command)) in commands.iter().cloned().enumerate() {
            if n == cut {
                server = Some(store.state.encode(Scope::Server));
            }
            store.apply(stamp, command);
        }
        let bytes = server.unwrap_or_else(|| store.state.encode(Scope::Server));

        let mut edge = State::decode(&bytes, Scope::Shared).unwrap();
        prop_assert!(edge.history().is_none());
        let since = edge.revision();
        for entry in store.entries.iter().skip(cut + 1) {
            // Encode and decode the changes, as when they are replicated.
            let bytes = postcard::to_vec(&*entry.shared()).unwrap();
            edge.apply_changes(&postcard::from_bytes(&bytes).unwrap());
        }
        prop_assert_eq!(edge.checksum(Scope::Shared), store.state.checksum(Scope::Shared));
        prop_assert_eq!(dump(&edge), dump(&store.state));
        prop_assert_eq!(edge.encode(Scope::Server), store.state.encode(Scope::Shared));
        for from in 1..=edge.revision() + 1 {
            let query = events_from(&edge, from);
            match edge.events(&query) {
                Err(RangeError::NoHistory) => prop_assert!(from <= since, "it has seen {}", from),
                known => prop_assert_eq!(known, store.state.events(&query), "from {}", from),
            }
        }

        let mut server = State::decode(&bytes, Scope::Server).unwrap();
        for (stamp, command) in commands.into_iter().skip(cut) {
            let at = Applied { term: 1, index: server.applied().index + 1 };
            let (_, changes) = server.apply(at, &Proposal { stamp, command });
            server.apply_changes(&changes);
        }
        prop_assert_eq!(&server.history, &store.state.history);
        prop_assert_eq!(dump(&server), dump(&store.state));
        prop_assert_eq!(server.encode(Scope::Server), store.state.encode(Scope::Server));
    }

    #[test]
    fn a_cloned_state_never_changes(log in log()) {
        let mut store = TestStore::founded_at(log.level);
        let mut taken = Vec::new();
        for (stamp, command) in log.commands {
            taken.push((store.state.clone(), store.state.encode(Scope::Server)));
            store.apply(stamp, command);
        }
        for (root, bytes) in taken {
            prop_assert_eq!(root.encode(Scope::Server), bytes);
        }
    }
}
