//! Decides which requests an agent with policies forwards to a server. Pure.

use std::sync::Arc;

use http::uri::PathAndQuery;
use http::{HeaderMap, Uri};

use crate::net::http::{token, url};
use crate::state::{State, is_near_agent};

/// The path prefix of Consul's keys. The rest of the path is not normalized.
const KV: &str = "/v1/kv/";
/// The other paths whose responses depend on keys.
const PATHS: [&str; 16] = [
    "/v1/txn",
    "/v1/session/renew/",
    "/status/locks",
    "/v3/kv/",
    "/v3/watch",
    "/v3/lease/",
    "/v3/lock/",
    "/v3/election/",
    "/v3beta/kv/",
    "/v3beta/watch",
    "/v3beta/lease/",
    "/etcdserverpb.KV/",
    "/etcdserverpb.Watch/",
    "/etcdserverpb.Lease/",
    "/v3lockpb.Lock/",
    "/v3electionpb.Election/",
];
/// The paths that read a range of keys with etcd's API.
const RANGES: [&str; 3] = ["/etcdserverpb.KV/Range", "/v3/kv/range", "/v3beta/kv/range"];
/// The path of the event stream, which depends on the keys and services in its query.
const STREAM: &str = "/v1/watch";
const SESSION_READS: [&str; 3] = ["/v1/session/info/", "/v1/session/list", "/v1/session/node/"];
/// The path prefixes that are followed by a service name.
const OF_SERVICE: [&str; 3] = ["/v1/health/service/", "/v1/health/checks/", "/v1/catalog/service/"];
/// The paths whose responses may depend on any service, node or member.
const OF_CATALOG: [&str; 8] = [
    "/v1/catalog/services",
    "/v1/catalog/node",
    "/v1/catalog/register",
    "/v1/health/node/",
    "/v1/health/state/",
    "/v1/agent/members",
    "/v1/agent/force-leave/",
    "/v1/operator/usage",
];

/// The data that a request depends on, and that not every agent holds.
#[derive(Debug, PartialEq, Eq)]
pub enum Subject {
    Keys,
    Sessions,
    Catalog,
    Services(Vec<String>),
    /// The service of the prepared query with this name or id.
    Query(String),
}

impl Subject {
    /// Returns the subject of a request, or `None` if every agent answers it itself.
    pub fn of(uri: &Uri) -> Option<Subject> {
        if uri.path().starts_with(KV) {
            return Some(Subject::Keys);
        }
        let path = clean_path(uri)?;
        let is_among = |paths: &[&str]| paths.iter().any(|known| path.starts_with(known));
        if let Some(name) = OF_SERVICE.iter().find_map(|known| path.strip_prefix(known)) {
            return Some(Subject::Services(vec![name.to_owned()]));
        }
        Some(match () {
            () if path == STREAM => Subject::of_stream(uri),
            () if path.starts_with(KV) || is_among(&PATHS) => Subject::Keys,
            () if is_among(&SESSION_READS) => Subject::Sessions,
            () if is_among(&OF_CATALOG) => Subject::Catalog,
            () => Subject::Query(path.strip_prefix("/v1/query/")?.strip_suffix("/execute")?.into()),
        })
    }

    fn of_stream(uri: &Uri) -> Subject {
        let mut services = Vec::new();
        for parameter in uri.query().unwrap_or_default().split('&') {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            let [name, value] = [name, value].map(|it| url::decode(it, true).unwrap_or_default());
            match &*name {
                b"key" | b"prefix" => return Subject::Keys,
                b"service" => services.push(String::from_utf8_lossy(&value).into_owned()),
                _ => {}
            }
        }
        Subject::Services(services)
    }

    /// Returns whether an agent with this state can answer as a server would.
    pub fn is_held(&self, state: &State) -> bool {
        match self {
            _ if !state.is_bootstrapped() => false,
            Subject::Keys | Subject::Sessions => state.view().is_none(),
            Subject::Catalog => state.holds_catalog(),
            Subject::Services(names) => names.iter().all(|name| state.holds_service(name)),
            Subject::Query(name) => state.holds_query(name),
        }
    }

    /// Returns the default of the `near` parameter: the `Near` of a prepared query, or else empty.
    pub fn default_near(&self, state: &State) -> String {
        let Subject::Query(name) = self else { return String::new() };
        state.find_query(name).map(|row| row.def.target.near.to_string()).unwrap_or_default()
    }
}

/// Returns the request target with `near` set to this agent's node, if `near` (or else `default`)
/// refers to the agent. A server would otherwise resolve it to its own node.
pub fn near_node(uri: &Uri, default: &str, node: &str) -> Option<PathAndQuery> {
    let parameters = || uri.query().unwrap_or_default().split('&').filter(|it| !it.is_empty());
    let asked = parameters().find_map(|it| it.strip_prefix("near=")).filter(|it| !it.is_empty());
    if !is_near_agent(asked.unwrap_or(default)) {
        return None;
    }
    let near = format!("near={node}");
    let others = parameters().filter(|it| !it.starts_with("near="));
    format!("{}?{}", uri.path(), others.chain([&*near]).collect::<Vec<_>>().join("&")).parse().ok()
}

