//! `/admin/agent-ca`: the rotation of the agents' certificate authority.

use serde::{Deserialize, Serialize};

use remora_model::{Digest, NodeName, Role};

/// The response of all three routes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AgentCa {
    /// The digest of the root key that agents trust.
    pub root: Option<Digest>,
    /// That of its successor, while a rotation is in progress.
    pub next_root: Option<Digest>,
    /// How many members have a certificate of the next root.
    pub moved: usize,
    pub pending: Vec<PendingAgent>,
}

/// An agent that has no certificate of the next root yet.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PendingAgent {
    pub name: NodeName,
    pub role: Role,
    pub running: bool,
    /// True if the cluster still accepts the token or login with which it has last joined.
    pub can_rejoin: bool,
}

/// The body of `POST /admin/agent-ca/rotate`. It has no `Debug`, because it contains a key.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RotateRequest {
    /// The new root's private key: DER in Base64. By default, the server generates one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Go on although the host of a removed agent may have a join token that admits any server.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_token: bool,
}

/// The body of `POST /admin/agent-ca/finish`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FinishRequest {
    #[serde(default)]
    pub force: bool,
    /// As in [`RotateRequest`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_token: bool,
}
