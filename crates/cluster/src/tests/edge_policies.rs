//! Edges whose join token names policies: what servers send them, and what they refuse.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use remora_access::{AclCommand, DefaultPolicy, PolicyPut};
use remora_identity::JoinToken;
use remora_model::{AclId, Feature, Folded, KeyRange, Role, ServiceDef, Source};
use remora_replica::ViewUpdate;
use remora_state::{
    CatalogOp, Command, Extent, HistoryQuery, NotHeld, Outcome, TokenDef, TokenPut, Topic,
};

use super::extents::external_node;
use super::world::{Agent, SOON, World, until};
use crate::peer::calls;
use crate::server::followed_keys::changed_keys;
use crate::{Config, ConfiguredRole, Consistency, ForceRecovery};

pub(super) const POLICY: AclId = AclId(9);

/// Returns the config of a server that bootstraps a cluster with ACLs.
pub(super) fn server(world: &World) -> Config {
    let acl = AclCommand::Enable { default: DefaultPolicy::Deny, created: 0 };
    let mut config = Config { acl: Some(acl), ..world.server("s1", &[]) };
    config.timings.compare_entries = 20;
    config
}

/// Sets the rules of the only policy.
pub(super) async fn set_rules(server: &Agent, rules: &str) {
    let new = server.cluster.snapshot().acl().policy(POLICY).is_none();
    let put = PolicyPut { new, ..PolicyPut::made(POLICY, "web", rules) };
    let outcome = server.cluster.propose(Command::Acl(AclCommand::PolicyPut(put))).await.unwrap();
    assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
}

/// Creates a join token, and returns the config of an edge or a relay that joins with it.
pub(super) async fn edge_with(server: &Agent, policies: &[AclId], config: Config) -> Config {
    let root = server.cluster.snapshot().identity().root.unwrap();
    let role = if config.role == ConfiguredRole::Relay { Role::Relay } else { Role::Edge };
    let token = JoinToken::generate(role, root).unwrap();
    let public = token.key().unwrap().public().to_vec().into();
    let def = TokenDef { id: token.id(), role, public };
    let put = TokenPut { def, ttl: None, uses: None };
    let command = match policies {
        [] => Command::TokenPut(put),
        policies => Command::PolicyTokenPut(put, policies.into()),
    };
    assert_eq!(server.cluster.propose(command).await, Ok(Outcome::Done));
    Config { token: Some(token), ..config }
}

fn one(key: &str) -> KeyRange {
    KeyRange::one(Bytes::copy_from_slice(key.as_bytes()))
}

/// Starts a relay, and an edge behind it. Both have the policy.
pub(super) async fn relay_and_edge(world: &World, server: &Agent) -> (Agent, Agent) {
    let config = edge_with(server, &[POLICY], world.relay("r1", &[server.addr()])).await;
    let relay = Agent::start(config).await;
    relay.synced().await;
    let config = edge_with(server, &[POLICY], world.edge("e1", &[relay.addr()])).await;
    let edge = Agent::start(config).await;
    edge.synced().await;
    (relay, edge)
}

