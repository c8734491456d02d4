//! Services that the link's token may not read.

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::*;
use crate::commit::{row_between, row_during};
use crate::denials::{Denials, Missing};
use crate::fetch::Outage;
use crate::rights::{Item, find_denied};

/// A link that lists `web` and `DB`, with the catalog that it has stored.
struct Replica {
    config: LinkConfig,
    denials: Denials,
    state: State,
    /// The next response is that of a blocking query.
    has_waited: bool,
    /// The duration of the outage before the next response.
    age: Duration,
    now: Instant,
}

fn instance(name: &str, port: u16) -> Value {
    json!({ "ID": name, "Service": name, "Address": "", "Port": port })
}

/// Returns a whole catalog with a server, and a node with these instances.
fn whole(instances: &[Value]) -> Value {
    let checks = json!([check("db", "critical", "")]);
    json!([node("server", json!([]), json!([])), node("vm", json!(instances), checks)])
}

fn denied_service(name: &str) -> [Item; 1] {
    [Item::Service(name.into())]
}

impl Replica {
    fn new() -> Replica {
        let spellings: Vec<Arc<str>> = vec!["web".into(), "DB".into()];
        let services = Some(Arc::new(spellings.iter().map(Folded::of).collect()));
        let config = LinkConfig { services, spellings, ..config(&[]) };
        let mut state = State::default();
        let bootstrap = ClusterBootstrap::unshared(NodeName::new("n").unwrap());
        apply(&mut state, Command::Bootstrap(bootstrap));
        Replica {
            config,
            denials: Denials::default(),
            state,
            has_waited: false,
            age: Duration::ZERO,
            now: Instant::now(),
        }
    }

    fn with_both_services() -> Replica {
        let mut replica = Replica::new();
        replica.receive(&whole(&[instance("web", 1), instance("db", 1)]), &[]).unwrap();
        replica
    }

    /// Returns a link without `services` that has stored both.
    fn unlisted() -> Replica {
        Replica { config: config(&[]), ..Replica::with_both_services() }
    }

    /// Stores a response, and returns its catalog unless a whole one is needed.
    fn receive(&mut self, response: &Value, lacking: &[Item]) -> Option<Catalog> {
        let mut remote = catalog(response, &self.config);
        remote.may_be_filtered = remote.changed.is_none() && !lacking.is_empty();
        let stored = self.state.link_catalog("dc2");
        let missing = self.denials.find_missing(&self.config, &stored, &remote);
        let lacking = lacking.iter().cloned().collect();
        let has_ended = self.denials.record(missing.clone(), &lacking, self.age, self.now);
        if self.has_waited && self.denials.may_predate_grant(has_ended, &missing, &stored)
            || !self.denials.apply(&mut remote, &stored, &self.config, self.now)
        {
            return None;
        }
        let (max_stale, freshness) = (Duration::MAX, Freshness::Current);
        let row = LinkRow { position: 0, services: None, max_stale, freshness, error: None };
        let (ops, row) = (diff(&stored, &remote, Outputs::Compare).concat(), Some(Arc::new(row)));
        let update = LinkUpdate { name: "dc2".into(), term: 1, ops, row };
        apply(&mut self.state, Command::Link(Box::new(update)));
        Some(remote)
    }

    fn find_missing(&self, response: &Value) -> Missing {
        let remote = catalog(response, &self.config);
        self.denials.find_missing(&self.config, &self.state.link_catalog("dc2"), &remote)
    }

    fn instances(&self, service: &str) -> Vec<(i32, Health)> {
        let stored = self.state.link_catalog("dc2");
        stored.instances(service).map(|view| (view.instance.def.port, view.health())).collect()
    }
}

#[test]
fn a_denied_service_keeps_its_instances_while_others_change() {
    let (mut replica, lacking) = (Replica::with_both_services(), denied_service("db"));
    let denial = replica.receive(&whole(&[instance("web", 2)]), &lacking).unwrap().denial.unwrap();
    assert!(denial.text.contains("may not read the service db") && denial.unavailable.is_empty());
    assert_eq!(replica.instances("web"), [(2, Health::Passing)]);
    assert_eq!(replica.instances("db"), [(1, Health::Critical)]);
    // The node has no readable instance left, so the changes omit it.
    let removal = json!({ "Changed": [["vm", "web"]], "Nodes": [] });
    assert!(replica.receive(&removal, &lacking).unwrap().denial.is_some());
    assert!(replica.instances("web").is_empty());
    assert_eq!(replica.instances("db"), [(1, Health::Critical)]);
}

