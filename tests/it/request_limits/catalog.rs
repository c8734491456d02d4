//! Nodes, instances and checks have the same limits by every way in.

use std::fs;

use serde_json::{Map, Value, json};

use remora_testkit::{Agent, paths, run};

use super::{Case, Outcome, capped, case, get, put, run_cases, text};

/// Registers a service or a check, which has the keys of the config file.
type Way = fn(&Agent, Value) -> Outcome;

#[test]
fn catalog_limits_hold_by_every_way_in() {
    let agent = Agent::start(capped());
    assert_eq!(register(&agent, json!({})).0, 200);
    run_cases(&agent, cases());
}

#[test]
fn long_output_is_cut_by_every_way_in() {
    let agent = Agent::start(capped());
    let output = text(100_000);
    assert_eq!(register(&agent, json!({ "Check": { "Name": "c1", "Output": output } })).0, 200);
    let check = json!({ "Node": "n", "Name": "c2", "Output": output });
    assert_eq!(txn(&agent, "Check", json!({ "Check": check })).0, 200);
    assert_eq!(
        put(&agent, "/v1/agent/check/register", &json!({ "Name": "c3", "TTL": "1h" })).0,
        200
    );
    let update = json!({ "Status": "passing", "Output": output });
    assert_eq!(put(&agent, "/v1/agent/check/update/c3", &update).0, 200);
    let (_, checks) = get(&agent, "/v1/health/state/any");
    assert_eq!(checks.matches("a ... (captured 4096 of 100000 bytes)").count(), 3, "{checks:.300}");
}

pub fn cases() -> Vec<Case> {
    let services: [Way; 4] = [
        |agent, def| register(agent, json!({ "Service": catalog_service(def) })),
        |agent, def| txn(agent, "Service", json!({ "Node": "n", "Service": catalog_service(def) })),
        agent_service,
        config_service,
    ];
    let checks: [Way; 4] = [
        |agent, def| register(agent, json!({ "Check": catalog_check(&def) })),
        |agent, def| txn(agent, "Check", json!({ "Check": catalog_check(&def) })),
        |agent, def| put(agent, "/v1/agent/check/register", &agent_check(&def)),
        |agent, def| config_service(agent, json!({ "checks": [config_check(def)] })),
    ];
    let nodes: [Way; 2] = [
        |agent, mut node| {
            node["NodeMeta"] = node.as_object_mut().unwrap().remove("Meta").into();
            register(agent, node)
        },
        |agent, node| txn(agent, "Node", json!({ "Node": with_node(node) })),
    ];
    let mut cases: Vec<Case> = services.into_iter().flat_map(service_cases).collect();
    cases.extend(checks.into_iter().flat_map(check_cases));
    cases.extend(nodes.into_iter().flat_map(node_cases));
    cases.extend(check_count_cases());
    cases
}

fn service_cases(way: Way) -> Vec<Case> {
    let with =
        |build: fn(usize) -> Value| move |agent: &Agent, size: usize| way(agent, build(size));
    vec![
        case!(SERVICE_NAME, "service name", with(|n| json!({ "id": "s", "name": text(n) }))),
        case!(SERVICE_NAME, "service id", with(|n| json!({ "id": text(n) }))),
        case!(ADDRESS, "address", with(|n| json!({ "address": text(n) }))),
        case!(TAGS, "tags", with(|n| json!({ "tags": vec!["t"; n] }))),
        case!(TAG_BYTES, "tags", with(|n| json!({ "tags": ["t", text(n - 1)] }))),
        case!(META_PAIRS, "meta", with(|n| json!({ "meta": map(n, &json!("v")) }))),
        case!(META_KEY, "meta", with(|n| json!({ "meta": { text(n): "v" } }))),
        case!(META_VALUE, "meta", with(|n| json!({ "meta": { "k": text(n) } }))),
        case!(ATTRIBUTES, "locality", with(|n| json!({ "locality": { "region": text(n) } }))),
        case!(SERVICE_PORTS, "Ports", with(|n| json!({ "ports": ports(n) }))),
        case!(TAGGED_ADDRESSES, "tagged", with(|n| tagged(map(n, &endpoint("h"))))),
        case!(ADDRESS, "tagged", with(|n| tagged(map(1, &endpoint(&text(n)))))),
        case!(META_KEY, "tagged", with(|n| tagged(json!({ text(n): endpoint("h") })))),
    ]
}