#[tokio::test(start_paused = true)]
async fn an_edge_follows_the_keys_that_it_reads_for_as_long_as_it_may() {
    let world = World::new();
    let server = Agent::start(server(&world)).await;
    set_rules(&server, r#"key_prefix "web/" { policy = "read" }"#).await;
    server.put("web/a", "1").await;
    server.put("db/secret", "2").await;
    let config = edge_with(&server, &[POLICY], world.edge("e1", &[server.addr()])).await;
    let edge = Agent::start(config).await;
    edge.synced().await;
    let state = || edge.cluster.snapshot();
    assert_eq!((state().key_count(), state().holds_all_keys()), (0, false));
    assert!(matches!(state().holds_range(&one("web/a")), Err(NotHeld::Pending(_))));

    let own = edge.cluster.watch([Topic::Prefix(Bytes::from_static(b"web/"))]);
    let other = edge.cluster.watch([Topic::Key(Bytes::from_static(b"db/secret"))]);
    until("the keys arrive", || edge.has("web/a")).await;
    assert!(state().holds_range(&one("web/none")).is_ok(), "it is known to be missing");
    assert!(matches!(state().holds_range(&one("db/secret")), Err(NotHeld::Denied(_))));
    server.put("web/b", "3").await;
    until("a change arrives", || edge.has("web/b")).await;
    assert_eq!(state().key_count(), 2);

    // Checkpoints compare the rest of the state, while keys change that the edge does not get.
    for n in 0..100 {
        server.put(&format!("db/{n}"), "x").await;
    }
    until("it keeps up", || state().applied() == server.cluster.snapshot().applied()).await;
    assert_eq!(edge.metric("cluster_edge_differed_total"), 0);

    set_rules(&server, r#"key "web/b" { policy = "read" }"#).await;
    until("the keys are gone", || state().key_count() == 0).await;
    assert!(matches!(
        state().holds_range(&one("web/b")),
        Err(NotHeld::Denied(_) | NotHeld::Pending(_))
    ));
    set_rules(&server, r#"key_prefix "web/" { policy = "read" }"#).await;
    until("they are back", || edge.has("web/b")).await;
    drop((own, other));
    until("nobody reads them", || state().key_count() == 0).await;
    for agent in [edge, server] {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn keys_that_are_withdrawn_on_their_way_never_arrive() {
    let (world, network) = World::with_test_network();
    let server = Agent::start(server(&world)).await;
    set_rules(&server, r#"key_prefix "" { policy = "read" }"#).await;
    super::extents::put_large_keys(&server, 4).await;
    server.put("web/a", "1").await;
    let edge =
        Agent::start(edge_with(&server, &[POLICY], world.edge("e1", &[server.addr()])).await).await;
    edge.synced().await;
    network.throttle(server.name(), "e1", 125_000);
    let prefixes = ["large/", "web/"].map(|prefix| Topic::Prefix(prefix.into()));
    let mut reader = edge.cluster.watch(prefixes);
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    set_rules(&server, r#"key_prefix "web/" { policy = "read" }"#).await;
    while !edge.has("web/a") {
        reader.changed().await;
        assert!(!edge.has("large/0"));
    }
}

#[tokio::test(start_paused = true)]
async fn an_edge_follows_its_keys_after_each_recovery_of_the_same_copy() {
    let world = World::new();
    // The server keeps its port, which no other test can take at this address.
    let any_port = ([127, 0, 68, 1], 0).into();
    let first =
        Agent::start(Config { bind: any_port, advertise: any_port, ..server(&world) }).await;
    let addr = first.addr();
    set_rules(&first, r#"key_prefix "web/" { policy = "read" }"#).await;
    let edge = Agent::start(edge_with(&first, &[POLICY], world.edge("e1", &[addr])).await).await;
    edge.synced().await;
    let _reader = edge.cluster.watch([Topic::Prefix(Bytes::from_static(b"web/"))]);
    let mut config = Config { bind: addr, advertise: addr, ..first.stop().await };
    for (copy, writes) in [("first", 50), ("second", 1)] {
        let dir = world.path(copy);
        let copied =
            std::process::Command::new("cp").arg("-a").args([&world.path("s1"), &dir]).status();
        assert!(copied.unwrap().success());
        let followed = edge.cluster.snapshot().applied().index;
        ForceRecovery::open(&dir).unwrap().recover().await.unwrap();
        let server = Agent::start(Config { data_dir: Some(dir), ..config }).await;
        server.synced().await;
        // Otherwise the edge would take its old state for a current one until it has the new one.
        assert!(server.cluster.snapshot().applied().index > followed, "{copy}");
        for n in 1..=writes {
            server.put(&format!("web/{copy}/{n}"), "v").await;
        }
        until("the last key arrives", || edge.has(&format!("web/{copy}/{writes}"))).await;
        config = server.stop().await;
    }
    edge.stop().await;
}

#[tokio::test(start_paused = true)]
async fn keys_are_never_newer_than_the_view_that_authorizes_their_readers() {
    let world = World::new();
    let server = Agent::start(server(&world)).await;
    set_rules(&server, r#"key_prefix "web/" { policy = "read" }"#).await;
    let (relay, edge) = relay_and_edge(&world, &server).await;
    let mut read = edge.cluster.watch([Topic::Prefix(Bytes::from_static(b"web/"))]);
    for key in (0..10).map(|n| format!("web/{n}")) {
        let before = server.cluster.snapshot().applied();
        server.put(&key, "x").await;
        while !edge.has(&key) {
            tokio::time::timeout(SOON, read.changed()).await.unwrap();
        }
        assert!(edge.cluster.snapshot().applied() > before, "{key}");
    }
    for agent in [edge, relay, server] {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_edge_follows_keys_below_the_feature_level_of_differences() {
    let world = World::new();
    let server =
        Agent::start(Config { level: Feature::KeyDiffs.level() - 1, ..server(&world) }).await;
    set_rules(&server, r#"key_prefix "web/" { policy = "read" }"#).await;
    server.put("web/a", "1").await;
    let config = edge_with(&server, &[POLICY], world.edge("e1", &[server.addr()])).await;
    let edge = Agent::start(config).await;
    edge.synced().await;
    assert!(!edge.cluster.snapshot().supports(Feature::KeyDiffs));
    let _read = edge.cluster.watch([Topic::Prefix(Bytes::from_static(b"web/"))]);
    until("the keys arrive", || edge.has("web/a")).await;
    server.put("web/b", "2").await;
    until("a change arrives", || edge.has("web/b")).await;
    set_rules(&server, r#"key "other" { policy = "read" }"#).await;
    until("the keys are gone", || edge.cluster.snapshot().key_count() == 0).await;
    for agent in [edge, server] {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn no_request_gets_a_key_that_the_policies_deny() {
    let world = World::new();
    let server = Agent::start(server(&world)).await;
    set_rules(&server, r#"key "web" { policy = "read" }"#).await;
    server.put("secret", "1").await;
    let relay = Agent::start(world.relay("r1", &[server.addr()])).await;
    relay.synced().await;
    let config = edge_with(&server, &[POLICY], world.edge("e1", &[relay.addr()])).await;
    let edge = Agent::start(config).await;
    edge.synced().await;
    // The relay has the key, and does not pass it on.
    assert_eq!(edge.cluster.cluster_status().upstream, Some(relay.addr()));
    assert!(relay.has("secret") && !edge.has("secret"));
    // It may not read history either, which servers keep.
    let backend = edge.cluster.backend_slot.edge().unwrap();
    let query = HistoryQuery::Rows { range: one("secret"), revision: 2, after: None };
    assert_eq!(backend.call(&calls::read_history(query, 0), SOON).await, None);
    // A server decides by its own table what the edge gets, whatever it asks for.
    let asked = [one("secret"), one("web")].into();
    let id = edge.cluster.cluster_status().id;
    let (_, keys) = changed_keys(&server.cluster.replica, id, &asked, (0, 0)).await.unwrap();
    assert!(!format!("{keys:?}").contains("value"), "{keys:?}");

    // With another token it is another edge: it gets everything, and then nothing again.
    let config = edge.stop().await;
    let config = edge_with(&server, &[], config).await;
    let edge = Agent::start(config).await;
    until("it has all keys", || edge.has("secret")).await;
    let config = edge.stop().await;
    let edge = Agent::start(edge_with(&server, &[POLICY], config).await).await;
    edge.synced().await;
    assert!(!edge.has("secret") && !edge.cluster.snapshot().holds_all_keys());
    for agent in [edge, relay, server] {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_relay_needs_no_keys_to_serve_edges_that_reach_the_servers_only_through_it() {
    let (world, test_network) = World::with_test_network();
    let server = Agent::start(server(&world)).await;
    set_rules(&server, r#"key_prefix "web/" { policy = "read" }"#).await;
    server.put("web/a", "1").await;
    let (relay, edge) = relay_and_edge(&world, &server).await;
    test_network.block("e1", "s1");
    assert_eq!(edge.cluster.cluster_status().upstream, Some(relay.addr()));

    let state = || edge.cluster.snapshot();
    let _read = edge.cluster.watch([Topic::Prefix(Bytes::from_static(b"web/"))]);
    until("the keys arrive", || edge.has("web/a")).await;
    server.put("web/b", "2").await;
    until("a change arrives", || edge.has("web/b")).await;
    // Checkpoints compare what passes through the relay.
    for n in 0..100 {
        server.put(&format!("db/{n}"), "x").await;
    }
    until("it keeps up", || state().applied() == server.cluster.snapshot().applied()).await;
    assert_eq!(edge.metric("cluster_edge_differed_total"), 0);
    assert_eq!(relay.cluster.snapshot().key_count(), 0);
    // The relay follows what something on itself reads, like an edge.
    let own = relay.cluster.watch([Topic::Key(Bytes::from_static(b"web/b"))]);
    until("it has the key", || relay.has("web/b")).await;
    assert_eq!(relay.cluster.snapshot().key_count(), 1);
    drop(own);

    set_rules(&server, r#"key "other" { policy = "read" }"#).await;
    until("the keys are gone", || state().key_count() == 0).await;
    let read = KeyRange::prefix(&Bytes::from_static(b"web/"));
    assert!(matches!(state().holds_range(&read), Err(NotHeld::Denied(_))));
    for agent in [edge, relay, server] {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn relays_pass_connections_on_to_servers_and_to_no_other_agent() {
    let (world, test_network) = World::with_test_network();
    let server = Agent::start(server(&world)).await;
    set_rules(&server, r#"key "web" { policy = "read" }"#).await;
    server.cluster.serve_edges(
        server.context.shutdown.clone(),
        Arc::new(|_, mut stream| {
            async move {
                let mut question = [0; 4];
                stream.read_exact(&mut question).await.unwrap();
                stream.write_all(&question).await.unwrap();
                stream.flush().await.unwrap();
            }
            .boxed()
        }),
    );
    // Each agent reaches only the one before it.
    let (mut above, mut relays) = (server.addr(), Vec::new());
    for name in ["r1", "r2"] {
        let config = edge_with(&server, &[POLICY], world.relay(name, &[above])).await;
        let relay = Agent::start(config).await;
        relay.synced().await;
        above = relay.addr();
        relays.push(relay);
    }
    let config = edge_with(&server, &[POLICY], world.edge("e1", &[above])).await;
    let edge = Agent::start(config).await;
    edge.synced().await;
    for (one, other) in [("r2", "s1"), ("e1", "s1"), ("e1", "r1")] {
        test_network.block(one, other);
    }
    assert_eq!(edge.cluster.cluster_status().upstream, Some(above));
    let mut stream = edge.cluster.connect_to_server().await.unwrap().stream;
    stream.write_all(b"ping").await.unwrap();
    stream.flush().await.unwrap();
    let mut answer = [0; 4];
    stream.read_exact(&mut answer).await.unwrap();
    assert_eq!(&answer, b"ping");

    let backend = edge.cluster.backend_slot.edge().unwrap();
    let network = backend.pool.network();
    assert!(network.connect(server.addr()).await.is_ok());
    let refused = network.connect(relays[0].addr()).await.err().unwrap();
    assert!(refused.to_string().contains("nor the relay"), "{refused}");
    for agent in [edge].into_iter().chain(relays.into_iter().rev()).chain([server]) {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_edge_without_policies_replicates_past_a_relay_with_policies() {
    let (world, test_network) = World::with_test_network();
    let server = Agent::start(server(&world)).await;
    set_rules(&server, r#"key "web" { policy = "read" }"#).await;
    let mut config = edge_with(&server, &[], world.relay("r1", &[server.addr()])).await;
    // The same after each start.
    config.bind.set_port(39_000);
    let relay = Agent::start(config).await;
    relay.synced().await;
    let config = edge_with(&server, &[], world.edge("e1", &[relay.addr()])).await;
    let edge = Agent::start(config).await;
    edge.synced().await;
    test_network.block("e1", "s1");
    assert_eq!(edge.cluster.cluster_status().upstream, Some(relay.addr()));
    // With policies, the relay passes the server's stream on instead of leaving keys out.
    let config = relay.stop().await;
    let relay = Agent::start(edge_with(&server, &[POLICY], config).await).await;
    relay.synced().await;
    server.put("other", "1").await;
    until("the edge has every key", || edge.has("other")).await;
    assert_eq!(edge.cluster.cluster_status().upstream, Some(server.addr()));
    assert!(!relay.has("other"));
    for agent in [edge, relay, server] {
        agent.stop().await;
    }
}

/// Registers an instance on a node that has the name of its service.
async fn register(server: &Agent, service: &str, id: &str) {
    let node = external_node(service);
    let def = ServiceDef::new(id, service);
    let put = CatalogOp::PutInstance { node: Folded::new(service), def, source: Source::Catalog };
    let command = Command::Catalog(vec![CatalogOp::PutNode(node), put]);
    assert_eq!(server.cluster.propose(command).await, Ok(Outcome::Done));
}

/// Starts a server with the services `web` and `db`, then a relay and an edge that may read `web`.
async fn chain_with_services(world: &World) -> [Agent; 3] {
    let server = Agent::start(server(world)).await;
    set_rules(&server, r#"service "web" { policy = "read" }"#).await;
    register(&server, "web", "first").await;
    register(&server, "db", "first").await;
    let (relay, edge) = relay_and_edge(world, &server).await;
    [edge, relay, server]
}

#[tokio::test(start_paused = true)]
async fn relay_and_edge_hold_the_services_that_their_policies_allow_now() {
    let world = World::new();
    let [edge, relay, server] = chain_with_services(&world).await;
    let has_only = |service: &str| {
        [&edge, &relay].iter().all(|agent| {
            let state = agent.cluster.snapshot();
            state.has_service(service) && state.nodes().all(|(name, _)| name.as_str() == service)
        })
    };
    assert!(has_only("web"));
    register(&server, "web", "second").await;
    register(&server, "db", "second").await;
    // The agents' own tasks may log more entries after the read.
    let acknowledged = server.cluster.snapshot().index();
    let read = edge.cluster.read(Consistency::Linearizable).await.unwrap();
    assert_eq!(read.instances("web").count(), 2);
    assert!(read.index() >= acknowledged, "{} < {acknowledged}", read.index());
    assert!(server.cluster.reached_all().await);

    set_rules(&server, r#"service "db" { policy = "read" }"#).await;
    until("the views follow the policy", || has_only("db")).await;
    register(&server, "db", "third").await;
    until("a change arrives", || edge.cluster.snapshot().instances("db").count() == 3).await;
    for agent in [edge, relay, server] {
        agent.stop().await;
    }
}

/// Runs on the real clock. On the paused one, the edge always has the position before it would ask.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_outside_a_view_do_not_wake_its_stream_unless_the_edge_waits_for_them() {
    let world = World::on_real_clock();
    let [edge, relay, server] = chain_with_services(&world).await;
    // Every view learns of the cluster's first key.
    server.put("key", "0").await;
    until("the claims and the revision are in the views", || {
        edge.cluster.holds_name()
            && relay.cluster.holds_name()
            && edge.cluster.snapshot().has_data()
    })
    .await;
    let views = relay.cluster.replica.views();
    let (watch, _) = views.watch(edge.cluster.cluster_status().id, Extent::Catalog, false).unwrap();
    let index = || server.cluster.snapshot().applied().index;
    server.put("key", "1").await;
    register(&server, "db", "second").await;
    let other = Agent::start(world.edge("e2", &[server.addr()])).await;
    other.synced().await;
    relay.cluster.replica.wait_for(index()).await;
    assert!(views.is_sent(index()));
    assert!(matches!(watch.take().0, ViewUpdate::Unchanged));
    // When it claimed its name, the edge may have asked for a position that came by itself. That
    // request can arrive at any time, and wakes the stream without a change.
    watch.woken().now_or_never();

    // A heartbeat may bring the position before the edge has asked for it.
    let asks = async {
        while watch.woken().now_or_never().is_none() {
            server.cluster.propose(Command::Checkpoint).await.unwrap();
            edge.cluster.read(Consistency::Linearizable).await.unwrap();
        }
    };
    tokio::time::timeout(SOON, asks).await.unwrap();
    assert!(matches!(watch.take().0, ViewUpdate::Unchanged));

    register(&server, "web", "second").await;
    relay.cluster.replica.wait_for(index()).await;
    assert!(matches!(watch.take().0, ViewUpdate::ChangedSince(_)));
    assert!(!views.is_sent(index()));
    for agent in [other, edge, relay, server] {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_damaged_view_is_found_by_its_checksum_and_fetched_again() {
    let world = World::new();
    let [edge, relay, server] = chain_with_services(&world).await;
    let backend = edge.cluster.backend_slot.edge().unwrap();
    let is_equal = || edge.cluster.snapshot().node("web") == server.cluster.snapshot().node("web");
    backend.corrupt(b"web");
    until("it is damaged", || !is_equal()).await;
    server.cluster.propose(Command::Checkpoint).await.unwrap();
    until("it is repaired", is_equal).await;
    let differed = [&edge, &relay].map(|agent| agent.metric("cluster_edge_differed_total"));
    assert_eq!(differed, [1, 0]);
    for agent in [edge, relay, server] {
        agent.stop().await;
    }
}
