//! `/admin/`: servers, settings, ACLs, restores and imports.

use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
pub struct ServerList {
    #[serde(flatten)]
    pub settings: ClusterSettings,
    pub servers: Vec<Server>,
    /// The `cluster.join` of the server that responds, without commands.
    #[serde(default)]
    pub join: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Server {
    pub id: u64,
    pub name: String,
    pub address: String,
    /// `leader`, `voter` or `standby`.
    pub raft: Option<String>,
    pub version: String,
    /// True if the server currently responds. The first release does not report it.
    pub alive: Option<bool>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ClusterSettings {
    pub voters: u32,
    pub standbys: u32,
    /// Bytes.
    pub quota: u64,
    /// Seconds.
    pub history: u64,
}

/// The body of a request to change the cluster's settings. Omitted fields keep their values.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SettingsRequest {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub voters: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standbys: Option<u32>,
    /// Bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota: Option<u64>,
    /// Seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<u64>,
}

/// The body of a leadership transfer. Every field is optional.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TransferRequest {
    /// A server's name or id.
    pub id: Option<serde_json::Value>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct TransferResponse {
    pub leader: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct RemoveResponse {
    pub removed: u64,
    /// False if it can join again with its token.
    #[serde(default)]
    pub excluded: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct RevokeResponse {
    /// 0 if no agent had the name.
    pub revoked: u64,
    /// False if it can join again with its token.
    #[serde(default)]
    pub excluded: bool,
    /// The ID of a join token with which its host can still join under another name.
    #[serde(default)]
    pub join_token: Option<String>,
}

/// A name that is kept from joining.
#[derive(Debug, Serialize, Deserialize)]
pub struct ExcludedName {
    pub name: String,
    /// True if a member has the name nevertheless, for example by a newer join token.
    pub member: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct AclSettings {
    pub enabled: bool,
    /// The policy where no rule matches: `deny` or `allow`.
    pub default_policy: String,
    /// True if the initial management token has been created.
    pub bootstrapped: bool,
    pub tokens: usize,
    pub policies: usize,
    pub roles: usize,
    /// True if listing keys needs the level `list`.
    #[serde(default)]
    pub key_list_policy: bool,
    /// The id of the last import from Consul that has granted rights.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_import: Option<u64>,
    /// The cluster's, which decides what ACL objects can contain. None: an older release.
    pub feature_level: Option<u32>,
}

/// The body of a request to enable or disable ACLs.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AclRequest {
    pub enabled: bool,
    #[serde(default)]
    pub default_policy: DefaultPolicyParam,
    /// None keeps the setting.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_list_policy: Option<bool>,
}

#[derive(Debug, Default, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DefaultPolicyParam {
    #[default]
    Deny,
    Allow,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct RestoreResponse {
    pub revision: i64,
    pub keys: u64,
}

/// The parameters of an import of etcd's data.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct ImportParams {
    pub force: bool,
    /// With `force`, also bring back the users and roles of an earlier import.
    pub with_access: bool,
    pub dry_run: bool,
    /// The data is from a file, so etcd may have gone further.
    pub stale: bool,
    /// A digest of etcd's cluster id and keys, or 0 if that is unknown.
    pub source: u32,
}

impl Server {
    pub fn leads(&self) -> bool {
        self.raft.as_deref() == Some("leader")
    }

    pub fn votes(&self) -> bool {
        self.leads() || self.raft.as_deref() == Some("voter")
    }

    pub fn is_alive(&self) -> bool {
        self.alive != Some(false)
    }
}
