//! Where the requests of a route are served, and how they are audited.

use remora_http::RequestKind::{self, CheckUpdate, Read, Write};

/// What an edge with policies must hold to serve a route. Otherwise it forwards to a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// The route concerns the agent itself or data that every agent holds, or the leader decides.
    Nothing,
    Keys,
    Catalog,
    /// The service in the path.
    Service,
    /// The service of the prepared query in the path, if that is executed.
    Query,
    Subscriptions,
    TemplateRows,
    /// Only the handler can tell.
    Unknown,
    /// Like `Unknown`, for a restore that may be forwarded.
    Restore,
}

/// How a route serves a request for another datacenter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Datacenter {
    /// It does not: the handler ignores or rejects the parameter.
    Own,
    Forward,
    /// From the replicated catalog. Consistent reads are forwarded.
    Replica,
    /// Like `Replica`, and the response contains addresses.
    Lookup,
    ReplicaOnly,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Handling {
    pub placement: Needs,
    pub datacenter: Datacenter,
    /// The kind of requests other than GET in the audit log.
    pub audit: RequestKind,
}

const fn handling(placement: Needs, datacenter: Datacenter, audit: RequestKind) -> Handling {
    Handling { placement, datacenter, audit }
}

pub const LOCAL: Handling = handling(Needs::Nothing, Datacenter::Own, Write);
pub const HEARTBEAT: Handling = handling(Needs::Nothing, Datacenter::Own, CheckUpdate);
pub const ANY_DC: Handling = handling(Needs::Nothing, Datacenter::Forward, Write);
pub const KEYS: Handling = handling(Needs::Keys, Datacenter::Forward, Write);
pub const RENEWAL: Handling = handling(Needs::Keys, Datacenter::Forward, Read);
pub const MEMBERS: Handling = handling(Needs::Catalog, Datacenter::Own, Write);
pub const CATALOG: Handling = handling(Needs::Catalog, Datacenter::Forward, Write);
pub const LISTING: Handling = handling(Needs::Catalog, Datacenter::Replica, Write);
pub const NODES: Handling = handling(Needs::Catalog, Datacenter::Lookup, Write);
pub const CHECKS: Handling = handling(Needs::Service, Datacenter::Replica, Write);
pub const INSTANCES: Handling = handling(Needs::Service, Datacenter::Lookup, Write);
pub const QUERY: Handling = handling(Needs::Query, Datacenter::Forward, Write);
pub const WATCH: Handling = handling(Needs::Subscriptions, Datacenter::Own, Write);
pub const TEMPLATE: Handling = handling(Needs::TemplateRows, Datacenter::ReplicaOnly, Write);
pub const REMOVAL: Handling = handling(Needs::Unknown, Datacenter::Own, Write);
pub const SNAPSHOT: Handling = handling(Needs::Restore, Datacenter::Own, Write);
