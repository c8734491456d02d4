//! Unit tests of check ids, validation and timers, without a cluster.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use remora_model::{CheckDef, CheckKind, Health, NodeId, Role, SERVERS, Source, Target, limits};
use remora_state::{CatalogOp, SnapshotScope, State};

use super::harness::{config, service, ttl};
use crate::catalog_update::{CatalogUpdate, Pending};
use crate::check_ids::name_checks;
use crate::check_timers::{CheckTimers, Due, FAILURE_OUTPUTS, OUTPUT_INTERVAL};
use crate::local_state::{Check, LocalState, node_uuid};
use crate::plan::LocalRequest;
use crate::{Config, RegistrationError, validate};

#[test]
fn checks_without_ids_are_named_as_consul_names_them() {
    let ids = |checks: Vec<CheckDef>| -> Vec<String> {
        name_checks(&service("w1"), checks).iter().map(|check| check.id.to_string()).collect()
    };
    assert_eq!(ids(vec![ttl(1)]), ["service:w1"]);
    let own = CheckDef::new("own", "", CheckKind::Static);
    assert_eq!(ids(vec![ttl(1), own, ttl(1)]), ["service:w1:1", "own", "service:w1:3"]);
    let named = name_checks(&service("w1"), vec![ttl(1)]).remove(0);
    assert_eq!(named.name.as_ref(), "Service 'web' check");
    assert_eq!(named.service_id.as_deref(), Some("w1"));
}

#[test]
fn a_nodes_uuid_is_its_own_and_always_the_same() {
    let uuid = node_uuid(7, NodeId(1));
    assert_eq!(uuid, node_uuid(7, NodeId(1)));
    assert_ne!(uuid, node_uuid(7, NodeId(2)));
    assert_ne!(uuid, node_uuid(8, NodeId(1)));
    assert_eq!(uuid.len(), 36);
}

/// Otherwise a job that ends at once would leave its node behind.
#[test]
fn a_node_that_leaves_with_the_command_that_registers_it_is_removed() {
    let local = config(vec![]).local_state().unwrap();
    let mut update = CatalogUpdate::default();
    update.push(CatalogOp::PutNode(local.node.clone()));
    let mut queue = VecDeque::from([Pending::own(LocalRequest::Leave)]);
    let state = State::new(SnapshotScope::Shared);
    update.take_requests(&mut queue, usize::MAX, &local, &state);
    assert!(matches!(update.ops.last(), Some(CatalogOp::RemoveNode(_))));
}

fn field(error: Result<(), RegistrationError>) -> String {
    match error {
        Err(RegistrationError::Invalid { field, .. }) => field,
        other => panic!("expected an invalid field, got {other:?}"),
    }
}

#[test]
fn validation_errors_name_the_field() {
    let mut def = service("w1");
    def.meta.insert("a b".to_owned(), "1".to_owned());
    assert_eq!(field(validate::service(&def)), "services[w1].meta");
    def.meta = (0..=limits::META_PAIRS).map(|n| (n.to_string(), String::new())).collect();
    let many = validate::service(&def).unwrap_err().to_string();
    assert_eq!(many, "services[w1]: meta has 65 entries, at most 64 are allowed");

    let tcp = |interval, timeout| {
        let address = "127.0.0.1:1".to_owned();
        let target = Target::Tcp { address, tls: None };
        CheckDef::new("c", "c", CheckKind::probe(target, interval, timeout))
    };
    let second = Duration::from_secs(1);
    assert_eq!(validate::check(&tcp(second, second)), Ok(()));
    assert_eq!(field(validate::check(&tcp(Duration::ZERO, second))), "checks[c].interval");
    assert_eq!(field(validate::check(&tcp(second, Duration::ZERO))), "checks[c].timeout");
    let ttl = CheckDef::new("c", "c", CheckKind::Ttl { ttl: Duration::ZERO });
    assert_eq!(field(validate::check(&ttl)), "checks[c].ttl");
}

#[test]
fn a_config_that_contradicts_itself_is_refused() {
    let twice = config(vec![(service("w1"), vec![]), (service("w1"), vec![])]);
    assert_eq!(field(twice.local_state().map(drop)), "services[w1]");
    let mut own = CheckDef::new("mine", "mine", CheckKind::Static);
    own.service_id = None;
    let shared = config(vec![(service("a"), vec![own.clone()]), (service("b"), vec![own])]);
    assert_eq!(field(shared.local_state().map(drop)), "services[b]");
    let mut short_ttl = config(vec![]);
    short_ttl.presence_ttl = Duration::from_millis(999);
    assert_eq!(field(short_ttl.local_state().map(drop)), "presence_ttl");
}

fn on_instance(kind: CheckKind) -> Check {
    let mut def = CheckDef::new("c", "c", kind);
    def.service_id = Some("w1".into());
    def.initial = Health::Passing;
    Check::new(def, Source::Api)
}

#[test]
fn a_ttl_counts_from_the_last_report() {
    let start = Instant::now();
    let at = |seconds| start + Duration::from_secs(seconds);
    let ttl = Duration::from_secs(10);
    let check = on_instance(CheckKind::Ttl { ttl });
    let mut clock = CheckTimers::default();
    clock.watch(&check, start);
    clock.restart_ttl(&check.def.id, ttl, at(9));
    assert_eq!(clock.take_due(at(18)), Due::default());
    assert_eq!(clock.next(), Some(at(19)));
    assert_eq!(clock.take_due(at(19)).expired, vec![check.def.id.clone()]);
    assert_eq!(clock.next(), None, "a TTL expires once");
}

