//! Limits of keys, transactions, leases and watches, and of HTTP itself.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};

use remora_testkit::Agent;

use super::http2::{self, field, grpc};
use super::{Case, Outcome, capped, case, get, outcome, padded, post, put, run_cases, text};
use crate::limits;

#[test]
fn limits_of_keys_and_transactions_hold() {
    run_cases(&Agent::start(capped()), cases());
}

#[test]
fn limits_of_http_hold() {
    run_cases(&Agent::start(capped()), http_cases());
}

pub fn cases() -> Vec<Case> {
    let message = limits::ETCD_REQUEST + limits::ETCD_MESSAGE_ROOM;
    vec![
        case!(KEY, "key", |agent, n| put(agent, &format!("/v1/kv/{}", text(n)), &json!(1))),
        case!(KV_VALUE, "body", |agent, n| outcome(agent.client().put("/v1/kv/big", text(n)))),
        case!(KV_TXN, "body", |agent, n| outcome(agent.client().put("/v1/txn", padded("[]", n)))),
        case!(TXN_OPS, "operations", |agent, n| consul_txn(agent, "get-or-empty", "none", n)),
        // Each operation returns the value that was written above.
        case!(TXN_RESPONSE, "transaction", |agent, n| consul_txn(agent, "get", "big", n))
            .sizes(61, 62),
        // The key and the encoding take 25 bytes.
        case!(ETCD_REQUEST, "request is too large", |agent, n| etcd_put(agent, n - 25))
            .without_number(),
        case!(ETCD_MESSAGE_ROOM, &message.to_string(), etcd_put).sizes(1, message).without_number(),
        case!(TXN_OPS, "too many operations", |agent, n| grpc(agent, "KV/Txn", &[compares(n)]))
            .without_number(),
        case!(TXN_TOTAL_OPS, "too many operations", |agent, n| {
            grpc(agent, "KV/Txn", &[nested(&nested(&compares(n), 40), 40)])
        })
        .sizes(39, 40),
        case!(TXN_TOTAL_OPS, "too many operations", |agent, n| {
            grpc(agent, "KV/Txn", &[field(2, &[]).repeat(n)])
        })
        .sizes(0, 1_000_000),
        case!(TXN_NESTING, "nested", |agent, n| {
            grpc(agent, "KV/Txn", &[(1..n).fold(compares(1), |inner, _| nested(&inner, 1))])
        }),
        case!(TXN_NESTING, "nested", |agent, n| {
            let wrap = |inner: Value, _| json!({ "success": [{ "request_txn": inner }] });
            post(agent, "/v3/kv/txn", &(1..n).fold(json!({}), wrap))
        }),
        case!(TXN_SCAN, "examines", |agent, n| scan(agent, &field(1, &scan_compare()), n))
            .sizes(2, 60),
        case!(TXN_SCAN_PASSES, "8 times", |agent, n| {
            // Field 9 is `count_only`.
            let count = [field(1, b"scan/"), field(2, b"scan0"), vec![9 << 3, 1]].concat();
            scan(agent, &field(2, &field(1, &count)), n)
        })
        .sizes(2, 60),
        case!(WATCHES_PER_STREAM, "watches", watch_large_keys).sizes(64, 65),
        Case::new(
            "LEASE_TTL_MAX",
            limits::LEASE_TTL_MAX.as_secs() as usize,
            "lease TTL",
            |agent, n| post(agent, "/v3/lease/grant", &json!({ "TTL": n })),
        )
        .without_number(),
        Case::new("SESSION_TTL", limits::SESSION_TTL.1.as_secs() as usize, "24h", |agent, n| {
            put(agent, "/v1/session/create", &json!({ "TTL": format!("{n}s") }))
        })
        .without_number(),
        case!(SESSION_DEFINITION, "definition", |agent, n| outcome(
            agent.client().put("/v1/session/create", padded("{}", n))
        )),
    ]
}

