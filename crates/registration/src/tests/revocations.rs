//! A change that has waited for the cluster reaches the catalog only if its client still may make it.

use std::time::Duration;

use remora_access::{
    AclCommand, AclTokenPut, Caller, DefaultPolicy, Denied, Links, PolicyPut, SecretId,
};
use remora_cluster::{Cluster, OwnToken};
use remora_model::{AclId, CheckDef, CheckKind, Folded, Health, NodeName, ServiceDef, Source};
use remora_state::{CatalogOp, Command, CommandRejected, Outcome};

use super::harness::{Harness, NODE, service, ttl};
use super::outages::until_sent;
use super::persistence::{crash_copy, start_with_disk};
use crate::{Author, Registration, RegistrationError};

const WRITES: &str = r#"service "web" { policy = "write" }"#;
const READS: &str = r#"service "web" { policy = "read" }"#;
/// Each token has the policy with the same ID.
const APP: AclId = AclId(11);
const OTHER: AclId = AclId(12);

fn change(cluster: &Cluster, command: AclCommand) {
    let outcome = cluster.overtake(Command::Acl(command));
    assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
}

fn set_rules(cluster: &Cluster, id: AclId, rules: &str) {
    let new = cluster.snapshot().acl().policy(id).is_none();
    let put = PolicyPut { new, ..PolicyPut::made(id, &format!("policy-{}", id.0), rules) };
    change(cluster, AclCommand::PolicyPut(put));
}

fn secret(id: AclId) -> String {
    format!("11111111-2222-3333-4444-{:012}", id.0)
}

/// Returns a cluster that denies by default.
async fn secured() -> Cluster {
    let cluster = Cluster::solo(NodeName::new(NODE).unwrap());
    change(&cluster, AclCommand::Enable { default: DefaultPolicy::Deny, created: 0 });
    for id in [APP, OTHER] {
        set_rules(&cluster, id, WRITES);
        let put = AclTokenPut {
            links: Links { policies: vec![id], ..Links::default() },
            ..AclTokenPut::new(id, Some(SecretId::Open(secret(id).into())))
        };
        cluster.propose(Command::Acl(AclCommand::TokenPut(put))).await.unwrap();
    }
    cluster
}

fn caller(id: AclId) -> Caller {
    Caller::TokenHash(remora_identity::digest_of_secret(&secret(id)))
}

fn client(harness: &Harness, id: AclId) -> Registration {
    harness.registration.on_behalf_of(Author::Caller(caller(id)))
}

#[tokio::test(start_paused = true)]
async fn only_the_changes_of_a_client_that_has_lost_the_right_are_discarded() {
    type Event = fn(&Cluster);
    let events: [(&str, Event, bool); 5] = [
        ("nothing", |_| {}, true),
        ("widened", |cluster| set_rules(cluster, APP, &format!("{WRITES}\nacl = \"read\"")), true),
        ("narrowed", |cluster| set_rules(cluster, APP, READS), false),
        ("policy deleted", |cluster| change(cluster, AclCommand::PolicyDelete(APP)), false),
        ("token deleted", |cluster| change(cluster, AclCommand::TokenDelete(APP)), false),
    ];
    for (event, revoke, is_kept) in events {
        for crashes in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let mut harness = start_with_disk(dir.path(), secured().await).await;
            let (app, other) = (client(&harness, APP), client(&harness, OTHER));
            for id in ["removed", "replaced"] {
                app.register(service(id), vec![ttl(600)], false).await.unwrap();
            }
            harness.cluster.cut(true);
            let outage = harness.cluster.hold().await;
            change_all(&app, &other).await;
            revoke(&harness.cluster);
            harness.cluster.cut(false);
            let crashed = crash_copy(dir.path());
            if crashes {
                let cluster = harness.end().await;
                drop(outage);
                harness = start_with_disk(crashed.path(), cluster).await;
            } else {
                drop(outage);
            }
            until_sent(&harness).await;
            // The worker has then adopted whatever the discarded changes had removed.
            tokio::time::sleep(Duration::from_secs(5)).await;

            let case = format!("{event}, crashes: {crashes}");
            assert!(harness.has("of-other"), "{case}");
            assert_eq!(
                harness.context.status_board.contains("presence/discarded"),
                !is_kept,
                "{case}"
            );
            assert_eq!(harness.has("new"), is_kept, "{case}");
            assert!(!harness.has("removed"), "{case}");
            let report =
                harness.registration.report("service:replaced", Health::Passing, String::new());
            assert_eq!(report.await.is_ok(), !is_kept, "{case}");
        }
    }
}

