//! Wrong wall clocks are reported, and agents recover from them without a restart or a token.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime};

use remora_model::NodeId;
use remora_rpc::{PeerAuthenticator as _, RpcChannel};
use remora_state::{Command, Outcome};

use super::credentials::pool_with;
use super::world::{Agent, World, until, wall_time};
use crate::Config;
use crate::membership::join_client::request_renewal;

const HOUR: i64 = 3600;
const YEAR: i64 = 365 * 24 * HOUR;
const ERRORS: [i64; 4] = [HOUR, -HOUR, YEAR, -YEAR];

/// A wall clock that is ahead by a number of seconds.
#[derive(Clone, Default)]
struct TestClock(Arc<AtomicI64>);

impl TestClock {
    fn set(&self, error: i64) {
        self.0.store(error, Ordering::Relaxed);
    }

    fn now(&self) -> SystemTime {
        let error = self.0.load(Ordering::Relaxed);
        let amount = Duration::from_secs(error.unsigned_abs());
        if error < 0 { wall_time() - amount } else { wall_time() + amount }
    }

    async fn start(&self, mut config: Config) -> Agent {
        let clock = self.clone();
        config.environment.clock = Arc::new(move || clock.now());
        Agent::start(config).await
    }
}

fn id_of(agent: &Agent) -> NodeId {
    agent.cluster.cluster_status().id
}

async fn until_reported(observer: &Agent, id: NodeId, error: i64) {
    let what = format!("{} reports that {id} is off by {error}", observer.name());
    until(&what, || observer.cluster.wrong_clocks().get(&id) == Some(&error)).await;
}

async fn until_recovered(agent: &Agent) {
    agent.synced().await;
    until("it has a leader, and reports nothing", || {
        agent.cluster.cluster_status().leader.is_some()
            && agent.cluster.wrong_clocks().is_empty()
            && !agent.status_board().contains("certificate")
    })
    .await;
}

/// Returns true if the server accepts a new connection with the agent's certificate.
async fn can_connect(agent: &Agent, server: &Agent) -> bool {
    let pool = pool_with(agent, agent.cluster.agent_credentials.clone());
    pool.exchange(server.addr(), RpcChannel::Control).await.is_ok()
}

async fn can_renew(agent: &Agent, server: &Agent) -> bool {
    let credentials = &agent.cluster.agent_credentials;
    request_renewal(credentials, &pool_with(agent, credentials.clone()), server.addr())
        .await
        .is_ok()
}

