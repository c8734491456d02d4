//! `/admin/join-token` and `/admin/join-tokens`.

use serde::{Deserialize, Deserializer, Serialize};

use remora_model::Role;
use remora_state::names::ServiceNames;

/// The body of a request to create a join token.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JoinTokenRequest {
    #[serde(default = "edge")]
    pub role: Role,
    /// Such as `24h`. None: the default of the role.
    pub ttl: Option<String>,
    pub uses: Option<u64>,
    /// Names of ACL policies. Edges and relays that join with the token hold only what the
    /// policies let them read, and register only what they let them write. None: everything.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub policies: Option<Vec<String>>,
    /// The only services that edges which join with the token may register. None: any.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub services: Option<Vec<String>>,
    /// Confirms an edge or relay token without policies, which is refused otherwise if ACLs deny by
    /// default.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all_rights: bool,
    /// For people; it need not be unique. Ignored below `Feature::NamedTokens`, as is `server`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The only server that the token admits. If that is a member, it counts as having joined with it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
}

/// Decodes a list that must not be null: only its absence lifts a restriction.
fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<String>>, D::Error> {
    Vec::deserialize(deserializer).map(Some)
}

fn edge() -> Role {
    Role::Edge
}

#[derive(Serialize, Deserialize)]
pub struct NewJoinToken {
    pub id: String,
    pub name: Option<String>,
    pub role: Role,
    /// The secret token. No other response contains it.
    pub token: String,
    pub expires_in_s: Option<u64>,
    pub uses: Option<u64>,
    #[serde(default)]
    pub policies: Vec<String>,
    pub services: Option<ServiceNames>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct JoinTokenSummary {
    pub id: String,
    pub name: Option<String>,
    pub role: Role,
    /// In cluster time, which does not advance without a leader. 0: the token has expired.
    pub expires_in_s: Option<u64>,
    pub uses_left: Option<u64>,
    /// Created offline, before the cluster was bootstrapped.
    pub offline: bool,
    /// True for the server token of `remora join-token --offline` that bootstrapped the cluster.
    pub founding: bool,
    /// Ids or names of its policies.
    #[serde(default)]
    pub policies: Vec<String>,
    /// The only services that its edges may register. None: any.
    pub services: Option<ServiceNames>,
    /// True if its agents register only services that its policies let them write.
    #[serde(default)]
    pub registers_by_policy: bool,
    /// The names of the agents that last joined with it, in lower case.
    #[serde(default)]
    pub members: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct RetireResponse {
    pub retired: String,
    /// The bootstrap key was retired too, so tokens that were created offline are no longer valid.
    pub founding_key_ended: bool,
}
