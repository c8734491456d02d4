//! A response that is too large for the agent's memory is refused with an error.

use serde_json::{Value, json};

use remora_testkit::Agent;

use super::{Outcome, capped, encode, get, outcome, post, put, text};
use crate::limits;

const MAX: usize = (512 << 20) / limits::RESPONSE_MEMORY_DIVISOR;

#[track_caller]
fn assert_refused((status, body): Outcome, expected: u16) {
    let names_limit = body.contains(&format!("at most {MAX} bytes"));
    assert!(status == expected && names_limit, "{status} {body:.300}");
}

#[test]
fn node_checks_repeated_for_many_instances_are_refused() {
    let agent = Agent::start(capped());
    for batch in 0..4 {
        let check =
            |n| json!({"CheckID": format!("c{batch}-{n}"), "Name": "c", "Output": text(4000)});
        let checks: Vec<Value> = (0..64).map(check).collect();
        let node = json!({"Node": "ext", "Address": "127.0.0.9", "Checks": checks});
        assert_eq!(put(&agent, "/v1/catalog/register", &node).0, 200);
    }
    for batch in 0..10 {
        let set = |n| {
            let service = json!({"ID": format!("w{batch}-{n}"), "Service": "web"});
            json!({"Service": {"Verb": "set", "Node": "ext", "Service": service}})
        };
        assert_eq!(put(&agent, "/v1/txn", &(0..60).map(set).collect::<Value>()).0, 200);
    }
    assert_refused(get(&agent, "/v1/health/service/web"), 500);
    assert_refused(get(&agent, "/v1/health/service/web?index=999999"), 500);
    assert_refused(get(&agent, "/v1/watch?service=web"), 200);
    let filter = encode("Service.ID == \"w0-0\"");
    assert_eq!(get(&agent, &format!("/v1/health/service/web?filter={filter}")).0, 200);
}

#[test]
fn a_range_of_too_many_large_keys_is_refused() {
    let agent = Agent::start(capped());
    for n in 0..=MAX / limits::KV_VALUE {
        let stored = agent.client().put(&format!("/v1/kv/big/{n}"), text(limits::KV_VALUE));
        assert_eq!(outcome(stored).0, 200);
    }
    assert_refused(get(&agent, "/v1/kv/big/?recurse"), 500);
    let mut range = json!({"key": "YmlnLw==", "range_end": "YmlnMA=="});
    assert_refused(post(&agent, "/v3/kv/range", &range), 429);
    range["limit"] = json!(1);
    assert_eq!(post(&agent, "/v3/kv/range", &range).0, 200);
}

#[test]
fn a_page_that_is_too_large_has_fewer_keys_and_more() {
    let agent = Agent::start(capped());
    let (value, count) = ("x".repeat(512 << 10), MAX / (512 << 10) + 1);
    for n in 0..count {
        assert_eq!(
            agent.client().put(&format!("/v1/kv/k{n:03}"), value.clone()).unwrap().status,
            200
        );
    }
    let mut range = json!({ "key": "aw==", "range_end": "bA==", "limit": 10_000 });
    let page = agent.client().post("/v3/kv/range", range.to_string()).unwrap().json();
    assert_eq!((&page["more"], &page["count"]), (&json!(true), &json!(count.to_string())));
    assert_eq!(page["kvs"][0]["key"], "azAwMA==");
    assert!(page["kvs"].as_array().unwrap().len() < count);
    range["sort_target"] = "MOD".into();
    assert_eq!(agent.client().post("/v3/kv/range", range.to_string()).unwrap().status, 429);

    let page_size = |key: &str| {
        let range = json!({ "key": key, "range_end": "bA==", "limit": count / 7 });
        let page = agent.client().post("/v3/kv/range", range.to_string()).unwrap().json();
        page["kvs"].as_array().unwrap().len()
    };
    assert_eq!(page_size("aw=="), count / 7);
    let registry = "L3JlZ2lzdHJ5Lw==";
    assert!(page_size(registry) <= count / 8);
}