fn check_cases(way: Way) -> Vec<Case> {
    let with = |key: &'static str| {
        move |agent: &Agent, size: usize| {
            way(
                agent,
                merged(
                    json!({ "id": "c", "name": "c", "notes": "", "alias": "s" }),
                    json!({ key: text(size) }),
                ),
            )
        }
    };
    vec![
        case!(CHECK_NAME, "check id", with("id")),
        case!(CHECK_NAME, "check name", with("name")),
        case!(CHECK_NOTES, "notes", with("notes")),
        case!(CHECK_TARGET, "target", with("alias")),
    ]
}

fn node_cases(way: Way) -> Vec<Case> {
    let with =
        |build: fn(usize) -> Value| move |agent: &Agent, size: usize| way(agent, build(size));
    vec![
        case!(NODE_NAME, "node name", with(|n| json!({ "Node": text(n) }))),
        case!(ADDRESS, "node address", with(|n| json!({ "Address": text(n) }))),
        case!(META_PAIRS, "meta", with(|n| json!({ "Meta": map(n, &json!("v")) }))),
        case!(META_KEY, "meta", with(|n| json!({ "Meta": { text(n): "v" } }))),
        case!(META_VALUE, "meta", with(|n| json!({ "Meta": { "k": text(n) } }))),
        case!(
            TAGGED_ADDRESSES,
            "tagged",
            with(|n| json!({ "TaggedAddresses": map(n, &json!("h")) }))
        ),
    ]
}

fn check_count_cases() -> [Case; 3] {
    let checks = |count: usize| (0..count).map(|n| json!({ "name": format!("c{n}"), "ttl": "1h" }));
    [
        case!(CATALOG_CHECKS, "checks", |agent, count| {
            let checks: Value = (0..count).map(|n| json!({ "Name": format!("c{n}") })).collect();
            register(agent, json!({ "Checks": checks }))
        }),
        case!(CATALOG_CHECKS, "checks", move |agent, count| {
            agent_service(agent, json!({ "checks": checks(count).collect::<Value>() }))
        }),
        case!(CATALOG_CHECKS, "checks", move |agent, count| {
            config_service(agent, json!({ "checks": checks(count).collect::<Value>() }))
        }),
    ]
}

fn map(count: usize, value: &Value) -> Value {
    (0..count).map(|n| (format!("k{n}"), value.clone())).collect::<Map<_, _>>().into()
}

fn ports(count: usize) -> Value {
    (1..=count).map(|n| json!({ "name": format!("p{n}"), "port": n, "default": n == 1 })).collect()
}

fn endpoint(address: &str) -> Value {
    json!({ "address": address, "port": 80 })
}

fn tagged(addresses: Value) -> Value {
    json!({ "tagged_addresses": addresses })
}

fn merged(mut defaults: Value, given: Value) -> Value {
    let Value::Object(given) = given else { panic!("{given} is no object") };
    defaults.as_object_mut().unwrap().extend(given);
    defaults
}

fn with_node(given: Value) -> Value {
    merged(json!({ "Node": "n", "Address": "127.0.0.1" }), given)
}

fn register(agent: &Agent, given: Value) -> Outcome {
    put(agent, "/v1/catalog/register", &with_node(given))
}

fn txn(agent: &Agent, kind: &str, given: Value) -> Outcome {
    put(agent, "/v1/txn", &json!([{ kind: merged(json!({ "Verb": "set" }), given) }]))
}

fn catalog_service(given: Value) -> Value {
    let mut def = merged(json!({ "name": "s" }), given);
    def["Service"] = def.as_object_mut().unwrap().remove("name").into();
    def
}

fn agent_service(agent: &Agent, given: Value) -> Outcome {
    put(agent, "/v1/agent/service/register", &merged(json!({ "name": "s" }), given))
}

fn config_service(agent: &Agent, given: Value) -> Outcome {
    let file = agent.path("service.yaml");
    let service = merged(json!({ "name": "s" }), given);
    let config = json!({ "node": "n", "data_dir": agent.path("unused"), "services": [service] });
    fs::write(&file, format!("{config:#}")).unwrap();
    match run(paths::program(), &["check-config", file.to_str().unwrap()]) {
        Ok(output) => (200, output),
        Err(output) => (400, output),
    }
}

fn agent_check(def: &Value) -> Value {
    let names = json!({ "ID": def["id"], "Name": def["name"] });
    merged(names, json!({ "Notes": def["notes"], "AliasService": def["alias"] }))
}

fn catalog_check(def: &Value) -> Value {
    let definition = json!({ "AliasService": def["alias"] });
    let names = json!({ "Node": "n", "CheckID": def["id"], "Name": def["name"] });
    merged(names, json!({ "Notes": def["notes"], "Definition": definition }))
}

fn config_check(mut def: Value) -> Value {
    def["alias"] = json!({ "service": def["alias"] });
    def
}
