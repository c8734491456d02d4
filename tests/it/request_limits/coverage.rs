//! Every documented limit that a request can meet has a case.

use std::collections::BTreeSet;

use super::{access, catalog, keys, queries};
use crate::documented_limits;

/// The sections of the page whose limits do not apply to requests of clients.
const OTHER_SECTIONS: [&str; 6] =
    ["TLS", "Upstreams", "Templates and files", "Cluster", "Backups", "Logs"];

/// The limits that have no case, by the reason.
const WITHOUT_CASE: [(&str, &str); 9] = [
    (
        "the matrix `rights` has it",
        "UNPRIVILEGED_LEASES READER_LEASES UNPRIVILEGED_QUERIES UNPRIVILEGED_WAITERS",
    ),
    ("the unit tests of `/status/syntax` have it", "JSON_TREE YAML_NODES YAML_ANCHOR_EVENTS"),
    ("needs a signed request; the unit tests of logins have it", "JWT"),
    (
        "has a test of its own here",
        "CHECK_OUTPUT INCOMPLETE_BODIES RESPONSE_MEDIUM RESPONSE_MEMORY_DIVISOR REQUEST_SMALL \
         REQUEST_MEMORY_DIVISOR RESPONSE_BACKLOG_DIVISOR",
    ),
    ("limits the config or the log", "QUOTA_RANGE CLI_RESPONSE LINKS LINK_SERVICES"),
    (
        "limits the response of another datacenter",
        "LINK_RESPONSE LINK_VALUES LINK_ROWS LINK_BUFFERED",
    ),
    (
        "refuses nothing: the size of a cache, a queue or a buffer",
        "PROBES_IN_FLIGHT MONITOR_LINES EVENTS DNS_ALIASES RESPONSE_SMALL RESPONSE_RATE \
         RESPONSE_TINY PAST_RANGES FORWARDED_UNANSWERED PROBES_PER_SERVICE HTTP2_API_WINDOW",
    ),
    (
        "limits what many requests have stored",
        "QUOTA ALARMS INSTANCES_PER_AGENT CHECKS_PER_AGENT QUERIES USERS ROLES ROLES_PER_USER \
         PERMISSIONS ACL_TOKENS ACL_POLICIES ACL_ROLES ACL_AUTH_METHODS ACL_BINDING_RULES \
         PENDING_REGISTRATIONS",
    ),
    (
        "limits how many requests or connections are open",
        "CONNECTIONS HTTP2_STREAMS WAITERS WATCHES HASHES_WAITING DNS_CONNECTIONS \
         DNS_CONNECTIONS_PER_SOURCE DNS_PIPELINE DNS_FORWARDS DNS_FORWARDS_PER_SOURCE \
         LINK_WAITERS LINK_REQUESTS",
    ),
];

#[test]
fn every_documented_request_limit_has_a_case() {
    let tables = [
        access::acl_cases(),
        access::user_cases(),
        catalog::cases(),
        keys::cases(),
        keys::http_cases(),
        queries::cases(),
        queries::filter_cases(),
    ];
    let mut known: BTreeSet<&str> = tables.iter().flatten().map(|case| case.limit).collect();
    known.extend(WITHOUT_CASE.iter().flat_map(|(_, limits)| limits.split_whitespace()));
    let rows = documented_limits::rows();
    let limits: Vec<&str> = rows
        .iter()
        .filter(|row| !OTHER_SECTIONS.contains(&row.section) && !is_duration(row.value))
        .map(|row| row.constant)
        .collect();
    assert!(limits.contains(&"KEY"), "the page has another format");
    let missing: Vec<&str> = limits.into_iter().filter(|limit| !known.contains(limit)).collect();
    assert!(missing.is_empty(), "these limits have no case: {missing:?}");
}

fn is_duration(value: &str) -> bool {
    [" ms", " s", " min", " h"].iter().any(|unit| value.ends_with(unit))
}
