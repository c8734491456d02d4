//! The endpoints of the groups whose handlers share one entry point.

use remora_filter::Fields;

/// The endpoints below `/v1/acl/`, and that of the agent's own tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AclPath {
    Bootstrap,
    Tokens,
    TokenNew,
    TokenSelf,
    Token,
    Policies,
    PolicyNew,
    PolicyNamed,
    Templates,
    Template,
    TemplatePreview,
    Policy,
    Roles,
    RoleNew,
    RoleNamed,
    Role,
    AuthMethods,
    AuthMethod,
    BindingRules,
    BindingRule,
    Login,
    Logout,
    Replication,
    /// The legacy ACLs, which Consul replaced in version 1.4 and removed in 1.11.
    Legacy,
    AgentToken,
}

/// The endpoints of the agent itself, as opposed to those of its services and checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentEndpoint {
    HealthById,
    HealthByName,
    Host,
    Version,
    Metrics,
    MetricsStream,
    Monitor,
    Join,
    Leave,
    ForceLeave,
    Reload,
}

/// The endpoints below `/v1/operator`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operator {
    RaftConfiguration,
    RaftPeer,
    TransferLeader,
    AutopilotConfiguration,
    AutopilotHealth,
    AutopilotState,
    Usage,
    Keyring,
}

/// The endpoints of the service mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mesh {
    /// The instances of a service in the mesh, of which there are none. A filter may use these
    /// fields.
    Instances(Fields),
    /// A list that is always empty. The texts are the error for a missing name, and the response.
    Empty(&'static str, &'static str),
    /// An endpoint that is disabled. `true`: it is a read whose errors have an index.
    Disabled(bool),
    /// Config entries. None exists, and new ones are rejected.
    Config,
    Authorize,
    IntentionMatch,
    IntentionCheck,
    /// A single intention, by its id.
    Intention,
    /// Links to other clusters or partitions, which do not exist.
    CrossCluster(&'static str),
}
