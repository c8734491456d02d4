//! Registrations are restored after outside changes and restarts, until they are withdrawn.

use std::time::Duration;

use remora_cluster::{Cluster, ProposeError};
use remora_lifecycle::TaskContext;
use remora_model::{
    CheckDef, CheckKind, Folded, Health, NodeName, Role, ServiceDef, SessionId, Source, limits,
};
use remora_state::{Admission, Behavior, CatalogOp, Command, NodeDef, Outcome, SessionDef};
use remora_telemetry::Metrics;

use super::harness::{Harness, NODE, config, service, ttl};
use crate::{RegistrationError, start};

fn node() -> Folded {
    Folded::new(NODE)
}

fn remove(id: &str) -> CatalogOp {
    CatalogOp::RemoveInstance { node: node(), id: id.into() }
}

#[tokio::test(start_paused = true)]
async fn a_check_is_not_reported_unknown_before_the_first_sync() {
    let cluster = Cluster::outside(NodeName::new(NODE).unwrap());
    let started = start(config(vec![]), cluster, TaskContext::default(), &Metrics::default());
    let registration = started.unwrap();
    let report = registration.report("service:api", Health::Passing, String::new()).await;
    assert_eq!(report, Err(RegistrationError::Cluster(ProposeError::NotSynced)));
}

#[tokio::test(start_paused = true)]
async fn configured_services_are_restored_at_once() {
    let harness = Harness::open(vec![(service("w1"), vec![ttl(15)])]).await;
    harness.registration.report("service:w1", Health::Passing, String::new()).await.unwrap();

    harness.catalog(remove("w1")).await;
    harness.until("the instance is back with its status", |harness| harness.healthy() == 1).await;

    let mut changed = service("w1");
    changed.port = 1;
    harness
        .catalog(CatalogOp::PutInstance { node: node(), def: changed, source: Source::Catalog })
        .await;
    let port = |harness: &Harness| harness.state().instance(&node(), "w1").map(|row| row.def.port);
    harness.until("the port is set back", |harness| port(harness) == Some(8080)).await;
}

#[tokio::test(start_paused = true)]
async fn an_api_instance_removed_from_the_catalog_stays_removed() {
    let harness = Harness::open(vec![(service("config"), vec![])]).await;
    harness.registration.register(service("api"), vec![ttl(15)], false).await.unwrap();

    harness.catalog(remove("api")).await;
    harness.catalog(remove("config")).await;
    harness.until("the configured one is back", |harness| harness.has("config")).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(!harness.has("api"));
    let gone = harness.registration.report("service:api", Health::Passing, String::new()).await;
    assert_eq!(gone, Err(RegistrationError::UnknownCheck("service:api".to_owned())));
}

#[tokio::test(start_paused = true)]
async fn an_api_instance_changed_in_the_catalog_is_restored() {
    let harness = Harness::open(vec![]).await;
    harness.registration.register(service("api"), vec![], false).await.unwrap();
    let mut changed = service("api");
    changed.tags = vec!["theirs".into()];
    let put = CatalogOp::PutInstance { node: node(), def: changed, source: Source::Catalog };
    harness.catalog(put).await;
    let back = |harness: &Harness| {
        harness.state().instance(&node(), "api").is_some_and(|row| row.source == Source::Api)
    };
    harness.until("it is ours again", back).await;
    assert!(harness.state().instance(&node(), "api").unwrap().def.tags.is_empty());
}

#[tokio::test(start_paused = true)]
async fn overridden_tags_are_taken_over() {
    let harness = Harness::open(vec![]).await;
    let mut def = service("api");
    def.enable_tag_override = true;
    harness.registration.register(def.clone(), vec![], false).await.unwrap();
    def.tags = vec!["theirs".into()];
    def.port = 1;
    harness.catalog(CatalogOp::PutInstance { node: node(), def, source: Source::Catalog }).await;
    let port = |harness: &Harness| harness.state().instance(&node(), "api").map(|row| row.def.port);
    harness.until("the port is set back", |harness| port(harness) == Some(8080)).await;
    let state = harness.state();
    assert!(state.instance(&node(), "api").unwrap().def.has_tag("theirs"));
}

