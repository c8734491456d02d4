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

#[derive(Debug, Serialize, Deserialize)]
pub struct DrainResponse {
    /// False if an agent has not confirmed the change in time.
    pub confirmed: bool,
}
