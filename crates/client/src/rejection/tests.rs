//! The table of error responses and their explanations.

use remora_access::Denied;
use remora_cluster::ProposeError;

use super::*;

fn explain(path: &str, has_token: bool, status: u16, body: &str) -> String {
    let status = StatusCode::from_u16(status).expect("a status");
    let message = &body_message(body.as_bytes());
    Rejection { agent: "http://a:1", path, has_token, status, message }.explain()
}

#[test]
fn every_response_is_explained_by_its_cause_and_remedy() {
    let too_large = "Request body(524289 bytes) too large, max size: 524288 bytes. See \
                     https://www.consul.io/docs/agent/options.html#kv_max_value_size.";
    let bootstrapped = "Permission denied: ACL bootstrap no longer allowed (reset index: 7)";
    let lacks = "Permission denied: token with AccessorID 'x' lacks permission 'key:write'";
    let full = r#"{"code":8,"message":"etcdserver: mvcc: database space exceeded"}"#;
    for (status, body, cause, remedy) in [
        (403, "ACL not found", "invalid, expired or deleted", "--token"),
        (403, &Denied::Token.to_string(), "invalid, expired or deleted", "--token"),
        (401, r#"{"message":"etcdserver: invalid auth token"}"#, "expired", "--token"),
        (400, "etcdserver: authentication failed, invalid user ID", "password", "REMORA_USER"),
        (403, lacks, "lacks permission 'key:write'", "extend its policies"),
        (401, "ACL support disabled", "not enabled", "`remora acl enable`"),
        (403, "ACL system must be bootstrapped before", "no token yet", "`remora acl bootstrap`"),
        (403, bootstrapped, "already bootstrapped", "`remora acl reset"),
        (500, "No cluster leader", "no leader", "`remora status`"),
        (503, &ProposeError::NoLeader.to_string(), "no leader", "`remora status`"),
        (503, &ProposeError::NotSynced.to_string(), "not synced", "`remora status`"),
        (500, &ProposeError::NoSpace.to_string(), "disk", "free space"),
        (500, "rpc error making call: EOF", "may still take effect", "before you repeat"),
        (429, full, "quota", "`remora servers set --quota"),
        (500, "no space: keys and leases have reached", "quota", "`remora servers set --quota"),
        (413, too_large, "524289 bytes, the limit is 524288 (512 KiB)", "`limits.value`"),
        (400, "etcdserver: request is too large", "too large", "`limits.request`"),
        (500, "No such ACL policy with name \"a\"", "policy with name \"a\"", "acl policy list"),
        (404, "there is no agent n9\n", "no agent n9;", "`remora members`"),
        (404, "", "/v1/x was not found", "check the name"),
        (421, "this listener answers to IP addresses", "host name", "`http.hosts`"),
        (421, "only servers handle this request: ask s1", "ask s1", "--http-addr"),
        (400, "the body: unknown field `uses`, expected `ttl`", "older release", "upgrade"),
        (404, "Invalid URL path: not a recognized", "does not serve /v1/x", "upgrade"),
        (404, "<html>404 Not Found</html>", "not respond like a Remora agent", "--http-addr"),
        (405, "405 Method Not Allowed", "not respond like a Remora agent", "--http-addr"),
        (502, "Bad Gateway", "unavailable", "proxy"),
        (400, "Client sent an HTTP request to an HTTPS server.", "uses TLS", "https://a:1"),
        (503, "[+]a ok\n[-]b failed: no leader\n", "ready: b failed: no leader", "status"),
        (429, "Too many blocking queries", "Too many blocking queries", "try again"),
    ] {
        let text = explain("/v1/x", true, status, body);
        assert!(text.contains(cause) && text.contains(remedy), "{body}: {text}");
        for noise in [&status.to_string(), "etcdserver", "rpc", "consul.io", "expected", "\n"] {
            assert!(!text.contains(noise), "{body}: {text}");
        }
    }
}

#[test]
fn a_denial_says_whether_a_token_was_given_and_which_is_needed() {
    let anonymous = "Permission denied: anonymous token lacks permission 'key:read' on \"a\". The \
                     anonymous token is used implicitly when a request does not specify a token.";
    assert_eq!(
        explain("/v1/kv/a", false, 403, anonymous),
        "permission denied: anonymous token lacks permission 'key:read' on \"a\"; no token was \
         given: specify one with --token, --token-file or REMORA_TOKEN"
    );
    assert!(explain("/admin/servers", true, 403, "Permission denied").contains("management token"));
}

#[test]
fn another_message_is_quoted_on_one_bounded_line_without_control_characters() {
    assert_eq!(explain("/", true, 400, "Bad request: key \"no leader\"\n"), "key \"no leader\"");
    assert!(!explain("/", true, 500, "a\x1b[2J\nb").contains(char::is_control));
    assert_eq!(explain("/", true, 500, &"x".repeat(10 * MAX_QUOTED)).len(), MAX_QUOTED);
}

#[test]
fn the_name_of_the_program_is_not_repeated() {
    assert_eq!(body_message(b"remora: service api: no instance"), "service api: no instance");
}

#[test]
fn reasons_are_recognized() {
    for (reason, status, message, expected) in [
        (Reason::AuthDisabled, 400, "etcdserver: authentication is not enabled", true),
        (Reason::Unavailable, 500, "No cluster leader", true),
        (Reason::Unavailable, 500, "rpc error making call: EOF", true),
        (Reason::Unavailable, 500, "invalid key: rpc error", false),
        (Reason::LeaseExists, 400, "etcdserver: lease already exists", true),
        (Reason::NothingRestored, 503, "nothing was restored", true),
        (Reason::NothingRestored, 503, "Service Unavailable", false),
        (Reason::StaleKey, 409, "index is stale", true),
        (Reason::StaleKey, 403, "may not write stale", false),
        (Reason::StaleRow, 409, "failed to set node, index is stale", true),
        (Reason::UnknownCheck, 404, "Unknown check ID a", true),
        (Reason::UnknownNode, 500, "No node found with name a", true),
        (Reason::UnknownParameter, 400, "the parameters are a and b", true),
    ] {
        let status = StatusCode::from_u16(status).expect("a status");
        assert_eq!(reason.matches(status, message), expected, "{reason:?}: {message}");
    }
}
