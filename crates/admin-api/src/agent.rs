//! `/admin/agent/`: controls one agent.

use serde::{Deserialize, Serialize};

/// An instance as an operator names it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InstanceName {
    /// The service, or `tag.service`.
    pub service: String,
    pub id: String,
    /// None: on any node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EjectRequest {
    pub service: String,
    pub id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Such as `10m`.
    #[serde(rename = "for", skip_serializing_if = "Option::is_none")]
    pub period: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct DrainResponse {
    /// False if an agent has not confirmed the change in time.
    pub confirmed: bool,
    /// True if the cluster does not have the change yet.
    #[serde(default)]
    pub pending: bool,
    /// The agents that send no heartbeats, and so cannot know of the change.
    #[serde(default)]
    pub unreachable: usize,
    /// The names of those that the caller may see.
    #[serde(default)]
    pub unreachable_nodes: Vec<String>,
}