#[test]
fn a_readable_service_without_instances_is_empty() {
    let mut replica = Replica::with_both_services();
    assert!(replica.receive(&whole(&[instance("web", 1)]), &[]).unwrap().denial.is_none());
    assert!(replica.instances("db").is_empty());
}

#[test]
fn a_service_whose_nodes_are_all_hidden_is_denied() {
    let (mut replica, lacking) = (Replica::with_both_services(), [Item::Node("vm".into())]);
    let elsewhere = json!([node("other", json!([instance("web", 2)]), json!([]))]);
    let denial = replica.receive(&elsewhere, &lacking).unwrap().denial.unwrap();
    assert!(denial.text.contains("the node vm of the service db:"), "{}", denial.text);
    assert_eq!(replica.instances("web"), [(2, Health::Passing)]);
    assert_eq!(replica.instances("db"), [(1, Health::Critical)]);
}

#[test]
fn after_max_stale_a_denied_service_is_unavailable() {
    let (mut replica, lacking) = (Replica::with_both_services(), denied_service("db"));
    let (web, unchanged) = (whole(&[instance("web", 1)]), json!({ "Changed": [], "Nodes": [] }));
    replica.receive(&web, &lacking).unwrap();
    replica.now += replica.config.max_stale;
    assert!(replica.receive(&unchanged, &lacking).is_none());
    for response in [&web, &unchanged] {
        let denial = replica.receive(response, &lacking).unwrap().denial.unwrap();
        assert_eq!(denial.unavailable, BTreeSet::from([Folded::new("db")]));
        assert!(replica.instances("db").is_empty());
    }
}

#[test]
fn a_denial_does_not_revive_instances_that_have_expired_in_an_outage() {
    for (seconds, expected) in [(59, 1), (60, 0)] {
        let mut replica = Replica::with_both_services();
        replica.age = Duration::from_secs(seconds);
        replica.receive(&whole(&[instance("web", 1)]), &denied_service("db")).unwrap();
        assert_eq!(replica.instances("db").len(), expected, "{seconds}");
    }
}

#[test]
fn a_service_that_was_never_readable_is_unavailable_by_its_spelling_in_the_config() {
    let received = Replica::new().receive(&whole(&[instance("web", 1)]), &denied_service("DB"));
    assert_eq!(received.unwrap().denial.unwrap().unavailable, BTreeSet::from([Folded::new("db")]));
}

#[test]
fn kept_instances_go_once_the_service_is_readable_and_empty() {
    let (mut replica, web) = (Replica::with_both_services(), whole(&[instance("web", 1)]));
    replica.receive(&web, &denied_service("db")).unwrap();
    assert!(replica.receive(&json!({ "Changed": [], "Nodes": [] }), &[]).is_none());
    assert!(replica.receive(&web, &[]).unwrap().denial.is_none());
    assert!(replica.instances("db").is_empty());
}

#[test]
fn a_catalog_that_may_be_older_than_a_grant_is_read_again() {
    let (web, both) =
        (whole(&[instance("web", 1)]), whole(&[instance("web", 2), instance("db", 2)]));
    // The link has seen the denial, or the denial has begun and ended during one query.
    for was_seen in [true, false] {
        for (response, is_used) in [(&web, false), (&both, true)] {
            let mut replica = Replica { has_waited: true, ..Replica::with_both_services() };
            if was_seen {
                replica.receive(&web, &denied_service("db")).unwrap();
            }
            assert_eq!(replica.receive(response, &[]).is_some(), is_used, "{was_seen}");
            assert_eq!(replica.instances("db").len(), 1);
        }
    }
    let mut replica = Replica { has_waited: true, ..Replica::new() };
    replica.receive(&web, &denied_service("DB")).unwrap();
    assert!(replica.receive(&web, &[]).is_none(), "it has no instance that could stay");
    assert!(replica.receive(&web, &[]).is_some(), "it is known to be empty");
}

