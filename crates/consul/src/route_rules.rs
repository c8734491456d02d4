//! Classifies Consul's routes for the audit log and for traces. Pure.

use remora_http::{RequestKind, RouteRules};

use crate::routes::{self, Found, KV};

/// What the HTTP server must know about Consul's routes.
pub const ROUTE_RULES: RouteRules = RouteRules {
    kind,
    public: &["/v1/acl/login"],
    // Keys are bytes, so their paths are routed as they are.
    verbatim_prefixes: &[KV],
    // The legacy ACL API takes the secret of a token as an argument.
    secret_prefixes: &[
        "/v1/acl/info/",
        "/v1/acl/destroy/",
        "/v1/acl/clone/",
        "/v1/acl/rules/translate/",
    ],
    ..RouteRules::DEFAULT
};

fn kind(path: &str) -> Option<RequestKind> {
    // The requests of other frontends do not pay for a search of the table.
    match path.starts_with("/v1/").then(|| routes::find(path.as_bytes()))? {
        Found::Route(route, _) => Some(route.handling.audit).filter(|it| *it != RequestKind::Write),
        Found::NeedsSlash | Found::Unknown => None,
    }
}

#[cfg(test)]
mod tests {
    use http::Method;

    use remora_http::Routes;
    use remora_telemetry::Redactor;

    use super::*;

    const ROUTES: Routes = Routes(&[ROUTE_RULES]);

    #[test]
    fn a_request_is_a_write_unless_it_is_known_not_to_be() {
        for (method, path, expected) in [
            (Method::GET, "/v1/kv/a", RequestKind::Read),
            (Method::PUT, "/v1/kv/watch", RequestKind::Write),
            (Method::PUT, "/v1/session/renew/a", RequestKind::Read),
            (Method::PUT, "/v1/agent/check/pass/a", RequestKind::CheckUpdate),
            (Method::PUT, "/v1/agent/check/register", RequestKind::Write),
        ] {
            assert_eq!(ROUTES.kind(&method, path, false), expected, "{path}");
        }
    }

    #[test]
    fn no_path_shows_the_secret_of_a_token() {
        let redactor = Redactor::default();
        for (path, expected) in [
            ("/v1/kv/app/db", "/v1/kv/app/db"),
            ("/v1/acl/info/secret", "/v1/acl/info/REDACTED"),
            ("//v1/./%61cl/info/secret", "/v1/acl/info/REDACTED"),
            ("/v1/acl/info/secret/../../tokens", "/v1/acl/tokens"),
            ("/v1/acl/info/secret%zz", "/v1/acl/info/REDACTED"),
            ("/v1/kv/token=/../prod/db", "/v1/kv/token=REDACTED"),
            ("/v1/kv/a%3Ftoken%3Dsecret", "/v1/kv/a?token=REDACTED"),
            ("/admin/join-tokens/rmr1-edge-secret", "/admin/join-tokens/REDACTED"),
        ] {
            assert_eq!(ROUTES.traced_path(path, &redactor), expected, "{path}");
            assert_eq!(ROUTES.audited_path(path, &redactor), expected, "{path}");
        }
        assert_eq!(ROUTES.audited_path("/v1/kv//a%20b", &redactor), "/v1/kv//a%20b");
    }
}
