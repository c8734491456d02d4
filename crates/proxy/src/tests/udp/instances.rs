//! Instances that fail, recover or leave.

use super::*;

/// Returns a proxy whose instance `one` is ejected because `port` is closed, and its instance
/// `two`.
async fn with_ejected(config: UpstreamConfig, port: &Port) -> (Harness, Peer) {
    let instance = port.open();
    let harness = start_with(config, port.addr()).await;
    let client = Peer::new();
    client.reach(&harness, &instance).await;
    let other = Peer::new();
    add(&harness, "two", other.addr()).await;
    drop(instance);
    client.send(b"lost", harness.addr);
    wait_for_state(&harness, "one", Some("ejected")).await;
    (harness, other)
}

/// Sends from new clients until one is the trial of the instance. Returns that client, and the
/// address of its session.
async fn trial(harness: &Harness, instance: &Peer) -> (Peer, SocketAddr) {
    let mut clients = Vec::new();
    let (payload, session) = soon(async {
        loop {
            let client = Peer::new();
            client.send(&clients.len().to_be_bytes(), harness.addr);
            clients.push(client);
            if let Ok(received) = timeout(Duration::from_millis(100), instance.receive()).await {
                return received;
            }
        }
    })
    .await;
    (clients.swap_remove(usize::from_be_bytes(payload.try_into().unwrap())), session)
}

#[tokio::test]
async fn an_ejected_instance_is_readmitted_when_it_replies() {
    let port = Port::new();
    let mut config = config();
    config.timeouts.connect = 10 * DEADLINE;
    let (harness, _other) = with_ejected(config, &port).await;
    let instance = port.open();
    let (client, session) = trial(&harness, &instance).await;
    assert_eq!(state(&harness, "one").as_deref(), Some("ejected"));
    instance.send(b"!", session);
    client.expect(b"!").await;
    assert_eq!(state(&harness, "one").as_deref(), Some("ok"));
}

#[tokio::test]
async fn an_instance_that_never_replies_is_readmitted_after_a_trial_without_error() {
    let port = Port::new();
    let mut config = config();
    config.timeouts.connect = Duration::from_millis(50);
    let (harness, _other) = with_ejected(config, &port).await;
    let instance = port.open();
    trial(&harness, &instance).await;
    wait_for_state(&harness, "one", Some("ok")).await;
}

#[tokio::test]
async fn the_silence_of_an_earlier_session_does_not_readmit() {
    let port = Port::new();
    let instance = port.open();
    let mut config = config();
    config.timeouts.connect = 10 * DEADLINE;
    let harness = start_with(config, port.addr()).await;
    let silent = Peer::new();
    let active = Peer::new();
    silent.reach(&harness, &instance).await;
    active.reach(&harness, &instance).await;
    let other = Peer::new();
    add(&harness, "two", other.addr()).await;
    drop(instance);
    active.send(b"lost", harness.addr);
    wait_for_state(&harness, "one", Some("ejected")).await;
    tokio::time::pause();
    tokio::time::advance(11 * DEADLINE).await;
    tokio::time::resume();
    active.reach(&harness, &other).await;
    assert_eq!(state(&harness, "one").as_deref(), Some("ejected"));
}

#[tokio::test]
async fn a_stopping_agent_still_forwards_a_reply() {
    let (client, instance) = (Peer::new(), Peer::new());
    let harness = start_with(config(), instance.addr()).await;
    let session = client.reach(&harness, &instance).await;
    harness.context.shutdown.begin();
    // The listener sees the shutdown before the reply exists.
    skip(Duration::ZERO).await;
    instance.send(b"pong", session);
    client.expect(b"pong").await;
}

