//! Old versions of the state: an edge asks a server for them, and no task keeps one.

use std::sync::Arc;

use remora_model::KeyRange;
use remora_state::{CommandRejected, EventsQuery, HistoryPage, HistoryQuery};

use super::world::{Agent, World, until};

#[tokio::test(start_paused = true)]
async fn an_edge_behind_a_relay_reads_history_from_a_server() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    for value in ["one", "two", "three"] {
        server.put("k", value).await;
    }
    let [relay, edge] = world.start_chain(&server).await;
    until("it has all of it", || edge.cluster.snapshot().revision() == 4).await;

    let lineage = edge.cluster.snapshot().identity().lineage;
    let range = KeyRange::one("k".into());
    let events = EventsQuery { range: range.clone(), from: 3, past: 4, prev: true, lineage };
    let rows = HistoryQuery::Rows { range, revision: 2, after: None };
    for query in [HistoryQuery::Events(events.clone()), rows] {
        let answer = edge.cluster.read_history(&query).await.unwrap();
        assert_eq!(answer, server.cluster.snapshot().read_history(&query));
        assert!(!matches!(answer, HistoryPage::Refused(_)), "{answer:?}");
    }
    let other = EventsQuery { lineage: lineage + 1, ..events };
    let answer = edge.cluster.read_history(&HistoryQuery::Events(other)).await.unwrap();
    assert!(
        matches!(answer, HistoryPage::Refused(CommandRejected::Compacted { .. })),
        "{answer:?}"
    );
    for agent in [edge, relay, server] {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn no_idle_task_keeps_a_replaced_state_in_memory() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    let at_start = Arc::downgrade(&server.cluster.snapshot());
    server.synced().await;
    let when_synced = Arc::downgrade(&server.cluster.snapshot());
    server.put("k", "v").await;
    until("both are freed", || at_start.strong_count() + when_synced.strong_count() == 0).await;
    server.stop().await;
}