#[tokio::test(start_paused = true)]
async fn rows_of_others_on_this_node_stay() {
    let harness = Harness::open(vec![]).await;
    let def = ServiceDef::new("foreign", "foreign");
    harness.catalog(CatalogOp::PutInstance { node: node(), def, source: Source::Catalog }).await;
    harness.registration.register(service("api"), vec![], false).await.unwrap();
    let harness = harness.restart(vec![]).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(harness.has("foreign"));
    assert!(harness.has("api"));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_removed_comes_back_with_everything() {
    let harness = Harness::open(vec![(service("config"), vec![])]).await;
    harness.registration.register(service("api"), vec![], false).await.unwrap();
    harness.catalog(CatalogOp::RemoveNode(node())).await;
    harness.until("all is back", |harness| harness.healthy() == 2).await;
    assert!(harness.has("consul"));
}

#[tokio::test(start_paused = true)]
async fn a_node_overwritten_through_the_catalog_is_restored() {
    let harness = Harness::open(vec![]).await;
    let def = harness.state().node(NODE).unwrap().def.clone();
    let theirs = NodeDef { agent: None, address: "192.0.2.1".into(), ..def.clone() };
    harness.catalog(CatalogOp::PutNode(theirs)).await;
    harness
        .until("the node is ours", |harness| harness.state().node(NODE).unwrap().def == def)
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_found_dead_is_alive_again_at_once() {
    let harness = Harness::open(vec![(service("w1"), vec![])]).await;
    let dead = CatalogOp::Report {
        node: node(),
        check: "serfHealth".into(),
        status: Health::Critical,
        output: "The agent's heartbeat has stopped".to_owned(),
    };
    harness.catalog(dead).await;
    assert_eq!(harness.healthy(), 0);
    harness.until("the node is alive", |harness| harness.healthy() == 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_restarted_agent_finds_its_api_instances_as_their_apps_left_them() {
    let harness = Harness::open(vec![(service("old"), vec![ttl(15)])]).await;
    harness.registration.register(service("api"), vec![ttl(15)], false).await.unwrap();
    harness.registration.report("service:api", Health::Passing, "up".to_owned()).await.unwrap();
    assert_eq!(harness.healthy(), 1);

    let harness = harness.restart(vec![(service("new"), vec![])]).await;
    assert!(!harness.has("old"), "it has left the config");
    assert_eq!(harness.status("service:old"), None);
    assert!(harness.has("new"));
    assert_eq!(harness.check("service:api"), Some((Health::Passing, "up".to_owned())));
    assert_eq!(harness.healthy(), 2);
    // Its TTL has restarted, and expires once.
    tokio::time::sleep(Duration::from_secs(14)).await;
    assert_eq!(harness.healthy(), 2);
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(harness.status("service:api"), Some(Health::Critical));
    harness.registration.deregister("api").await.unwrap();
    assert!(!harness.has("api"));
}

#[tokio::test(start_paused = true)]
async fn a_maintenance_check_outlives_a_restart() {
    let harness = Harness::open(vec![(service("w1"), vec![])]).await;
    let check = CheckDef::new("_node_maintenance", "Node Maintenance Mode", CheckKind::Maintenance);
    harness.registration.register_check(check).await.unwrap();
    assert_eq!(harness.healthy(), 0);
    let harness = harness.restart(vec![(service("w1"), vec![])]).await;
    assert_eq!(harness.healthy(), 0);
    harness.registration.deregister_check("_node_maintenance").await.unwrap();
    assert_eq!(harness.healthy(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_clean_stop_makes_the_node_unhealthy_until_the_next_start() {
    let harness = Harness::open(vec![(service("config"), vec![])]).await;
    harness.registration.register(service("api"), vec![], false).await.unwrap();
    harness.registration.withdraw().await.unwrap();
    assert!(!harness.has("config") && !harness.has("consul"), "the configured instance is removed");
    assert!(harness.has("api"), "what the API registered waits for the next start");
    // A server is expected to return, because sessions depend on its node.
    assert_eq!(harness.check("serfHealth").unwrap().0, Health::Passing);

    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(!harness.has("config"), "nothing brings it back");
    let late = harness.registration.register(service("late"), vec![], false).await;
    assert_eq!(late, Err(RegistrationError::Stopped));

    let harness = harness.restart(vec![(service("config"), vec![])]).await;
    assert_eq!(harness.healthy(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_drained_node_is_unhealthy_until_the_next_start() {
    let services = || vec![(service("config"), vec![])];
    let harness = Harness::open(services()).await;
    harness.registration.register(service("api"), vec![], false).await.unwrap();
    assert_eq!(harness.healthy(), 2);
    harness.registration.drain().await.unwrap();
    assert_eq!(harness.healthy(), 0);
    assert!(harness.has("config") && harness.has("api"), "clients may end their requests");
    harness.registration.withdraw().await.unwrap();
    assert_eq!(harness.healthy(), 0, "the app that used the API has ended");
    let harness = harness.restart(services()).await;
    harness.until("the node is back in answers", |harness| harness.healthy() == 2).await;
}

#[tokio::test(start_paused = true)]
async fn sessions_live_on_while_their_agent_starts_again() {
    let services = || vec![(service("config"), vec![ttl(60)])];
    let harness = Harness::open(services()).await;
    harness.registration.report("service:config", Health::Passing, String::new()).await.unwrap();
    harness.registration.register(service("api"), vec![], false).await.unwrap();
    let session = SessionDef {
        id: SessionId(7),
        name: String::new(),
        node: NODE.into(),
        behavior: Behavior::Release,
        ttl: None,
        ttl_text: String::new(),
        lock_delay: 0,
        node_checks: vec!["serfHealth".into()],
        service_checks: None,
        checks: vec!["service:config".into()],
    };
    harness.cluster.propose(Command::SessionCreate(session)).await.unwrap();
    harness.registration.withdraw().await.unwrap();
    assert_eq!(harness.healthy(), 0, "a stopped agent has no healthy instance");
    let silence = |harness: &Harness| harness.state().node(NODE).unwrap().def.presence_ttl;
    assert_eq!(silence(&harness), limits::AGENT_RESTART_GRACE);
    assert!(harness.state().session(SessionId(7)).is_some());
    let harness = harness.restart(services()).await;
    harness.until("the node is back in answers", |harness| harness.healthy() == 2).await;
    assert_eq!(silence(&harness), Duration::from_secs(10));
    assert!(harness.state().session(SessionId(7)).is_some());
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_stays_critical_is_deregistered_on_time() {
    let harness = Harness::open(vec![]).await;
    let mut check = ttl(10);
    check.deregister_after = Some(Duration::from_secs(5));
    check.initial = Health::Passing;
    harness.registration.register(service("w1"), vec![check], false).await.unwrap();
    tokio::time::sleep(Duration::from_millis(14_900)).await;
    assert_eq!(harness.status("service:w1"), Some(Health::Critical));
    assert!(harness.has("w1"));
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(!harness.has("w1"));
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_recovers_in_time_stays() {
    let harness = Harness::open(vec![]).await;
    let mut check = ttl(10);
    check.deregister_after = Some(Duration::from_secs(5));
    check.initial = Health::Passing;
    harness.registration.register(service("w1"), vec![check], false).await.unwrap();
    tokio::time::sleep(Duration::from_secs(14)).await;
    harness.registration.report("service:w1", Health::Passing, String::new()).await.unwrap();
    tokio::time::sleep(Duration::from_secs(9)).await;
    assert!(harness.has("w1"));
}

/// While another agent owns the node, nothing can be registered. Results of checks are written as
/// soon as that is possible again.
#[tokio::test(start_paused = true)]
async fn a_rejected_catalog_update_is_reported_and_retried() {
    let harness = Harness::open(vec![]).await;
    harness.registration.register(service("w1"), vec![ttl(15)], false).await.unwrap();
    harness.registration.report("service:w1", Health::Passing, String::new()).await.unwrap();
    let other = Admission {
        name: NodeName::new("other").unwrap(),
        nonce: 2,
        role: Role::Edge,
        peer_addr: ([127, 0, 0, 1], 1).into(),
        client_urls: vec![],
        version: String::new(),
        level: remora_state::LEVEL,
        token: None,
    };
    let admitted = harness.cluster.propose(Command::AddMember(other)).await.unwrap();
    let Outcome::Admitted { id, .. } = admitted else { panic!("{admitted:?}") };
    let mine = harness.state().node(NODE).unwrap().def.clone();
    harness.catalog(CatalogOp::PutNode(NodeDef { agent: Some(id), ..mine })).await;

    tokio::time::sleep(Duration::from_secs(5)).await;
    let refused = harness.registration.register(service("w2"), vec![], false).await;
    assert!(matches!(refused, Err(RegistrationError::Refused(_))), "{refused:?}");
    assert!(!harness.has("w2"));
    let entries = harness.context.status_board.entries();
    assert!(
        entries.iter().any(|(_, entry)| entry.text.contains("belongs to agent")),
        "{entries:?}"
    );
    tokio::time::sleep(Duration::from_secs(15)).await;

    harness.cluster.propose(Command::RemoveMember(id)).await.unwrap();
    let expired = |harness: &Harness| harness.status("service:w1") == Some(Health::Critical);
    harness.until("the expired TTL is reported", expired).await;
    let quiet = |harness: &Harness| {
        harness
            .context
            .status_board
            .entries()
            .iter()
            .all(|(_, entry)| !entry.text.contains("belongs"))
    };
    harness.until("the problem is cleared", quiet).await;
}