#[test]
fn a_denied_service_is_stale_and_ages_across_an_election() {
    let (mut replica, web) = (Replica::with_both_services(), whole(&[instance("web", 1)]));
    replica.receive(&web, &denied_service("db")).unwrap();
    replica.now += Duration::from_secs(40);
    let denial = replica.receive(&web, &denied_service("db")).unwrap().denial.unwrap();
    let error = request::error(LinkErrorKind::Denied(denial.kept), "");
    let row = LinkRow { error: Some(error), ..row_listing(None) };
    let ages = [Some("DB"), Some("web"), None].map(|service| row.age_of(service));
    assert_eq!(ages, [Some(Duration::from_secs(40)), None, None]);

    let error = request::error(LinkErrorKind::Unreachable, "down");
    let outage = Outage { error, since: Instant::now(), inherited: Duration::from_secs(5) };
    let row = row_during(Some(&outage), Some(&row), &row);
    let ages = [Some("db"), Some("web")].map(|service| row.age_of(service).unwrap().as_secs());
    assert_eq!(ages, [45, 5]);

    replica.denials = Denials::resume(&row, &replica.config);
    let presumed = replica.denials.lacking(&replica.find_missing(&web));
    assert_eq!(presumed, denied_service("db").into(), "if the new leader gets no answer");
    for (seconds, expected) in [(0, 1), (19, 1), (1, 0)] {
        replica.now += Duration::from_secs(seconds);
        replica.receive(&web, &denied_service("db")).unwrap();
        assert_eq!(replica.instances("db").len(), expected, "{seconds}");
    }
}

#[test]
fn a_service_that_moves_to_a_hidden_node_is_unavailable_at_once() {
    let remaining = node("vm", json!([]), json!([]));
    for response in [
        whole(&[instance("web", 1)]),
        json!({ "Changed": [["vm", "db"]], "Nodes": [remaining] }),
        json!({ "Changed": [["vm", ""]], "Nodes": [] }),
    ] {
        let mut replica = Replica::with_both_services();
        let received = replica.receive(&response, &[Item::NodesOf("DB".into())]).unwrap();
        assert_eq!(received.denial.unwrap().unavailable, BTreeSet::from([Folded::new("db")]));
        assert!(replica.instances("db").is_empty(), "{response}");

        let mut replica = Replica::with_both_services();
        assert!(replica.receive(&response, &[]).unwrap().denial.is_none(), "{response}");
        assert!(replica.instances("db").is_empty(), "{response}");
    }
}

#[test]
fn changes_that_leave_an_instance_cause_no_question() {
    let mut replica = Replica::new();
    let both = json!([instance("web", 1), instance("db", 1)]);
    let nodes = json!([node("a", both.clone(), json!([])), node("b", both, json!([]))]);
    replica.receive(&nodes, &[]).unwrap();
    let remaining = node("b", json!([]), json!([]));
    for changes in [
        json!({ "Changed": [["a", ""]], "Nodes": [] }),
        json!({ "Changed": [["a", ""], ["b", ""]], "Nodes": [remaining] }),
    ] {
        assert!(replica.find_missing(&changes).is_empty(), "{changes}");
    }
}

#[test]
fn hidden_nodes_are_not_looked_up_if_the_catalog_omits_nothing() {
    let missing = Replica::with_both_services().find_missing(&whole(&[instance("web", 1)]));
    let expected = BTreeSet::from([Item::Service("db".into()), Item::Node("vm".into())]);
    assert_eq!(missing, Missing::from([(Folded::new("db"), expected)]));
}

#[test]
fn a_kept_service_stays_although_its_lookup_is_filtered_too() {
    for item in [Item::Service("db".into()), Item::Node("vm".into())] {
        let mut replica = Replica::with_both_services();
        replica
            .receive(&whole(&[instance("web", 1)]), &[item, Item::NodesOf("DB".into())])
            .unwrap();
        assert_eq!(replica.instances("db"), [(1, Health::Critical)]);
    }
}