#[test]
fn deregistration_counts_from_the_first_critical_result() {
    let start = Instant::now();
    let at = |seconds| start + Duration::from_secs(seconds);
    let mut check = on_instance(CheckKind::Static);
    check.def.deregister_after = Some(Duration::from_secs(30));
    let mut clock = CheckTimers::default();
    clock.watch(&check, start);
    assert_eq!(clock.next(), None);
    clock.take(&mut check, Health::Passing, String::new(), at(0));
    assert!(clock.take(&mut check, Health::Critical, "1".to_owned(), at(1)));
    clock.take(&mut check, Health::Critical, "2".to_owned(), at(20));
    assert_eq!(clock.take_due(at(30)).to_deregister, []);
    assert_eq!(clock.take_due(at(31)).to_deregister, [check.def.id.clone()]);
    clock.retry_deregistration(&check, at(32));
    clock.take(&mut check, Health::Passing, String::new(), at(32));
    assert_eq!(clock.take_due(at(99)).to_deregister, []);
}

#[test]
fn a_never_healthy_instance_gets_a_minute_from_each_registration() {
    let start = Instant::now();
    let at = |seconds| start + Duration::from_secs(seconds);
    let second = Duration::from_secs(1);
    let target = Target::Udp { address: "127.0.0.1:1".to_owned() };
    let mut check = on_instance(CheckKind::probe(target, second, second));
    check.def.deregister_after = Some(Duration::from_secs(5));
    // The initial status comes from a client, so it does not prove that the app was ever healthy.
    check.status = Health::Passing;
    let mut clock = CheckTimers::default();
    clock.watch(&check, start);
    clock.take(&mut check, Health::Critical, "refused".to_owned(), at(1));
    assert_eq!(clock.next(), Some(at(61)));
    clock.watch(&check, at(50));
    assert_eq!(clock.next(), Some(at(110)), "the app has just registered again");
    clock.take(&mut check, Health::Passing, String::new(), at(60));
    clock.take(&mut check, Health::Critical, "refused".to_owned(), at(70));
    assert_eq!(clock.next(), Some(at(75)), "it was healthy, so its own limit applies");
}

#[test]
fn new_reasons_of_a_failing_check_are_written_at_once_up_to_a_limit() {
    for status in [Health::Critical, Health::Warning] {
        let mut check = on_instance(CheckKind::Static);
        check.status = status;
        let mut timers = CheckTimers::default();
        let mut now = Instant::now();
        for _ in 0..2 {
            for reason in 0..FAILURE_OUTPUTS {
                assert!(timers.take(&mut check, status, reason.to_string(), now), "{reason}");
            }
            assert!(!timers.take(&mut check, status, "late".to_owned(), now));
            now += OUTPUT_INTERVAL;
            let released = timers.take_due(now).released_outputs;
            assert_eq!(released, [(check.def.id.clone(), "late".to_owned())]);
        }
    }
}

#[test]
fn output_changes_are_deferred_and_the_newest_is_written_next() {
    let start = Instant::now();
    let mut check = on_instance(CheckKind::Static);
    let mut clock = CheckTimers::default();
    let take = |check: &mut Check, clock: &mut CheckTimers, output: &str| {
        clock.take(check, Health::Passing, output.to_owned(), start)
    };
    assert!(take(&mut check, &mut clock, "1"));
    assert!(!take(&mut check, &mut clock, "2"));
    assert!(!take(&mut check, &mut clock, "3"));
    assert_eq!((check.output.as_str(), &*clock.newest(&check)), ("1", "3"));
    let due = clock.take_due(start + OUTPUT_INTERVAL);
    assert_eq!(due.released_outputs, [(check.def.id.clone(), "3".to_owned())]);
    // A change of the status is never deferred, and drops the deferred output.
    assert!(take(&mut check, &mut clock, "4"));
    assert!(!take(&mut check, &mut clock, "5"));
    assert!(clock.take(&mut check, Health::Critical, "6".to_owned(), start));
    assert_eq!(clock.newest(&check), "6");
    clock.forget(&check.def.id);
    assert_eq!(clock.next(), None);
}

#[test]
fn a_node_has_the_id_that_its_config_gives_it() {
    let id = uuid::Uuid::from_u128(5);
    let config = Config { node_id: Some(id), ..config(vec![]) };
    let mut local: LocalState = config.local_state().unwrap();
    local.identify(7, NodeId(1), Role::Edge);
    assert_eq!(*local.node.uuid, id.to_string());
}

#[test]
fn only_a_server_is_an_instance_of_the_servers_service() {
    let mut local: LocalState = config(vec![]).local_state().unwrap();
    local.identify(7, NodeId(1), Role::Edge);
    assert_eq!(local.service(SERVERS), None);
    local.identify(7, NodeId(1), Role::Server);
    assert_eq!(local.service(SERVERS).map(|service| service.def.port), Some(8300));
    local.identify(7, NodeId(2), Role::Edge);
    assert_eq!(local.service(SERVERS), None);
    assert_eq!(local.node.agent, Some(NodeId(2)));
}
