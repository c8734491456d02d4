//! Classifies etcd's routes for the audit log, the response budget and tracing. Pure.

use remora_http::{Refusal, RequestKind, RouteRules, url};

use crate::gateway_routes::gateway_call;

/// What the HTTP server must know about etcd's routes.
pub const ROUTE_RULES: RouteRules = RouteRules {
    kind,
    refusal,
    probes: &["health", "grpc.health.v1.Health"],
    // Clients read `/version` before they log in. It is the same text at every agent.
    public: &[
        "/health",
        "/version",
        "/grpc.health.v1.Health",
        "/etcdserverpb.Auth/Authenticate",
        "/v3/auth/authenticate",
        "/v3beta/auth/authenticate",
    ],
    ..RouteRules::DEFAULT
};

const GRPC_RANGE: &str = "/etcdserverpb.KV/Range";
const GRPC_RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
const GRPC_WATCH: &str = "/etcdserverpb.Watch/Watch";
const GRPC_OBSERVE: &str = "/v3electionpb.Election/Observe";
const GATEWAY_RANGE: &str = "kv/range";

/// etcd's calls that change no state, as gRPC methods and as paths of the JSON gateway.
const READS: [&str; 35] = [
    "/etcdserverpb.Auth/AuthStatus",
    "/etcdserverpb.Auth/Authenticate",
    "/etcdserverpb.Auth/RoleGet",
    "/etcdserverpb.Auth/RoleList",
    "/etcdserverpb.Auth/UserGet",
    "/etcdserverpb.Auth/UserList",
    "/etcdserverpb.Cluster/MemberList",
    GRPC_RANGE,
    "/etcdserverpb.Lease/LeaseLeases",
    "/etcdserverpb.Lease/LeaseTimeToLive",
    "/etcdserverpb.Maintenance/Hash",
    "/etcdserverpb.Maintenance/HashKV",
    "/etcdserverpb.Maintenance/Status",
    "/grpc.health.v1.Health/Check",
    "/v3electionpb.Election/Leader",
    "auth/authenticate",
    "auth/role/get",
    "auth/role/list",
    "auth/status",
    "auth/user/get",
    "auth/user/list",
    "cluster/member/list",
    "election/leader",
    "election/observe",
    "kv/lease/leases",
    "kv/lease/timetolive",
    GATEWAY_RANGE,
    "lease/keepalive",
    "lease/leases",
    "lease/timetolive",
    "maintenance/hash",
    "maintenance/hashkv",
    "maintenance/snapshot",
    "maintenance/status",
    "watch",
];
const STREAMS: [&str; 6] = [
    GRPC_RANGE_STREAM,
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/etcdserverpb.Maintenance/Snapshot",
    GRPC_WATCH,
    "/grpc.health.v1.Health/Watch",
    GRPC_OBSERVE,
];
const LOCKS: [&str; 4] =
    ["/v3electionpb.Election/Campaign", "/v3lockpb.Lock/Lock", "election/campaign", "lock/lock"];

fn kind(path: &str) -> Option<RequestKind> {
    let call = gateway_call(path).unwrap_or(path);
    let lists: [(&[&str], _); 3] =
        [(&STREAMS, RequestKind::Stream), (&READS, RequestKind::Read), (&LOCKS, RequestKind::Lock)];
    lists.into_iter().find_map(|(calls, kind)| calls.contains(&call).then_some(kind))
}

fn refusal(path: &str) -> Option<Refusal> {
    let Some(call) = gateway_call(path) else {
        return match path {
            GRPC_RANGE | GRPC_RANGE_STREAM => Some(Refusal::GrpcTrailers),
            GRPC_WATCH | GRPC_OBSERVE => Some(Refusal::Wait),
            _ => None,
        };
    };
    // The JSON gateway is routed by its literal prefix, and decodes the rest of the path.
    match str::from_utf8(&url::decode(call, false).ok()?).ok()? {
        GATEWAY_RANGE => Some(Refusal::Status),
        "watch" | "election/observe" => Some(Refusal::Wait),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use http::{Method, Request};

    use remora_http::Routes;

    use super::*;

    const ROUTES: Routes = Routes(&[ROUTE_RULES]);

    #[test]
    fn a_request_is_a_write_unless_it_is_known_not_to_be() {
        for (method, path, is_grpc, expected) in [
            (Method::POST, "/v3beta/kv/range", false, RequestKind::Read),
            (Method::POST, "/v3/lock/%6cock", false, RequestKind::Lock),
            (Method::POST, "/%zz", false, RequestKind::Write),
            (Method::POST, "/etcdserverpb.Watch/Watch", true, RequestKind::Stream),
            (Method::GET, "/etcdserverpb.KV/Put", true, RequestKind::Write),
        ] {
            assert_eq!(ROUTES.kind(&method, path, is_grpc), expected, "{path}");
        }
    }

    #[test]
    fn a_range_is_refused_and_a_watch_waits_at_each_of_its_paths() {
        for (path, expected) in [
            ("/v3/kv/range", Refusal::Status),
            ("/v3beta/kv/range", Refusal::Status),
            ("/v3/kv/%72ange", Refusal::Status),
            ("/etcdserverpb.KV/Range", Refusal::GrpcTrailers),
            ("/etcdserverpb.KV/RangeStream", Refusal::GrpcTrailers),
            ("/v3/watch", Refusal::Wait),
            ("/etcdserverpb.Watch/Watch", Refusal::Wait),
            ("/etcdserverpb.Lease/LeaseKeepAlive", Refusal::Never),
            ("/v3beta/kv/put", Refusal::Never),
            // No route has these paths.
            ("/%763/kv/range", Refusal::Never),
            ("/etcdserverpb.KV/%52ange", Refusal::Never),
        ] {
            assert_eq!(ROUTES.refusal(&Request::post(path).body(()).unwrap()), expected, "{path}");
        }
    }
}