#[test]
fn a_link_without_services_keeps_a_denied_service_for_max_stale() {
    let (web, unchanged) = (whole(&[instance("web", 2)]), json!({ "Changed": [], "Nodes": [] }));
    for lacking in [denied_service("db"), [Item::Node("vm".into())]] {
        let mut replica = Replica::unlisted();
        for response in [&web, &unchanged] {
            let denial = replica.receive(response, &lacking).unwrap().denial.unwrap();
            assert!(denial.text.contains("service db: grant that, or list"), "{}", denial.text);
            assert_eq!(replica.instances("web"), [(2, Health::Passing)]);
            assert_eq!(replica.instances("db"), [(1, Health::Critical)]);
        }
        replica.now += replica.config.max_stale;
        assert!(replica.receive(&unchanged, &lacking).is_none());
        replica.receive(&web, &lacking).unwrap();
        assert!(replica.instances("db").is_empty());
        // The withdrawal may be deliberate, so it must not remain an error.
        for response in [&unchanged, &web] {
            assert!(replica.receive(response, &lacking).unwrap().denial.is_none());
        }
    }
}

#[test]
fn a_link_without_services_removes_a_deregistered_service_at_once() {
    let remaining = node("vm", json!([]), json!([]));
    let removal = json!({ "Changed": [["vm", "db"]], "Nodes": [remaining] });
    assert!(Replica::unlisted().find_missing(&removal).is_empty());
    for response in [removal, whole(&[instance("web", 1)])] {
        let mut replica = Replica::unlisted();
        assert!(replica.receive(&response, &[]).unwrap().denial.is_none(), "{response}");
        assert!(replica.instances("db").is_empty(), "{response}");
    }
}

#[test]
fn a_link_without_services_does_not_miss_what_it_never_had() {
    let replica = Replica { config: config(&[]), ..Replica::new() };
    assert!(replica.find_missing(&whole(&[instance("web", 1)])).is_empty());
}

fn row_listing(names: Option<&[&str]>) -> LinkRow {
    let services = names.map(|names| Arc::new(names.iter().copied().map(Folded::new).collect()));
    let (max_stale, freshness) = (Duration::MAX, Freshness::Current);
    LinkRow { position: 0, services, max_stale, freshness, error: None }
}

#[test]
fn a_new_leader_presumes_that_an_expired_denial_continues() {
    let mut replica = Replica::new();
    let missing = replica.find_missing(&whole(&[instance("web", 1)]));
    let denied = request::error(LinkErrorKind::Denied(Arc::default()), "");
    // Without a denial, the row lacks the service because the config has just gained it.
    for (error, expected) in [(Some(denied), &denied_service("DB")[..]), (None, &[])] {
        let row = LinkRow { error, ..row_listing(Some(&["web"])) };
        replica.denials = Denials::resume(&row, &replica.config);
        assert_eq!(Vec::from_iter(replica.denials.lacking(&missing)), expected);
    }
}

#[test]
fn a_service_is_unavailable_before_the_first_entry_removes_its_instances() {
    let (all, web) = (row_listing(None), row_listing(Some(&["web"])));
    for wider in [&all, &row_listing(Some(&["web", "db"]))] {
        assert_eq!(row_between(wider, &web), web);
        assert_eq!(row_between(&web, wider), web);
        assert_eq!(row_between(wider, wider), *wider);
    }
}

fn reject(status: u16, text: &'static str) -> Result<Response<Body>, CallError> {
    Ok(Response::builder().status(status).body(text.into()).unwrap())
}

#[tokio::test(start_paused = true)]
async fn only_an_outage_fails_the_question_about_rights() {
    let _budget = BUDGET.lock().await;
    let items = BTreeSet::from([Item::Service("db".into()), Item::Node("vm".into())]);
    let cases: [(Script, Option<usize>); 8] = [
        (|| ok(r#"[{"Allow":false},{"Allow":true}]"#), Some(1)),
        (|| ok("[false,false]"), Some(2)),
        (|| reject(401, "ACL support disabled"), Some(0)),
        (|| reject(404, ""), Some(0)),
        (|| reject(403, "the proxy passes only GET"), Some(0)),
        (|| reject(500, "No cluster leader"), None),
        (|| ok("<html>"), Some(0)),
        (|| Err(CallError::Lost("closed".into())), None),
    ];
    for (case, (script, expected)) in cases.into_iter().enumerate() {
        let denied = find_denied(&config(&[]), &*server(script), false, &items).await;
        assert_eq!(denied.ok().map(|denied| denied.len()), expected, "case {case}");
    }
}