async fn stop_all(agents: impl IntoIterator<Item = Agent>) {
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_step_is_reported_at_every_server_while_connections_stay_open() {
    let world = World::new();
    let servers = world.servers(2).await;
    let (slow, fast) = (TestClock::default(), TestClock::default());
    let third = slow.start(world.server("s3", &[servers[0].addr()])).await;
    let edge = fast.start(world.edge("e1", &[servers[0].addr()])).await;
    third.synced().await;
    edge.synced().await;
    for (agent, clock, error) in [(&third, &slow, -HOUR), (&edge, &fast, YEAR)] {
        // These agents send no heartbeats, which would open the control connection.
        agent.put("k", "v").await;
        clock.set(error);
        for observer in servers.iter().chain([&third, agent]) {
            until_reported(observer, id_of(agent), error).await;
        }
        clock.set(0);
        for observer in servers.iter().chain([&third, &edge]) {
            until_recovered(observer).await;
        }
    }
    stop_all([edge, third].into_iter().chain(servers)).await;
}

#[tokio::test(start_paused = true)]
async fn a_server_is_reported_although_its_handshakes_fail() {
    let world = World::new();
    let mut servers = world.servers(3).await;
    let mut third = servers.pop().unwrap();
    third.synced().await;
    let (id, addr, clock) = (id_of(&third), third.addr(), TestClock::default());
    for error in [YEAR, -YEAR] {
        let config = Config { bind: addr, advertise: addr, ..third.stop().await };
        clock.set(error);
        third = clock.start(config).await;
        for observer in servers.iter().chain([&third]) {
            until_reported(observer, id, error).await;
        }
        assert!(!can_connect(&third, &servers[0]).await, "{error}");
        clock.set(0);
        assert!(can_connect(&third, &servers[0]).await, "{error}");
        until_recovered(&third).await;
    }
    stop_all(servers.into_iter().chain([third])).await;
}

#[tokio::test(start_paused = true)]
async fn an_edge_without_a_token_waits_for_its_clock() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    let mut edges = Vec::new();
    for (name, error) in [("e1", -HOUR), ("e2", YEAR), ("e3", -YEAR), ("e4", -40 * YEAR)] {
        let edge = Agent::start(world.edge_with_disk(name, &[server.addr()])).await;
        edge.synced().await;
        let (id, clock) = (id_of(&edge), TestClock::default());
        clock.set(error);
        let config = Config { token: None, ..edge.stop().await };
        edges.push((clock.start(config).await, id, clock, error));
    }
    for (edge, id, clock, error) in &edges {
        until_reported(edge, *id, *error).await;
        until_reported(&server, *id, *error).await;
        until("it says why", || edge.status_board().contains("clock, its certificate")).await;
        assert!(!edge.cluster.cluster_status().synced, "{error}");
        clock.set(0);
    }
    for (edge, id, ..) in edges {
        until_recovered(&edge).await;
        assert_eq!(id_of(&edge), id);
        edge.stop().await;
    }
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn certificates_of_a_wrong_time_are_renewed_without_a_token() {
    for error in ERRORS {
        let (world, clock) = (World::new(), TestClock::default());
        clock.set(error);
        let server = clock.start(world.server("s1", &[])).await;
        let edge = clock.start(world.edge("e1", &[server.addr()])).await;
        edge.synced().await;
        server.cluster.propose(Command::TokenRetire(world.tokens.server.id())).await.unwrap();
        for step in [0, error, 0] {
            clock.set(step);
            assert!(can_renew(&edge, &server).await, "{error}, {step}");
            assert!(can_connect(&edge, &server).await, "{error}, {step}");
        }
        stop_all([edge, server]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_misdated_certificate_gains_no_other_right() {
    let (world, clock) = (World::new(), TestClock::default());
    let server = clock.start(world.server("s1", &[])).await;
    let edge = Agent::start(world.edge("e1", &[server.addr()])).await;
    edge.synced().await;
    let certificate = edge.cluster.agent_credentials.presented(None).unwrap();
    let chain: Vec<&[u8]> = certificate.chain.iter().map(Vec::as_slice).collect();
    edge.stop().await;
    for (case, error, is_late) in [
        ("valid", 0, Some(false)),
        ("expired by the step", YEAR, Some(true)),
        ("expired before the step", 2 * YEAR, None),
        ("not valid yet", -YEAR, Some(true)),
        ("not valid at the time of the step", YEAR, None),
    ] {
        clock.set(error);
        let credentials = &server.cluster.agent_credentials;
        assert!(credentials.presented(None).is_some());
        assert_eq!(credentials.verify(&chain).ok().map(|it| it.late), is_late, "{case}");
    }
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_edge_that_joins_again_is_not_its_own_rival() {
    let (world, clock) = (World::new(), TestClock::default());
    let mut config = world.server("s1", &[]);
    config.lifetimes.grace = Duration::ZERO;
    let server = clock.start(config).await;
    let edge = clock.start(world.edge("e1", &[server.addr()])).await;
    edge.synced().await;
    until("it holds its name", || edge.cluster.holds_name()).await;
    let id = id_of(&edge);
    // Its open connections would let the edge answer a challenge.
    clock.set(YEAR);
    assert!(!can_connect(&edge, &server).await);
    until("it has joined again", || edge.cluster.certificate_expiry() > Some(clock.now())).await;
    assert_eq!(id_of(&edge), id);
    assert_eq!(edge.put("k", "v").await, Outcome::Kv(true));
    until("it holds its name again", || edge.cluster.holds_name()).await;
    stop_all([edge, server]).await;
}

#[tokio::test(start_paused = true)]
async fn an_edge_that_knows_only_a_relay_replaces_its_expired_certificate() {
    let (world, clock) = (World::new(), TestClock::default());
    let server = clock.start(world.server("s1", &[])).await;
    let relay = clock.start(world.relay("r1", &[server.addr()])).await;
    relay.synced().await;
    let edge = clock.start(world.edge_with_disk("e1", &[relay.addr()])).await;
    edge.synced().await;
    let config = edge.stop().await;
    for error in [YEAR, 2 * YEAR] {
        clock.set(error);
        assert!(can_renew(&relay, &server).await);
    }
    let edge = Agent::start(config).await;
    edge.synced().await;
    stop_all([edge, relay, server]).await;
}
