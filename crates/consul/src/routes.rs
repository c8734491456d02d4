//! The routes of the Consul API: path, methods, metrics class, permission.

mod endpoints;

use http::Method;

use remora_access::{Level, NameSource, Resource, RoutePermission};
use remora_model::Health;

use crate::filter::schema;
use AclPath as P;

pub use endpoints::{AclPath, AgentEndpoint, Mesh, Operator};

/// The suffixes of a query's path that return its result or its definition. They are read-only.
pub const EXECUTE: &str = "/execute";
pub const EXPLAIN: &str = "/explain";

/// The endpoint of a path. Its handler also gets the rest of the path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Endpoint {
    /// Tokens, roles, policies.
    Acl(AclPath),
    Kv,
    Txn,
    SessionCreate,
    SessionDestroy,
    SessionRenew,
    SessionInfo,
    SessionNode,
    SessionList,
    HealthService,
    HealthChecks,
    HealthNode,
    HealthState,
    CatalogDatacenters,
    CatalogNodes,
    CatalogServices,
    CatalogService,
    CatalogNode,
    CatalogNodeServices,
    CatalogRegister,
    CatalogDeregister,
    /// All nodes with their instances and checks.
    CatalogDump,
    /// The endpoints of the service mesh, which Remora does not have.
    Mesh(Mesh),
    Queries,
    Query,
    EventFire,
    EventList,
    Operator(Operator),
    CoordinateDatacenters,
    CoordinateNodes,
    CoordinateNode,
    CoordinateUpdate,
    /// The event stream.
    Watch,
    /// The rows that a template reads.
    TemplateData,
    Snapshot,
    StatusLeader,
    StatusPeers,
    /// The endpoints of the agent itself, and of the health of its instances.
    Agent(AgentEndpoint),
    AgentSelf,
    AgentMembers,
    AgentServices,
    AgentService,
    AgentRegister,
    AgentDeregister,
    AgentServiceMaintenance,
    AgentMaintenance,
    AgentChecks,
    AgentCheckRegister,
    AgentCheckDeregister,
    AgentCheckReport(Health),
    AgentCheckUpdate,
}

/// The HTTP methods that a route allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Methods {
    Get,
    Put,
    Post,
    Delete,
    GetPut,
    PutPost,
    GetPost,
    GetDelete,
    GetPutDelete,
    /// GET, PUT, POST and DELETE.
    Every,
}

impl Methods {
    pub fn allows(self, method: &Method) -> bool {
        method != Method::OPTIONS && self.allow().split(',').any(|name| name == method.as_str())
    }

    /// Returns the value of the `Allow` header.
    pub fn allow(self) -> &'static str {
        match self {
            Methods::Get => "OPTIONS,GET",
            Methods::Put => "OPTIONS,PUT",
            Methods::Post => "OPTIONS,POST",
            Methods::Delete => "OPTIONS,DELETE",
            Methods::GetPut => "OPTIONS,GET,PUT",
            Methods::PutPost => "OPTIONS,PUT,POST",
            Methods::GetPost => "OPTIONS,GET,POST",
            Methods::GetDelete => "OPTIONS,GET,DELETE",
            Methods::GetPutDelete => "OPTIONS,GET,PUT,DELETE",
            Methods::Every => "OPTIONS,GET,POST,PUT,DELETE",
        }
    }
}

/// An entry of the routing table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    /// A path that ends with a slash also matches everything that follows it, slashes included.
    pub path: &'static str,
    pub methods: Methods,
    pub endpoint: Endpoint,
    /// The required permission.
    pub right: RoutePermission,
    /// The required permission for methods other than GET, if it differs.
    pub change: Option<RoutePermission>,
}

const fn route(
    path: &'static str,
    methods: Methods,
    endpoint: Endpoint,
    right: RoutePermission,
) -> Route {
    Route { path, methods, endpoint, right, change: None }
}

const READ_ACL: RoutePermission = reads(Resource::Acl, Path);

/// Returns a route that reads the ACL tables with GET, and writes them with any other method.
const fn acl(path: &'static str, methods: Methods, of: AclPath) -> Route {
    route(path, methods, Endpoint::Acl(of), READ_ACL).changed_by(writes(Resource::Acl, Path))
}

const fn part(
    path: &'static str,
    methods: Methods,
    of: AgentEndpoint,
    right: RoutePermission,
) -> Route {
    route(path, methods, Endpoint::Agent(of), right)
}

