//! Alias checks, and script checks that are not allowed.

use std::sync::Arc;
use std::time::Duration;

use remora_model::{CheckDef, CheckKind, Folded, Health, Source, Target};
use remora_state::{CatalogOp, NodeDef};

use super::harness::{Harness, config, service, ttl};
use crate::RegistrationError;

fn alias(id: &str, node: Option<&str>, service: Option<&str>) -> CheckDef {
    let (node, service) = (node.map(Arc::from), service.map(Arc::from));
    CheckDef::new(id, id, CheckKind::Alias { node, service })
}

fn status_and_output(status: Health, output: &str) -> Option<(Health, String)> {
    Some((status, output.to_owned()))
}

#[tokio::test(start_paused = true)]
async fn an_alias_follows_the_checks_of_an_instance() {
    let harness = Harness::open(vec![]).await;
    harness.registration.register(service("target"), vec![ttl(600)], false).await.unwrap();
    harness.registration.register(service("empty"), vec![], false).await.unwrap();
    for (id, of) in [("a", "target"), ("b", "empty"), ("c", "missing")] {
        harness.registration.register_check(alias(id, None, Some(of))).await.unwrap();
    }
    let missing =
        status_and_output(Health::Critical, "Service missing could not be found on node ");
    harness
        .until("an alias of a missing service is critical", |harness| harness.check("c") == missing)
        .await;
    // The checks of the node count too, except for the alias itself and the agent's heartbeat.
    harness.registration.deregister_check("c").await.unwrap();
    for (status, note, output) in [
        (Health::Passing, "fine", "All checks passing."),
        (Health::Warning, "hm", "Aliased check \"Service 'web' check\" failing: hm"),
        (Health::Critical, "dead", "Aliased check \"Service 'web' check\" failing: dead"),
        (Health::Passing, "", "All checks passing."),
    ] {
        harness.registration.report("service:target", status, note.to_owned()).await.unwrap();
        let wanted = status_and_output(status, output);
        harness.until(output, |harness| harness.check("a") == wanted).await;
    }
    harness.registration.deregister("target").await.unwrap();
    let gone = status_and_output(Health::Critical, "Service target could not be found on node ");
    harness.until("its instance is gone", |harness| harness.check("a") == gone).await;
}

#[tokio::test(start_paused = true)]
async fn an_alias_follows_another_node() {
    let harness = Harness::open(vec![]).await;
    let of_node = alias("a", Some("OTHER"), None);
    harness.registration.register_check(of_node).await.unwrap();
    let unknown = status_and_output(Health::Critical, "Node OTHER could not be found");
    harness.until("the node is unknown", |harness| harness.check("a") == unknown).await;
    let own = harness.state().node(super::harness::NODE).unwrap().def.clone();
    let other = NodeDef { name: "other".into(), agent: None, uuid: Box::default(), ..own };
    harness.catalog(CatalogOp::PutNode(other)).await;
    let empty = status_and_output(Health::Passing, "No checks found.");
    harness.until("the node has no checks", |harness| harness.check("a") == empty).await;
    harness
        .catalog(CatalogOp::PutCheck {
            node: Folded::new("other"),
            def: CheckDef::new("oc", "oc", CheckKind::Static),
            status: Health::Warning,
            output: "hm".to_owned(),
            source: Source::Catalog,
        })
        .await;
    let warned = status_and_output(Health::Warning, "Aliased check \"oc\" failing: hm");
    harness.until("the node's check warns", |harness| harness.check("a") == warned).await;
}

fn program() -> CheckDef {
    let target = Target::Exec { argv: vec!["true".to_owned()] };
    let second = Duration::from_secs(1);
    CheckDef::new("p", "p", CheckKind::probe(target, second, second))
}

#[tokio::test(start_paused = true)]
async fn script_checks_run_from_the_config_file_but_not_from_the_api() {
    let harness = Harness::open(vec![(service("own"), vec![program()])]).await;
    let refused = Err(RegistrationError::NoPrograms("q".to_owned()));
    let asked = CheckDef { id: "q".into(), ..program() };
    assert_eq!(harness.registration.register_check(asked.clone()).await, refused);
    let with = harness.registration.register(service("w1"), vec![asked.clone()], false).await;
    assert_eq!(with, refused);
    assert!(!harness.has("w1"));
    // A client cannot use the id of a configured service either.
    let again = harness.registration.register(service("own"), vec![program()], false).await;
    assert_eq!(again, Err(RegistrationError::NoPrograms("p".to_owned())));
    // The same holds for the catalog, from which an agent adopts checks of earlier runs.
    harness
        .catalog(CatalogOp::PutCheck {
            node: Folded::new(super::harness::NODE),
            def: asked,
            status: Health::Critical,
            output: String::new(),
            source: Source::Api,
        })
        .await;
    harness.registration.register(service("w2"), vec![], false).await.unwrap();
    assert!(harness.has("w2"));
    assert_eq!(harness.check("q"), status_and_output(Health::Critical, ""), "nobody has run it");
    assert!(config(vec![]).local_state().is_ok());
}