pub fn http_cases() -> Vec<Case> {
    // This route has no smaller limit of its own, and ignores `CreateIndex`.
    const SETTINGS: &str = "/v1/operator/autopilot/configuration";
    let max = limits::HTTP_HEADERS;
    let objects = |count: usize| json!({ "CreateIndex": vec![json!({}); count - 1] });
    let values = |count: usize| json!({ "CreateIndex": vec![0; count - 1] });
    vec![
        case!(HTTP_HEADERS, "Header Fields Too Large", get_with_head).without_number(),
        // HTTP/2 counts 32 bytes for each of the five fields, and their names and values.
        case!(HTTP_HEADERS, "Header Fields Too Large", http2::get_with_header)
            .sizes(max - 300, max)
            .without_number(),
        case!(HTTP_BODY, "body", |agent, n| outcome(agent.client().put(SETTINGS, padded("{}", n)))),
        case!(JSON_OBJECTS, "objects", move |agent, n| put(agent, SETTINGS, &objects(n))),
        case!(JSON_OBJECTS, "objects", move |agent, n| post(
            agent,
            "/v3/lease/leases",
            &objects(n)
        )),
        case!(JSON_VALUES, "values", move |agent, n| put(agent, SETTINGS, &values(n))),
        case!(JSON_VALUES, "values", move |agent, n| post(agent, "/v3/lease/leases", &values(n))),
        case!(QUERY_PARAMETERS, "parameters", |agent, n| {
            get(agent, &format!("/v1/health/service/web?{}", "tag=a&".repeat(n)))
        }),
    ]
}

fn consul_txn(agent: &Agent, verb: &str, key: &str, count: usize) -> Outcome {
    put(agent, "/v1/txn", &json!(vec![json!({ "KV": { "Verb": verb, "Key": key } }); count]))
}

fn etcd_put(agent: &Agent, len: usize) -> Outcome {
    grpc(agent, "KV/Put", &[[field(1, b"k"), field(2, text(len).as_bytes())].concat()])
}

/// Encodes a transaction with that many comparisons.
fn compares(count: usize) -> Vec<u8> {
    field(1, &field(3, b"none")).repeat(count)
}

/// Encodes a transaction whose operations are `count` copies of another one.
fn nested(inner: &[u8], count: usize) -> Vec<u8> {
    field(2, &field(4, inner)).repeat(count)
}

/// Encodes the comparison that every key under `scan/` has a version below 100.
fn scan_compare() -> Vec<u8> {
    // Field 1 is the relation, field 4 the version. Field 64, `range_end`, has a tag of two bytes.
    [&[1 << 3, 2, 4 << 3, 100][..], &field(3, b"scan/")[..], &[0x82, 0x04, 5][..], &b"scan0"[..]]
        .concat()
}

/// Writes 3,600 keys under `scan/`, then sends a put with `count` times 60 of the encoded part.
fn scan(agent: &Agent, part: &[u8], count: usize) -> Outcome {
    let put_op = |key: String| field(2, &field(2, &field(1, key.as_bytes())));
    let group = |group: usize| {
        let puts: Vec<u8> = (0..60).flat_map(|n| put_op(format!("scan/{group}/{n}"))).collect();
        nested(&puts, 1)
    };
    assert_eq!(grpc(agent, "KV/Txn", &[(0..60).flat_map(group).collect()]).0, 200);
    let txn = [nested(&part.repeat(60), count), put_op("scanned".to_owned())].concat();
    grpc(agent, "KV/Txn", &[txn])
}

/// Creates watches on one stream, each of which counts as 1,024.
fn watch_large_keys(agent: &Agent, count: usize) -> Outcome {
    let create = field(1, &field(1, text(1023 * 1024).as_bytes()));
    match grpc(agent, "Watch/Watch", &vec![create; count]) {
        // A watch is refused in a response, and the stream goes on.
        (200, response) if response.contains("too many") => (400, response),
        other => other,
    }
}

/// Sends a request of HTTP/1 whose line and headers have that length.
fn get_with_head(agent: &Agent, len: usize) -> Outcome {
    let start = "GET /v1/status/leader HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nX: ";
    let head = format!("{start}{}\r\n\r\n", text(len - start.len() - 4));
    let mut stream = TcpStream::connect(agent.spec.loopback.http()).unwrap();
    stream.write_all(head.as_bytes()).unwrap();
    let mut response = String::new();
    // The agent may reset the connection after its response.
    let _ = stream.read_to_string(&mut response);
    (response.get(9..12).map_or(0, |status| status.parse().unwrap()), response)
}
