//! The permission that a path of the HTTP APIs requires.

use super::rule::{Level, Resource};

/// The groups of resources that are protected in the same way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Area {
    /// Keys, and what depends on them: leases, sessions, locks, watches.
    Keys,
    /// Nodes, services, checks, queries, events. Users and roles do not restrict them.
    Catalog,
    /// Members, snapshots, settings, control of agents, users, tokens.
    Operator,
}

impl Area {
    pub fn of(resource: Resource, level: Level) -> Area {
        match resource {
            Resource::Key | Resource::Session => Area::Keys,
            Resource::Agent if level == Level::Write => Area::Operator,
            Resource::Acl
            | Resource::Keyring
            | Resource::Mesh
            | Resource::Operator
            | Resource::Peering => Area::Operator,
            Resource::Agent
            | Resource::Event
            | Resource::Node
            | Resource::Query
            | Resource::Service => Area::Catalog,
        }
    }
}

/// Where the name that a permission applies to comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameSource {
    /// The rest of the path, or nothing if the resource has no names.
    Path,
    /// The name of this agent's node.
    Agent,
    /// The request's body, or the state. The handler that reads it checks the permission.
    Message,
}

/// The permission that a path requires for one method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoutePermission {
    /// No permission is required, and a token is ignored.
    Open,
    /// No permission is required, but a token must be valid if there is one.
    ValidToken,
    /// Like `ValidToken`, and the response contains only the rows that the caller may read.
    Rows(Resource),
    /// That level of access to the named resource.
    Requires(Resource, Level, NameSource),
    /// The role root, or a token that may write ACLs.
    Management,
    /// Like `Management`, or a token that may read backups.
    Backup,
}