#[tokio::test]
async fn the_rest_of_a_burst_goes_on_after_a_closed_port() {
    let port = Port::new();
    let instance = port.open();
    let harness = start_with(config(), port.addr()).await;
    let client = Peer::new();
    client.reach(&harness, &instance).await;
    let other = Peer::new();
    add(&harness, "two", other.addr()).await;
    drop(instance);
    for number in 0..100 {
        client.send(&[number], harness.addr);
    }
    // A busy kernel may deliver the ICMP error after further datagrams have been sent.
    let first = other.receive().await.0[0];
    for number in first + 1..100 {
        other.expect(&[number]).await;
    }
    wait_for_metric(&harness, DROPPED, "unreachable", first.into()).await;
    assert_eq!(harness.metric(ERRORS, "api"), 1.0);
    wait_for_metric(&harness, ACTIVE, "api", 1).await;
}

#[tokio::test]
async fn a_client_keeps_its_session_while_the_only_instance_restarts() {
    let port = Port::new();
    let instance = port.open();
    let harness = start_with(config(), port.addr()).await;
    let client = Peer::new();
    let session = client.reach(&harness, &instance).await;
    drop(instance);
    for _ in 0..20 {
        client.send(b"lost", harness.addr);
    }
    wait_for_metric(&harness, DROPPED, "unreachable", 20).await;
    assert_eq!(client.reach(&harness, &port.open()).await, session);
}

#[tokio::test]
async fn an_instance_is_found_at_the_second_address_of_its_host() {
    let (port, instance) = loop {
        let port = Port::new();
        let addr = SocketAddr::new("::1".parse().unwrap(), port.addr().port());
        if let Ok(instance) = Peer::bind(addr, false) {
            break (port, instance);
        }
    };
    let harness = Harness::of(config()).await;
    harness.register("one", "localhost", port.addr().port(), 1).await;
    wait_for_state(&harness, "one", Some("ok")).await;
    let client = Peer::new();
    client.send(b"lost", harness.addr);
    wait_for_metric(&harness, DROPPED, "unreachable", 1).await;
    client.reach(&harness, &instance).await;
    Peer::new().reach(&harness, &instance).await;
}

#[tokio::test]
async fn a_client_moves_on_and_still_gets_the_replies_of_its_former_instance() {
    for is_deregistered in [false, true] {
        let old = Peer::new();
        let new = Peer::new();
        let harness = start_with(config(), old.addr()).await;
        let client = Peer::new();
        let old_session = client.reach(&harness, &old).await;
        add(&harness, "two", new.addr()).await;
        if is_deregistered {
            harness.remove("one").await;
        } else {
            harness.report("one", Health::Critical).await;
        }
        wait_for_state(&harness, "one", None).await;
        let new_session = client.reach(&harness, &new).await;
        old.send(b"late", old_session);
        client.expect(b"late").await;
        new.send(b"new", new_session);
        client.expect(b"new").await;
    }
}

#[tokio::test]
async fn a_client_stays_with_a_critical_instance_until_there_is_another() {
    let instance = Peer::new();
    let mut config = config();
    config.timeouts.drain = Duration::ZERO;
    let harness = start_with(config, instance.addr()).await;
    let client = Peer::new();
    let session = client.reach(&harness, &instance).await;
    harness.report("one", Health::Critical).await;
    wait_for_state(&harness, "one", None).await;
    let newcomer = Peer::new();
    newcomer.send(b"lost", harness.addr);
    wait_for_metric(&harness, DROPPED, "no_instance", 1).await;
    assert_eq!(client.reach(&harness, &instance).await, session);
    let other = Peer::new();
    add(&harness, "two", other.addr()).await;
    client.reach(&harness, &other).await;
}

#[tokio::test]
async fn the_session_of_a_deregistered_instance_ends_after_the_drain_time() {
    let instance = Peer::new();
    let mut config = config();
    config.timeouts.drain = Duration::from_millis(50);
    let harness = start_with(config, instance.addr()).await;
    let client = Peer::new();
    client.reach(&harness, &instance).await;
    wait_for_metric(&harness, ACTIVE, "api", 1).await;
    harness.remove("one").await;
    wait_for_metric(&harness, ACTIVE, "api", 0).await;
    client.send(b"lost", harness.addr);
    wait_for_metric(&harness, DROPPED, "no_instance", 1).await;
}