/// Returns whether a request belongs to Consul's API, and not to etcd's.
pub fn is_consul(uri: &Uri) -> bool {
    uri.path().starts_with("/v1/")
}

/// Returns whether a request reads a range of keys with etcd's API.
pub fn is_range(uri: &Uri) -> bool {
    clean_path(uri).is_some_and(|path| RANGES.contains(&&*path))
}

/// Returns the path as the routers see it. `None` if it cannot be decoded.
fn clean_path(uri: &Uri) -> Option<String> {
    let decoded = url::decode(uri.path(), false).ok()?;
    let clean = url::clean(&decoded).unwrap_or_else(|| decoded.into_owned());
    Some(String::from_utf8_lossy(&clean).into_owned())
}

/// Returns the token of a request to Consul's API. The parameter takes precedence over the headers.
pub fn consul_token<'a>(uri: &'a Uri, headers: &'a HeaderMap) -> Option<&'a str> {
    let mut parameters = uri.query().unwrap_or_default().split('&');
    let named = parameters.find_map(|one| one.strip_prefix("token=").filter(|it| !it.is_empty()));
    named.or_else(|| token(headers))
}

/// Returns the token of a request, wherever clients of either API put it.
pub fn sent_token(uri: &Uri, headers: &HeaderMap) -> Option<Arc<str>> {
    let of_etcd = || {
        let mut names = ["token", "grpc-metadata-token", "authorization"].into_iter();
        names.find_map(|name| headers.get(name)?.to_str().ok())
    };
    consul_token(uri, headers).or_else(of_etcd).map(Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn catalog_requests_map_to_their_subject() {
        let services =
            |names: &[&str]| Subject::Services(names.iter().map(|&it| it.into()).collect());
        for (uri, expected) in [
            ("/v1/health/service/w%65b?passing", Some(services(&["web"]))),
            ("/v1/watch?service=a&wait=1s&service=b", Some(services(&["a", "b"]))),
            ("/v1/catalog/services", Some(Subject::Catalog)),
            ("/v1/catalog/node-services/n1", Some(Subject::Catalog)),
            ("/v1/session/list", Some(Subject::Sessions)),
            ("/v1/query/near-db/execute", Some(Subject::Query("near-db".into()))),
            ("/v1/query/near-db", None),
            ("/v1/agent/health/service/name/web", None),
        ] {
            assert_eq!(Subject::of(&uri.parse().unwrap()), expected, "{uri}");
        }
    }

    #[test]
    fn near_the_agent_means_the_edge_and_not_the_server() {
        for (uri, default, expected) in [
            ("/a?passing&near=_agent", "", Some("/a?passing&near=e1")),
            ("/a", "_agent", Some("/a?near=e1")),
            ("/a?near=&limit=1", "_ip", Some("/a?limit=1&near=e1")),
            ("/a?near=n2", "_agent", None),
            ("/a", "n2", None),
        ] {
            let target = near_node(&uri.parse().unwrap(), default, "e1");
            assert_eq!(target.as_ref().map(PathAndQuery::as_str), expected, "{uri}");
        }
    }

    #[test]
    fn key_requests_are_recognized_in_any_path_encoding() {
        let about_keys = |uri: &str| Subject::of(&uri.parse().unwrap()) == Some(Subject::Keys);
        for uri in [
            "/v1/kv/a?recurse",
            "/v1/kv/",
            "/v1/%6bv/a",
            "//v1/kv/a",
            "/v1/txn",
            "/v1/watch?service=web&key=a",
            "/v1/watch?%70refix=a",
            "/v3/kv/range",
            "/v3/kv/../kv/%72ange",
            "/v3beta/watch",
            "/etcdserverpb.Watch/Watch",
            "/v3lockpb.Lock/Lock",
        ] {
            assert!(about_keys(uri), "{uri}");
        }
        for uri in [
            "/v1/catalog/services",
            "/v1/watch?service=key",
            "/v1/agent/service/register",
            "/v1/session/create",
            "/v3/cluster/member/list",
            "/etcdserverpb.Cluster/MemberList",
            "/etcdserverpb.Auth/Authenticate",
            "/status",
            "/",
        ] {
            assert!(!about_keys(uri), "{uri}");
        }
        for (uri, expected) in [
            ("/etcdserverpb.KV/Range", true),
            ("/v3/kv/../kv/%72ange", true),
            ("/v3/kv/txn", false),
            ("/v1/kv/v3/kv/range", false),
        ] {
            assert_eq!(is_range(&uri.parse().unwrap()), expected, "{uri}");
        }
    }
}