/// Returns a route that changes a service or a check of this agent.
const fn registration(path: &'static str, endpoint: Endpoint) -> Route {
    route(path, Methods::Put, endpoint, writes(Resource::Service, Message))
}

const fn operator(path: &'static str, methods: Methods, of: Operator) -> Route {
    let right = reads(Resource::Operator, Path);
    route(path, methods, Endpoint::Operator(of), right).changed_by(writes(Resource::Operator, Path))
}

/// Returns a route of the service mesh. It has no data to protect.
const fn mesh_route(path: &'static str, methods: Methods, of: Mesh) -> Route {
    route(path, methods, Endpoint::Mesh(of), ValidToken)
}

/// Returns a route that lists the mesh's rows about a service.
const fn mesh_list(path: &'static str, of: Mesh) -> Route {
    route(path, Methods::Get, Endpoint::Mesh(of), Rows(Resource::Service))
}

impl Route {
    const fn changed_by(mut self, change: RoutePermission) -> Route {
        self.change = Some(change);
        self
    }

    /// Returns the route's label in metrics. For most routes it is the segment after `/v1/`.
    pub fn class(&self) -> &'static str {
        match self.endpoint {
            Endpoint::Acl(_) => "acl",
            Endpoint::Mesh(_) => "mesh",
            Endpoint::CatalogDump => "catalog",
            _ => self.path.split('/').nth(2).unwrap_or_default(),
        }
    }

    /// Returns whether the endpoint supports blocking queries. If so, its errors have an index,
    /// too.
    pub fn supports_blocking(&self) -> bool {
        ["acl", "catalog", "coordinate", "health", "query", "session"].contains(&self.class())
    }

    /// Returns the allowed methods if `rest` follows the route's path.
    pub fn methods_for(&self, rest: &[u8]) -> Methods {
        let is_read_only = [EXECUTE, EXPLAIN].iter().any(|end| rest.ends_with(end.as_bytes()));
        match self.endpoint {
            Endpoint::Query if is_read_only => Methods::Get,
            _ => self.methods,
        }
    }

    /// Returns whether Consul's agents cache the responses. If so, a response may say that it was
    /// not cached.
    pub fn is_cached(&self, rest: &[u8]) -> bool {
        match self.endpoint {
            Endpoint::CatalogDatacenters | Endpoint::CatalogServices | Endpoint::CatalogService => {
                true
            }
            Endpoint::HealthService | Endpoint::Mesh(Mesh::Instances(_)) => true,
            Endpoint::Query => rest.ends_with(EXECUTE.as_bytes()),
            _ => false,
        }
    }

    /// Returns the permission that a method requires.
    pub fn permission(&self, method: &Method) -> RoutePermission {
        match self.change {
            Some(change) if method != Method::GET => change,
            _ => self.right,
        }
    }
}

const fn reads(resource: Resource, of: NameSource) -> RoutePermission {
    RoutePermission::Requires(resource, Level::Read, of)
}

const fn writes(resource: Resource, of: NameSource) -> RoutePermission {
    RoutePermission::Requires(resource, Level::Write, of)
}

/// The path prefix of keys, which has its own rules.
pub const KV: &str = "/v1/kv/";
/// The path for the health of a service, in single reads and in event streams.
pub const HEALTH_SERVICE: &str = "/v1/health/service/";

use Endpoint as E;
use Methods as M;
use NameSource::{Agent, Message, Path};
use Operator as Op;
use Resource as R;
use RoutePermission::{Backup, Management, Open, Rows, ValidToken};

