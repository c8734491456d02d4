//! `/admin/acl`: shows, enables and disables ACLs in the whole cluster.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use axum::body::Body;
use axum::extract::State;
use bytes::Bytes;
use http::Response;
use serde::{Deserialize, Serialize};

use remora_access::{AclCommand, DefaultPolicy};
use remora_cluster::Consistency;
use remora_state::Command;

use super::{ApiError, parse, respond};
use crate::AdminParts;

#[derive(Serialize)]
struct AclSettings {
    enabled: bool,
    /// The policy where no rule matches: `deny` or `allow`.
    default_policy: &'static str,
    /// True if the initial management token has been created.
    bootstrapped: bool,
    tokens: usize,
    policies: usize,
    roles: usize,
}

pub(super) async fn show(State(parts): State<Arc<AdminParts>>) -> Response<Body> {
    respond(&parts, current_settings(&parts).await)
}

async fn current_settings(parts: &AdminParts) -> Result<AclSettings, ApiError> {
    let state = parts.cluster.read(Consistency::Local).await?;
    let acl = state.acl();
    let switch = acl.switch();
    Ok(AclSettings {
        enabled: switch.enabled,
        default_policy: switch.default.word(),
        bootstrapped: switch.bootstrapped != 0,
        tokens: acl.tokens().count(),
        policies: acl.policies().count(),
        roles: acl.roles().count(),
    })
}

/// The body of a request to enable or disable ACLs.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AclRequest {
    enabled: bool,
    #[serde(default)]
    default_policy: DefaultPolicyParam,
}

#[derive(Debug, Default, Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum DefaultPolicyParam {
    #[default]
    Deny,
    Allow,
}

pub(super) async fn switch(State(parts): State<Arc<AdminParts>>, body: Bytes) -> Response<Body> {
    let done = async {
        let request: AclRequest = parse(&body)?;
        let default = match request.default_policy {
            DefaultPolicyParam::Deny => DefaultPolicy::Deny,
            DefaultPolicyParam::Allow => DefaultPolicy::Allow,
        };
        // Shown to operators only; nothing compares it.
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let created = u64::try_from(now.as_nanos()).unwrap_or(u64::MAX);
        let command = match request.enabled {
            true => AclCommand::Enable { default, created },
            false => AclCommand::Disable,
        };
        parts.cluster.decide(Command::Acl(command)).await?;
        tracing::warn!(enabled = request.enabled, "ACLs enabled or disabled");
        current_settings(&parts).await
    };
    respond(&parts, done.await)
}
