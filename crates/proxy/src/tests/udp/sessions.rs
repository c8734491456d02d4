//! How long a client keeps its session.

use super::*;

fn reload(harness: &Harness, upstream: UpstreamConfig) {
    harness.proxy.apply(harness.proxy.bind(Config { upstreams: vec![upstream] }).unwrap());
}

#[tokio::test]
async fn a_client_keeps_its_instance_and_the_next_client_gets_another() {
    let one = Peer::new();
    let two = Peer::new();
    let harness = start_with(config(), one.addr()).await;
    add(&harness, "two", two.addr()).await;
    let clients = [Peer::new(), Peer::new()];
    for _ in 0..5 {
        clients[0].send(b"first", harness.addr);
        clients[1].send(b"second", harness.addr);
    }
    for instance in [one, two] {
        let first = instance.receive().await;
        for _ in 1..5 {
            assert_eq!(instance.receive().await, first);
        }
    }
}

#[tokio::test]
async fn the_longest_idle_session_is_evicted_at_the_limit() {
    let instance = Peer::new();
    let harness = start_with(UpstreamConfig { connections: 3, ..config() }, instance.addr()).await;
    let [sender, receiver, idle, newcomer] = [(); 4].map(|()| Peer::new());
    let sender_session = sender.reach(&harness, &instance).await;
    let receiver_session = receiver.reach(&harness, &instance).await;
    idle.reach(&harness, &instance).await;
    sender.reach(&harness, &instance).await;
    instance.send(b"!", receiver_session);
    receiver.expect(b"!").await;
    newcomer.reach(&harness, &instance).await;
    assert_eq!(sender.reach(&harness, &instance).await, sender_session);
    assert_eq!(receiver.reach(&harness, &instance).await, receiver_session);
    assert_eq!(harness.metric("remora_proxy_connections_total", "api"), 4.0);
    assert_eq!(harness.metric(ACTIVE, "api"), 3.0);
}

#[tokio::test]
async fn an_idle_session_ends_and_its_client_gets_a_new_one() {
    let instance = Peer::new();
    let mut config = config();
    config.timeouts.idle = Duration::from_millis(50);
    let harness = start_with(config, instance.addr()).await;
    let client = Peer::new();
    for count in 1..=2 {
        client.reach(&harness, &instance).await;
        wait_for_metric(&harness, "remora_proxy_connections_total", "api", count).await;
        wait_for_metric(&harness, ACTIVE, "api", 0).await;
    }
}

#[tokio::test]
async fn a_reload_moves_clients_only_if_it_changes_the_instances() {
    let old = Peer::new();
    let new = Peer::new();
    let harness = start_with(config(), old.addr()).await;
    harness.register_as("other", "two", "127.0.0.1", new.addr().port(), 1).await;
    let client = Peer::new();
    let session = client.reach(&harness, &old).await;
    reload(&harness, UpstreamConfig { connections: 100, ..config() });
    assert_eq!(client.reach(&harness, &old).await, session);
    reload(&harness, UpstreamConfig { service: "other".to_owned(), ..config() });
    client.reach(&harness, &new).await;
    old.send(b"late", session);
    client.expect(b"late").await;
}

#[tokio::test]
async fn a_session_counts_as_one_request_whether_it_works_or_fails() {
    let instance = Peer::new();
    let harness = start_with(config(), instance.addr()).await;
    let client = Peer::new();
    for _ in 0..3 {
        instance.send(b"pong", client.reach(&harness, &instance).await);
        client.expect(b"pong").await;
    }
    let counts = |harness: &Harness| {
        let upstreams = harness.proxy.take_traffic();
        upstreams.first().map_or((0, 0), |(_, _, traffic)| (traffic.requests, traffic.errors))
    };
    assert_eq!(counts(&harness), (1, 0));

    let closed = Port::new();
    let harness = start_with(config(), closed.addr()).await;
    client.send(b"ping", harness.addr);
    let mut total = (0, 0);
    eventually("the session has failed", async || {
        let (requests, errors) = counts(&harness);
        total = (total.0 + requests, total.1 + errors);
        errors > 0
    })
    .await;
    assert_eq!(total, (1, 1));
}