/// The routes in the order of the search: frequent ones first, and longer paths before their
/// prefixes.
pub const ROUTES: &[Route] = &[
    route("/v1/kv/", M::GetPutDelete, E::Kv, reads(R::Key, Message))
        .changed_by(writes(R::Key, Message)),
    route(HEALTH_SERVICE, M::Get, E::HealthService, Rows(R::Service)),
    route("/v1/catalog/service/", M::Get, E::CatalogService, Rows(R::Service)),
    route("/v1/catalog/services", M::Get, E::CatalogServices, Rows(R::Service)),
    registration("/v1/agent/check/pass/", E::AgentCheckReport(Health::Passing)),
    registration("/v1/agent/check/warn/", E::AgentCheckReport(Health::Warning)),
    registration("/v1/agent/check/fail/", E::AgentCheckReport(Health::Critical)),
    registration("/v1/agent/check/update/", E::AgentCheckUpdate),
    registration("/v1/agent/check/register", E::AgentCheckRegister),
    registration("/v1/agent/check/deregister/", E::AgentCheckDeregister),
    registration("/v1/agent/service/register", E::AgentRegister),
    registration("/v1/agent/service/deregister/", E::AgentDeregister),
    registration("/v1/agent/service/maintenance/", E::AgentServiceMaintenance),
    route("/v1/agent/maintenance", M::Put, E::AgentMaintenance, writes(R::Node, Agent)),
    route("/v1/agent/service/", M::Get, E::AgentService, reads(R::Service, Message)),
    route("/v1/agent/services", M::Get, E::AgentServices, Rows(R::Service)),
    route("/v1/agent/checks", M::Get, E::AgentChecks, Rows(R::Service)),
    route("/v1/agent/self", M::Get, E::AgentSelf, reads(R::Agent, Agent)),
    part(
        "/v1/agent/health/service/id/",
        M::Get,
        AgentEndpoint::HealthById,
        reads(R::Service, Message),
    ),
    part(
        "/v1/agent/health/service/name/",
        M::Get,
        AgentEndpoint::HealthByName,
        reads(R::Service, Path),
    ),
    part("/v1/agent/host", M::Get, AgentEndpoint::Host, reads(R::Operator, Path)),
    part("/v1/agent/version", M::Get, AgentEndpoint::Version, reads(R::Agent, Agent)),
    part("/v1/agent/metrics", M::Get, AgentEndpoint::Metrics, reads(R::Agent, Agent)),
    part("/v1/agent/metrics/stream", M::Get, AgentEndpoint::MetricsStream, reads(R::Agent, Agent)),
    // A log may contain anything.
    part("/v1/agent/monitor", M::Get, AgentEndpoint::Monitor, reads(R::Operator, Path)),
    part("/v1/agent/join/", M::Put, AgentEndpoint::Join, writes(R::Agent, Agent)),
    part("/v1/agent/leave", M::Put, AgentEndpoint::Leave, writes(R::Agent, Agent)),
    part("/v1/agent/force-leave/", M::Put, AgentEndpoint::ForceLeave, writes(R::Operator, Path)),
    part("/v1/agent/reload", M::Put, AgentEndpoint::Reload, writes(R::Agent, Agent)),
    route("/v1/agent/members", M::Get, E::AgentMembers, Rows(R::Node)),
    route("/v1/health/checks/", M::Get, E::HealthChecks, Rows(R::Service)),
    route("/v1/health/node/", M::Get, E::HealthNode, Rows(R::Node)),
    route("/v1/health/state/", M::Get, E::HealthState, Rows(R::Node)),
    route("/v1/catalog/datacenters", M::Get, E::CatalogDatacenters, ValidToken),
    route("/v1/catalog/nodes", M::Get, E::CatalogNodes, Rows(R::Node)),
    route("/v1/catalog/node/", M::Get, E::CatalogNode, Rows(R::Node)),
    route("/v1/catalog/node-services/", M::Get, E::CatalogNodeServices, Rows(R::Node)),
    route("/v1/catalog/register", M::Put, E::CatalogRegister, writes(R::Node, Message)),
    route("/v1/catalog/deregister", M::Put, E::CatalogDeregister, writes(R::Node, Message)),
    route("/v1/internal/ui/nodes", M::Get, E::CatalogDump, Rows(R::Node)),
    mesh_list("/v1/catalog/connect/", Mesh::Instances(schema::SERVICE_NODE)),
    mesh_list("/v1/health/connect/", Mesh::Instances(schema::HEALTH)),
    mesh_list("/v1/health/ingress/", Mesh::Instances(schema::HEALTH)),
    mesh_list("/v1/catalog/gateway-services/", Mesh::Empty("Missing gateway name", "null")),
    route("/v1/query", M::GetPost, E::Queries, Rows(R::Query))
        .changed_by(writes(R::Query, Message)),
    route("/v1/query/", M::GetPutDelete, E::Query, Rows(R::Query))
        .changed_by(writes(R::Query, Message)),
    route("/v1/event/fire/", M::PutPost, E::EventFire, writes(R::Event, Path)),
    route("/v1/event/list", M::Get, E::EventList, Rows(R::Event)),
    operator("/v1/operator/raft/configuration", M::Get, Op::RaftConfiguration),
    operator("/v1/operator/raft/peer", M::Delete, Op::RaftPeer),
    operator("/v1/operator/raft/transfer-leader", M::Post, Op::TransferLeader),
    operator("/v1/operator/autopilot/configuration", M::GetPut, Op::AutopilotConfiguration),
    operator("/v1/operator/autopilot/health", M::Get, Op::AutopilotHealth),
    operator("/v1/operator/autopilot/state", M::Get, Op::AutopilotState),
    operator("/v1/operator/usage", M::Get, Op::Usage),
    route("/v1/operator/keyring", M::Every, E::Operator(Op::Keyring), reads(R::Keyring, Path))
        .changed_by(writes(R::Keyring, Path)),
    route("/v1/coordinate/datacenters", M::Get, E::CoordinateDatacenters, ValidToken),
    route("/v1/coordinate/nodes", M::Get, E::CoordinateNodes, Rows(R::Node)),
    route("/v1/coordinate/node/", M::Get, E::CoordinateNode, reads(R::Node, Path)),
    route("/v1/coordinate/update", M::Put, E::CoordinateUpdate, writes(R::Node, Message)),
    mesh_route("/v1/config", M::Put, Mesh::Config),
    mesh_route("/v1/config/", M::GetDelete, Mesh::Config),
    mesh_route("/v1/connect/ca/roots", M::Get, Mesh::Disabled(true)),
    mesh_route("/v1/connect/ca/configuration", M::GetPut, Mesh::Disabled(false)),
    mesh_route("/v1/connect/intentions", M::Get, Mesh::Empty("", "[]")),
    mesh_route("/v1/connect/intentions/match", M::Get, Mesh::IntentionMatch),
    mesh_route("/v1/connect/intentions/check", M::Get, Mesh::IntentionCheck),
    mesh_route("/v1/connect/intentions/", M::Get, Mesh::Intention),
    mesh_route("/v1/agent/connect/authorize", M::Post, Mesh::Authorize),
    mesh_route("/v1/agent/connect/ca/roots", M::Get, Mesh::Disabled(false)),
    mesh_route("/v1/agent/connect/ca/leaf/", M::Get, Mesh::Disabled(false)),
    mesh_route("/v1/discovery-chain/", M::GetPost, Mesh::Disabled(true)),
    mesh_route("/v1/exported-services", M::Get, Mesh::CrossCluster("exported services")),
    mesh_route("/v1/imported-services", M::Get, Mesh::CrossCluster("imported services")),
    mesh_route("/v1/peerings", M::Get, Mesh::CrossCluster("peerings")),
    mesh_route("/v1/peering/", M::Every, Mesh::CrossCluster("peerings")),
    mesh_route("/v1/partitions", M::Get, Mesh::CrossCluster("partitions")),
    mesh_route("/v1/partition/", M::Every, Mesh::CrossCluster("partitions")),
    route("/v1/snapshot", M::GetPut, E::Snapshot, Backup).changed_by(Management),
    route("/v1/txn", M::Put, E::Txn, writes(R::Key, Message)),
    route("/v1/session/create", M::Put, E::SessionCreate, writes(R::Session, Message)),
    route("/v1/session/destroy/", M::Put, E::SessionDestroy, writes(R::Session, Message)),
    route("/v1/session/renew/", M::Put, E::SessionRenew, writes(R::Session, Message)),
    route("/v1/session/info/", M::Get, E::SessionInfo, Rows(R::Session)),
    route("/v1/session/node/", M::Get, E::SessionNode, Rows(R::Session)),
    route("/v1/session/list", M::Get, E::SessionList, Rows(R::Session)),
    route("/v1/acl/bootstrap", M::Put, E::Acl(P::Bootstrap), ValidToken),
    acl("/v1/acl/tokens", M::Get, P::Tokens),
    acl("/v1/acl/token", M::Put, P::TokenNew),
    route("/v1/acl/token/self", M::Get, E::Acl(P::TokenSelf), ValidToken),
    acl("/v1/acl/token/", M::GetPutDelete, P::Token),
    acl("/v1/acl/policies", M::Get, P::Policies),
    acl("/v1/acl/templated-policies", M::Get, P::Templates),
    acl("/v1/acl/templated-policy/name/", M::Get, P::Template),
    route("/v1/acl/templated-policy/preview/", M::Post, E::Acl(P::TemplatePreview), READ_ACL),
    acl("/v1/acl/policy", M::Put, P::PolicyNew),
    acl("/v1/acl/policy/name/", M::Get, P::PolicyNamed),
    acl("/v1/acl/policy/", M::GetPutDelete, P::Policy),
    acl("/v1/acl/roles", M::Get, P::Roles),
    acl("/v1/acl/role", M::Put, P::RoleNew),
    acl("/v1/acl/role/name/", M::Get, P::RoleNamed),
    acl("/v1/acl/role/", M::GetPutDelete, P::Role),
    acl("/v1/acl/auth-methods", M::Get, P::AuthMethods),
    acl("/v1/acl/auth-method", M::Put, P::AuthMethod),
    acl("/v1/acl/auth-method/", M::GetPutDelete, P::AuthMethod),
    acl("/v1/acl/binding-rules", M::Get, P::BindingRules),
    acl("/v1/acl/binding-rule", M::Put, P::BindingRule),
    acl("/v1/acl/binding-rule/", M::GetPutDelete, P::BindingRule),
    route("/v1/acl/login", M::Post, E::Acl(P::Login), ValidToken),
    route("/v1/acl/logout", M::Post, E::Acl(P::Logout), ValidToken),
    route("/v1/acl/replication", M::Get, E::Acl(P::Replication), ValidToken),
    acl("/v1/acl/list", M::Get, P::Legacy),
    acl("/v1/acl/info/", M::Get, P::Legacy),
    acl("/v1/acl/create", M::Put, P::Legacy),
    acl("/v1/acl/update", M::Put, P::Legacy),
    acl("/v1/acl/destroy/", M::Put, P::Legacy),
    acl("/v1/acl/clone/", M::Put, P::Legacy),
    route("/v1/acl/rules/translate", M::Post, E::Acl(P::Legacy), READ_ACL),
    acl("/v1/acl/rules/translate/", M::Get, P::Legacy),
    route("/v1/agent/token/", M::Put, E::Acl(P::AgentToken), writes(R::Agent, Agent)),
    route("/v1/watch", M::Get, E::Watch, reads(R::Key, Message)),
    route("/v1/agent/template-data", M::Get, E::TemplateData, reads(R::Key, Message)),
    route("/v1/status/leader", M::Get, E::StatusLeader, Open),
    route("/v1/status/peers", M::Get, E::StatusPeers, Open),
];

