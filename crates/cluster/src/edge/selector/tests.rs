//! The table of requests and failures: who gets each attempt, and how many there are.

use std::future::{pending, ready};

use tokio::time::sleep;

use remora_model::{NodeId, NodeName};
use remora_state::{Change, Changes, LEVEL, SnapshotScope, State};

use super::*;
use crate::peer::delivery::{Delivery, Repetition};
use crate::replication::messages::SourceStatus;

const RELAY: u16 = 9;

fn addr(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

fn source(port: u16) -> CurrentSource {
    let path = if port == RELAY { vec![NodeId(RELAY.into())] } else { Vec::new() };
    let status = SourceStatus { path, ..SourceStatus::default() };
    let heard = Instant::now();
    CurrentSource {
        addr: addr(port),
        status,
        heard,
        bytes_since_heard: 0,
        lost: false,
        is_replaced: false,
        losses: 0,
    }
}

/// Returns the selector of an agent that may have policies. The servers have the ports 1 to 3.
fn selector(source_port: u16) -> (Selector, watch::Sender<Option<CurrentSource>>) {
    let (mut writer, replica) = remora_replica::new(SnapshotScope::Shared);
    let server = |port: u16| {
        let member = Member {
            id: NodeId(port.into()),
            name: NodeName::new(&format!("s{port}")).unwrap(),
            nonce: port.into(),
            role: Role::Server,
            peer_addr: addr(port),
            client_urls: Box::default(),
            version: Box::default(),
            level: LEVEL,
        };
        Change::Member(member.id, Some(member))
    };
    let blank = writer.state().blank(remora_model::Applied { term: 1, index: 1 });
    writer.apply_changes(Changes { rows: (1..=3).map(server).collect(), ..blank });
    writer.publish();
    let (sender, upstream) = watch::channel(Some(source(source_port)));
    let me = Arc::new(LocalNode::new(NodeId(7), Role::Edge, LEVEL));
    (Selector { server_offset: 0, ..Selector::new(me, replica, upstream) }, sender)
}

#[tokio::test(start_paused = true)]
async fn each_failure_leads_to_the_next_attempt_that_its_request_allows() {
    let not_sent: fn(SocketAddr) -> RequestError = |_| CallError::NotSent(String::new()).into();
    let lost: fn(SocketAddr) -> RequestError = |_| CallError::Lost(String::new()).into();
    let failures = [not_sent, lost, RequestError::Declined, RequestError::Malformed];
    for (source, recipient, expected) in [
        (2, Recipient::Source, [2, 2]),
        (2, Recipient::Confidential, [2, 2]),
        (2, Recipient::Server, [2, 2]),
        (RELAY, Recipient::Source, [RELAY, RELAY]),
        (RELAY, Recipient::Confidential, [1, 2]),
        (RELAY, Recipient::Server, [1, 2]),
    ] {
        for repetition in [Repetition::Safe, Repetition::Costly, Repetition::Unsafe] {
            for (kind, failure) in failures.into_iter().enumerate() {
                let case = format!("{source}, {recipient:?}, {repetition:?}, failure {kind}");
                let (selector, _source) = selector(source);
                let ports = Mutex::new(Vec::new());
                let fail_once = |to: SocketAddr| {
                    let mut ports = ports.lock();
                    ports.push(to.port());
                    ready(if ports.len() == 1 { Err(failure(to)) } else { Ok(()) })
                };
                let result = selector.retry(Delivery(recipient, repetition), fail_once).await;
                let is_repeated = repetition != Repetition::Unsafe || kind == 0;
                assert_eq!(result.is_ok(), is_repeated, "{case}");
                assert_eq!(*ports.lock(), expected[..=usize::from(is_repeated)], "{case}");
                assert_eq!(selector.choose(recipient), Some(addr(expected[1])), "{case}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn retries_end_at_the_deadline_and_a_costly_request_after_three_interruptions() {
    let (selector, _source) = selector(1);
    let start = Instant::now();
    let declined = |to| ready(Err::<(), _>(RequestError::Declined(to)));
    selector.retry(Delivery::FROM_SERVER, declined).await.unwrap_err();
    assert_eq!(start.elapsed().as_secs(), limits::LEADER_TIMEOUT.as_secs());

    let start = Instant::now();
    let interrupted = |_| async {
        sleep(Duration::from_secs(100)).await;
        Err::<(), _>(CallError::Lost(String::new()).into())
    };
    selector.retry(Delivery::EXPORT, interrupted).await.unwrap_err();
    assert_eq!(start.elapsed().as_secs() / 100, 3);
}

#[tokio::test(start_paused = true)]
async fn an_attempt_is_abandoned_only_if_that_costs_nothing_or_its_source_is_lost() {
    for (repetition, is_lost, expected) in [
        (Repetition::Safe, false, true),
        (Repetition::Safe, true, true),
        (Repetition::Costly, false, false),
        (Repetition::Costly, true, false),
        (Repetition::Unsafe, false, false),
        (Repetition::Unsafe, true, true),
    ] {
        let (selector, sender) = selector(1);
        let switch = |_| {
            sender.send_replace(Some(CurrentSource { losses: is_lost.into(), ..source(2) }));
            pending::<Result<(), RequestError>>()
        };
        let attempt = selector.attempt(Delivery(Recipient::Source, repetition), switch);
        let ended = tokio::time::timeout(Duration::from_secs(60), attempt).await;
        let is_abandoned = matches!(ended, Ok(Err(RequestError::Call(CallError::Lost(_)))));
        assert_eq!(is_abandoned, expected, "{repetition:?}, lost: {is_lost}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_source_counts_as_unreachable_from_the_first_failed_connection_to_the_next_response() {
    let (selector, _source) = selector(1);
    for (error, expected) in [
        (Some(CallError::Lost(String::new()).into()), 0),
        (Some(CallError::NotSent(String::new()).into()), 1),
        (Some(CallError::Lost(String::new()).into()), 2),
        (Some(CallError::NotSent(String::new()).into()), 3),
        (Some(RequestError::Declined(addr(1))), 0),
        (Some(CallError::NotSent(String::new()).into()), 1),
        (None, 0),
    ] {
        let send = |_| async move {
            sleep(Duration::from_secs(1)).await;
            error.map_or(Ok(()), Err)
        };
        let _ = selector.attempt(Delivery::FROM_SERVER, send).await;
        selector.confirm_suspicion();
        assert_eq!(selector.unreachable_for(addr(1)).as_secs(), expected);
        assert_eq!(selector.unreachable_for(addr(2)), Duration::ZERO);
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_without_a_connection_has_the_relay_probed_but_proves_nothing_against_it() {
    let (selector, _source) = selector(RELAY);
    let not_sent = |_| ready(Err::<(), _>(CallError::NotSent(String::new()).into()));
    selector.attempt(Delivery::FROM_SERVER, not_sent).await.unwrap_err();
    sleep(Duration::from_secs(9)).await;
    assert_eq!(selector.suspicion.borrow().map(|it| it.source), Some(addr(RELAY)));
    assert_eq!(selector.unreachable_for(addr(RELAY)), Duration::ZERO);
}

#[tokio::test]
async fn without_a_source_a_contact_gets_heartbeats_only_from_an_agent_that_has_synced() {
    let synced = crate::Cluster::solo(NodeName::new("n1").unwrap()).snapshot();
    for (state, expected) in [(State::default(), None), (State::clone(&synced), Some(addr(2)))] {
        let (mut writer, replica) = remora_replica::new(SnapshotScope::Shared);
        writer.install(state);
        let me = Arc::new(LocalNode::new(NodeId(7), Role::Edge, LEVEL));
        let selector = Selector::new(me, replica, watch::channel(None).1);
        selector.record_contact(Contact { addr: addr(2), is_relay: false });
        assert_eq!(selector.choose(Recipient::Contact), expected);
        assert_eq!(selector.choose(Recipient::ServerOrContact), Some(addr(2)));
        assert_eq!(selector.choose(Recipient::Source), None);
    }
}