/// Makes each kind of change.
async fn change_all(app: &Registration, other: &Registration) {
    app.register(service("new"), vec![], false).await.unwrap();
    app.deregister("removed").await.unwrap();
    app.register(service("replaced"), vec![], true).await.unwrap();
    other.register(service("of-other"), vec![], false).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_request_that_is_in_flight_when_the_connection_returns_is_denied() {
    let harness = Harness::enter(secured().await, vec![]).await;
    let app = client(&harness, APP);
    harness.cluster.cut(true);
    let outage = harness.cluster.hold().await;
    let end_outage = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        change(&harness.cluster, AclCommand::TokenDelete(APP));
        drop(outage);
    };
    let queued = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        app.register(service("queued"), vec![], false).await
    };
    let (result, queued, ()) =
        tokio::join!(app.register(service("new"), vec![], false), queued, end_outage);
    assert!(queued.is_err() && !harness.has("queued"), "{queued:?}");
    let is_denied = matches!(
        result,
        Err(RegistrationError::Refused(CommandRejected::Denied(Denied::Permission)))
    );
    assert!(is_denied && !harness.has("new"), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn the_leader_judges_a_token_although_the_agent_has_noticed_no_outage() {
    let harness = Harness::enter(secured().await, vec![]).await;
    client(&harness, OTHER).register(service("first"), vec![], false).await.unwrap();
    change(&harness.cluster, AclCommand::TokenDelete(APP));
    let result = client(&harness, APP).register(service("new"), vec![], false).await;
    assert!(result.is_err() && !harness.has("new"), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn the_token_of_a_service_removes_a_check_that_only_the_catalog_has() {
    let harness = Harness::enter(secured().await, vec![]).await;
    let app = client(&harness, APP);
    app.register(service("web"), vec![], false).await.unwrap();
    let id = "_service_maintenance:web";
    let put = CatalogOp::PutCheck {
        node: Folded::new(NODE),
        def: CheckDef { kind: CheckKind::Static, ..check_of("web", id) },
        status: Health::Critical,
        output: String::new(),
        source: Source::Catalog,
    };
    harness.cluster.propose(Command::Catalog(vec![put])).await.unwrap();
    app.deregister_check(id).await.unwrap();
    assert_eq!(harness.status(id), None);
}

#[tokio::test(start_paused = true)]
async fn a_change_with_the_default_token_stays_if_that_or_its_successor_is_valid() {
    for (is_deleted, successor, is_kept) in
        [(true, secret(OTHER), true), (false, String::new(), true), (true, secret(APP), false)]
    {
        let harness = Harness::enter(secured().await, vec![]).await;
        harness.cluster.cut(true);
        let outage = harness.cluster.hold().await;
        let app = harness.registration.on_behalf_of(Author::DefaultToken(caller(APP)));
        app.register(service("new"), vec![], false).await.unwrap();
        if is_deleted {
            change(&harness.cluster, AclCommand::TokenDelete(APP));
        }
        harness.cluster.set_own_token(OwnToken::Default, &successor);
        drop(outage);
        until_sent(&harness).await;
        assert_eq!(harness.has("new"), is_kept, "{successor:?}");
    }
}

fn check_of(instance: &str, id: &str) -> CheckDef {
    let mut check = CheckDef::new(id, id, CheckKind::Ttl { ttl: Duration::from_secs(600) });
    check.service_id = Some(instance.into());
    check
}

#[tokio::test(start_paused = true)]
async fn a_revoked_client_takes_no_valid_change_of_the_same_instance_with_it() {
    let harness = Harness::enter(secured().await, vec![]).await;
    let (revoked, valid) = (client(&harness, APP), client(&harness, OTHER));
    for id in ["removed", "checked", "overwritten"] {
        valid.register(service(id), vec![ttl(600)], false).await.unwrap();
    }
    harness.cluster.cut(true);
    let outage = harness.cluster.hold().await;
    let moved = |id| ServiceDef { port: 666, ..service(id) };
    for id in ["rotated", "removed", "checked", "orphaned"] {
        revoked.register(moved(id), vec![], false).await.unwrap();
    }
    for id in ["rotated", "extended", "repeated"] {
        valid.register(service(id), vec![], false).await.unwrap();
    }
    revoked.register(service("repeated"), vec![], false).await.unwrap();
    harness.registration.deregister("removed").await.unwrap();
    for _ in 0..2 {
        revoked.register(moved("removed"), vec![], false).await.unwrap();
    }
    valid.register_check(check_of("checked", "valid")).await.unwrap();
    valid.register_check(check_of("orphaned", "orphan")).await.unwrap();
    revoked.register_check(check_of("extended", "rogue")).await.unwrap();
    valid.register_check(check_of("overwritten", "second")).await.unwrap();
    revoked.register_check(check_of("overwritten", "service:overwritten")).await.unwrap();
    change(&harness.cluster, AclCommand::TokenDelete(APP));
    harness.cluster.cut(false);
    drop(outage);
    until_sent(&harness).await;
    tokio::time::sleep(Duration::from_secs(5)).await;

    let state = harness.state();
    let node = Folded::new(NODE);
    let instances = state.instances_on_node(&node).filter(|row| &*row.def.name == "web");
    let mut instances: Vec<_> = instances.map(|row| (&*row.def.id, row.def.port)).collect();
    instances.sort_unstable();
    assert_eq!(
        instances,
        ["checked", "extended", "overwritten", "repeated", "rotated"].map(|id| (id, 8080))
    );
    for (check, exists) in [
        ("valid", true),
        ("second", true),
        ("service:checked", true),
        ("service:overwritten", true),
        ("rogue", false),
        ("orphan", false),
    ] {
        let report = valid.report(check, Health::Passing, String::new()).await;
        assert_eq!((report.is_ok(), harness.status(check).is_some()), (exists, exists), "{check}");
    }
    let check = state.check(&node, "service:overwritten").unwrap();
    assert_eq!(&*check.def.name, "Service 'web' check");
}

#[tokio::test(start_paused = true)]
async fn a_discarded_registration_keeps_a_pending_result_and_maintenance() {
    let harness = Harness::enter(secured().await, vec![]).await;
    let (revoked, valid) = (client(&harness, APP), client(&harness, OTHER));
    valid.register(service("web"), vec![ttl(600)], false).await.unwrap();
    valid.report("service:web", Health::Passing, String::new()).await.unwrap();
    harness.cluster.cut(true);
    let outage = harness.cluster.hold().await;
    revoked.register(service("web"), vec![ttl(600)], false).await.unwrap();
    valid.report("service:web", Health::Critical, String::new()).await.unwrap();
    let maintenance = "_service_maintenance:web";
    let check = CheckDef { kind: CheckKind::Maintenance, ..check_of("web", maintenance) };
    revoked.register_check(check).await.unwrap();
    change(&harness.cluster, AclCommand::TokenDelete(APP));
    harness.cluster.cut(false);
    drop(outage);
    until_sent(&harness).await;
    tokio::time::sleep(Duration::from_secs(5)).await;

    assert_eq!(harness.status("service:web"), Some(Health::Critical));
    assert_eq!(harness.status(maintenance), Some(Health::Critical));
}

#[tokio::test(start_paused = true)]
async fn a_discard_restores_the_former_rows_after_the_catalog_has_lost_the_node() {
    for is_node_lost in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let harness = start_with_disk(dir.path(), secured().await).await;
        let app = client(&harness, APP);
        let ids = ["checked", "moved", "repeated"];
        for id in ids {
            app.register(service(id), vec![ttl(600)], false).await.unwrap();
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
        harness.cluster.cut(true);
        let outage = harness.cluster.hold().await;
        app.deregister_check("service:checked").await.unwrap();
        let moved = ServiceDef { port: 666, ..service("moved") };
        for def in [moved, service("repeated"), service("new")] {
            app.register(def, vec![ttl(600)], false).await.unwrap();
        }
        change(&harness.cluster, AclCommand::TokenDelete(APP));
        let node = Folded::new(NODE);
        let removals = if is_node_lost {
            vec![CatalogOp::RemoveNode(node.clone())]
        } else {
            vec![CatalogOp::RemoveInstance { node: node.clone(), id: "repeated".into() }]
        };
        harness.cluster.overtake(Command::Catalog(removals));
        harness.cluster.cut(false);
        drop(outage);
        until_sent(&harness).await;
        tokio::time::sleep(Duration::from_secs(5)).await;

        let state = harness.state();
        for id in ids {
            let exists = is_node_lost || id != "repeated";
            let port = state.instance(&node, id).map(|row| row.def.port);
            assert_eq!(port, exists.then_some(8080), "{id}, {is_node_lost}");
            assert_eq!(harness.status(&format!("service:{id}")).is_some(), exists, "{id}");
        }
        assert!(!harness.has("new"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_report_succeeds_although_it_is_sent_with_a_denied_registration() {
    let harness = Harness::enter(secured().await, vec![]).await;
    let (revoked, valid) = (client(&harness, APP), client(&harness, OTHER));
    valid.register(service("web"), vec![ttl(600)], false).await.unwrap();
    change(&harness.cluster, AclCommand::TokenDelete(APP));
    let (denied, report) = tokio::join!(
        revoked.register(service("new"), vec![], false),
        valid.report("service:web", Health::Passing, String::new())
    );
    assert!(denied.is_err() && report.is_ok(), "{denied:?} {report:?}");
    assert_eq!(harness.status("service:web"), Some(Health::Passing));
}
