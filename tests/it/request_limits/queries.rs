//! Limits of filters, streams, events and prepared queries.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use serde_json::json;

use remora_testkit::Agent;

use super::{
    Case, Outcome, capped, case, encode, get, outcome, padded, post, put, run_cases, text,
};
use crate::limits;

#[test]
fn limits_of_filters_hold() {
    let agent = Agent::start(capped());
    let check = json!({ "Name": "c", "Notes": text(limits::CHECK_NOTES) });
    let node = json!({ "Node": "n", "Address": "127.0.0.1", "Check": check });
    assert_eq!(put(&agent, "/v1/catalog/register", &node).0, 200);
    run_cases(&agent, filter_cases());
}

#[test]
fn limits_of_queries_and_streams_hold() {
    run_cases(&Agent::start(capped()), cases());
}

/// Returns a pattern that has `thousands` thousand states.
pub fn large_pattern(thousands: usize) -> String {
    format!("^(?:[xy]{{1000}}){{{thousands}}}")
}

pub fn filter_cases() -> Vec<Case> {
    vec![
        case!(FILTER, "filter", |agent, n| filter(agent, &padded("Notes == a", n))),
        case!(FILTER_DEPTH, "Nested", |agent, n| {
            filter(agent, &format!("{}Notes == a{}", "(".repeat(n), ")".repeat(n)))
        }),
        case!(PATTERN, "regular expression", |agent, n| matches(agent, &"x".repeat(n), 1)),
        case!(PATTERN_DEPTH, "regular expression", |agent, n| {
            matches(agent, &format!("{}x{}", "(".repeat(n), ")".repeat(n)), 1)
        }),
        case!(PATTERN_PROGRAM, "regular expression", |agent, n| matches(
            agent,
            &large_pattern(n),
            1
        ))
        .sizes(10, 100),
        case!(PATTERN_BUDGET, "regular expressions", |agent, n| matches(agent, r"^x\pL{15}", n))
            .sizes(4, 500),
        case!(PATTERN_FOLDS, "classes", |agent, n| matches(agent, "(?i)^[^a]", n)),
        // 16 KiB of notes, for 10,000 states in each pattern.
        case!(PATTERN_STEPS, "steps", |agent, n| matches(agent, &large_pattern(10), n)).sizes(3, 4),
    ]
}

pub fn cases() -> Vec<Case> {
    let template = |pattern: String| json!({ "Type": "name_prefix_match", "Regexp": pattern });
    vec![
        case!(STREAM_SUBJECTS, "services, keys and prefixes", |agent, n| {
            let keys: String = (0..n).map(|key| format!("&key={key}")).collect();
            get(agent, &format!("/v1/watch?wait=1ms{keys}"))
        }),
        case!(MONITORS, "Too Many Requests", monitor).without_number(),
        // The name and Consul's message around the payload take 89 bytes.
        case!(EVENT, "event", |agent, n| outcome(
            agent.client().put("/v1/event/fire/e", text(n - 89))
        )),
        // The filters of an event share one budget.
        case!(PATTERN_FOLDS, "service filter", |agent, n| {
            let pattern = |classes: usize| encode(&format!("(?i){}", "[^a]".repeat(classes)));
            let filters = format!("node={}&service={}", pattern(n - 1), pattern(1));
            put(agent, &format!("/v1/event/fire/e?{filters}"), &json!(1))
        }),
        case!(QUERY, "prepared query", |agent, n| {
            let service = json!({ "Service": text(n - "n16384".len()) });
            post(agent, "/v1/query", &json!({ "Name": format!("n{n}"), "Service": service }))
        }),
        case!(QUERY_ITEMS, "entries", |agent, n| {
            let service = json!({ "Service": "s", "Tags": vec![""; n] });
            post(agent, "/v1/query", &json!({ "Name": "items", "Service": service }))
        }),
        case!(QUERY_PATTERN_PROGRAM, "Regexp", move |agent, n| {
            let service = json!({ "Service": "${name.full}" });
            let template = template(large_pattern(n));
            post(
                agent,
                "/v1/query",
                &json!({ "Name": "a", "Template": template, "Service": service }),
            )
        })
        .sizes(2, 4),
        // The template above matches these names.
        case!(QUERY_NAME, "name", |agent, n| get(agent, &format!("/v1/query/{}/execute", text(n)))),
        case!(QUERY_PATTERNS, "Regexp", move |agent, count| {
            let known = agent
                .client()
                .get("/v1/query")
                .unwrap()
                .text()
                .matches("name_prefix_match")
                .count();
            let create = |n: usize| {
                let template = template(large_pattern(2));
                let service = json!({ "Service": "s" });
                let name = format!("q{n}");
                let query = json!({ "Name": name, "Template": template, "Service": service });
                post(agent, "/v1/query", &query)
            };
            (known..count)
                .map(create)
                .find(|(status, _)| *status != 200)
                .unwrap_or((200, String::new()))
        }),
        case!(AUTOPILOT_TAG, "tag", |agent, n| {
            put(
                agent,
                "/v1/operator/autopilot/configuration",
                &json!({ "RedundancyZoneTag": text(n) }),
            )
        }),
        case!(DNS_QUERY, "closed", dns_query).without_number(),
    ]
}

fn filter(agent: &Agent, expression: &str) -> Outcome {
    get(agent, &format!("/v1/health/state/any?filter={}", encode(expression)))
}

/// Sends a filter with `count` copies of the pattern.
fn matches(agent: &Agent, pattern: &str, count: usize) -> Outcome {
    filter(agent, &vec![format!("Notes matches `{pattern}`"); count].join(" or "))
}

/// Opens that many streams of the log, and returns the first that is refused.
fn monitor(agent: &Agent, count: usize) -> Outcome {
    let mut open = Vec::new();
    for _ in 0..count {
        let mut stream = TcpStream::connect(agent.spec.loopback.http()).unwrap();
        stream.write_all(b"GET /v1/agent/monitor HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        let mut line = String::new();
        BufReader::new(&stream).read_line(&mut line).unwrap();
        if !line.contains(" 200 ") {
            return (429, line);
        }
        open.push(stream);
    }
    (200, String::new())
}

/// Sends a query of that length over TCP, filled up with EDNS padding (RFC 7830).
fn dns_query(agent: &Agent, len: usize) -> Outcome {
    let number = |number: usize| u16::try_from(number).unwrap().to_be_bytes();
    let mut query =
        b"\0\x01\0\0\0\x01\0\0\0\0\0\x01\x06consul\0\0\x06\0\x01\0\0\x29\x10\0\0\0\0\0".to_vec();
    let padding = len - query.len() - 6;
    query.extend([number(padding + 4), number(12), number(padding)].concat());
    query.resize(len, 0);
    let mut stream = TcpStream::connect((agent.spec.loopback.0, 8600)).unwrap();
    stream.write_all(&[&number(len)[..], &query[..]].concat()).unwrap();
    match stream.read_exact(&mut [0; 14]) {
        Ok(()) => (200, String::new()),
        Err(error) => (400, format!("closed: {error}")),
    }
}
