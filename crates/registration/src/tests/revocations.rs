//! A change that has waited for the cluster reaches the catalog only if its client still may make it.

use std::time::{Duration, SystemTime};

use remora_access::{
    AclCommand, AclTokenPut, Caller, DefaultPolicy, Denied, Links, PolicyPut, SecretId,
};
use remora_cluster::{Cluster, OwnToken};
use remora_model::{AclId, Health, NodeName, unix_nanos};
use remora_state::{Command, CommandRejected, Outcome, State};

use super::harness::{Harness, NODE, config, service, ttl};
use super::outages::until_sent;
use super::persistence::{crash_copy, start_with_disk};
use crate::author::Rights;
use crate::plan::LocalRequest;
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

/// Returns a cluster that denies by default. Its tokens expire after an hour.
async fn secured() -> Cluster {
    let cluster = Cluster::solo(NodeName::new(NODE).unwrap());
    change(&cluster, AclCommand::Enable { default: DefaultPolicy::Deny, created: 0 });
    for id in [APP, OTHER] {
        set_rules(&cluster, id, WRITES);
        let put = AclTokenPut {
            links: Links { policies: vec![id], ..Links::default() },
            created: unix_nanos(SystemTime::now()),
            ttl: Some(Duration::from_hours(1)),
            ..AclTokenPut::new(id, Some(SecretId::Open(secret(id).into())))
        };
        cluster.propose(Command::Acl(AclCommand::TokenPut(put))).await.unwrap();
    }
    cluster
}

fn author(id: AclId) -> Author {
    Author::Caller(Caller::TokenHash(remora_identity::digest_of_secret(&secret(id))))
}

fn client(harness: &Harness, id: AclId) -> Registration {
    harness.registration.on_behalf_of(author(id))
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
            assert_eq!((harness.has("new"), harness.has("removed")), (is_kept, !is_kept), "{case}");
            for check in ["service:removed", "service:replaced"] {
                let report = harness.registration.report(check, Health::Passing, String::new());
                assert_eq!(report.await.is_ok(), !is_kept, "{case}: {check}");
            }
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
    let (result, ()) = tokio::join!(app.register(service("new"), vec![], false), end_outage);
    let is_denied =
        matches!(result, Err(RegistrationError::Refused(CommandRejected::Denied(Denied::Token))));
    assert!(is_denied && !harness.has("new"), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn the_default_token_may_be_replaced_during_an_outage() {
    for is_replaced in [true, false] {
        let harness = Harness::enter(secured().await, vec![]).await;
        harness.cluster.set_own_token(OwnToken::Default, &secret(APP));
        harness.cluster.cut(true);
        let outage = harness.cluster.hold().await;
        let app = harness.registration.on_behalf_of(Author::DefaultToken);
        app.register(service("new"), vec![], false).await.unwrap();
        change(&harness.cluster, AclCommand::TokenDelete(APP));
        if is_replaced {
            harness.cluster.set_own_token(OwnToken::Default, &secret(OTHER));
        }
        drop(outage);
        until_sent(&harness).await;
        assert_eq!(harness.has("new"), is_replaced);
    }
}

#[tokio::test(start_paused = true)]
async fn a_token_that_expires_during_an_outage_withdraws_nothing() {
    let cluster = secured().await;
    let local = config(vec![]).local_state().unwrap();
    let def = service("new");
    let request = LocalRequest::Register { def, checks: Vec::new(), replace_checks: false };
    let permission = rights(&cluster.snapshot(), 0).permission_for(&author(APP), &request, &local);
    assert_eq!(rights(&cluster.snapshot(), 0).check(&permission), Ok(()));
    change(&cluster, AclCommand::TokenDelete(APP));
    assert_eq!(rights(&cluster.snapshot(), 59).check(&permission), Err(Denied::Token));
    assert_eq!(rights(&cluster.snapshot(), 61).check(&permission), Ok(()));
}

/// Returns the rights as they are some minutes from now.
fn rights(state: &State, minutes: u64) -> Rights<'_> {
    let now = SystemTime::now() + Duration::from_mins(minutes);
    Rights { state, node: NODE, default_caller: Caller::Nobody, now }
}