/// The result of looking up a decoded path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found<'a> {
    /// The route, and what follows its path.
    Route(&'static Route, &'a [u8]),
    /// The path is a prefix without its trailing slash.
    NeedsSlash,
    Unknown,
}

pub fn find(path: &[u8]) -> Found<'_> {
    for route in ROUTES {
        let Some(rest) = path.strip_prefix(route.path.as_bytes()) else { continue };
        if rest.is_empty() || route.path.ends_with('/') {
            return Found::Route(route, rest);
        }
    }
    let slashed = |route: &Route| route.path.as_bytes().strip_suffix(b"/") == Some(path);
    if ROUTES.iter().any(slashed) { Found::NeedsSlash } else { Found::Unknown }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(path: &str) -> Option<(Endpoint, &[u8])> {
        match find(path.as_bytes()) {
            Found::Route(route, rest) => Some((route.endpoint, rest)),
            _ => None,
        }
    }

    #[test]
    fn paths_resolve_to_their_endpoint_and_suffix() {
        assert_eq!(found("/v1/kv/a/b"), Some((E::Kv, &b"a/b"[..])));
        assert_eq!(found("/v1/kv/"), Some((E::Kv, &b""[..])));
        assert_eq!(found("/v1/catalog/services"), Some((E::CatalogServices, &b""[..])));
        assert_eq!(found("/v1/catalog/service/a/b"), Some((E::CatalogService, &b"a/b"[..])));
        assert_eq!(found("/v1/status/leader/"), None);
        assert_eq!(find(b"/v1/kv"), Found::NeedsSlash);
        assert_eq!(find(b"/v1/agent"), Found::Unknown);
        assert_eq!(find(b"/V1/kv/a"), Found::Unknown);
    }

    #[test]
    fn no_route_hides_another() {
        for (at, route) in ROUTES.iter().enumerate() {
            let earlier = ROUTES.get(..at).unwrap_or_default();
            for other in earlier.iter().filter(|other| other.path.ends_with('/')) {
                assert!(!route.path.starts_with(other.path), "{} hides {}", other.path, route.path);
            }
        }
    }
}
