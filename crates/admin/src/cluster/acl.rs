//! `/admin/acl`: shows, enables and disables ACLs in the whole cluster.

use std::time::SystemTime;

use remora_access::{AclCommand, DefaultPolicy};
use remora_admin_api::{AclRequest, AclSettings, DefaultPolicyParam};
use remora_cluster::Consistency;
use remora_model::unix_nanos;
use remora_state::Command;

use crate::error::{ApiError, Result};
use crate::json::{Json, parse};
use crate::parts::AdminState;
use crate::request_body::RequestBody;

pub(super) async fn show(parts: AdminState) -> Result<Json<AclSettings>> {
    let state = parts.cluster.read(Consistency::Local).await?;
    let acl = state.acl();
    let switch = acl.switch();
    Ok(Json(AclSettings {
        enabled: switch.enabled,
        default_policy: switch.default.word().to_owned(),
        bootstrapped: switch.bootstrapped != 0,
        tokens: acl.tokens().count(),
        policies: acl.policies().count(),
        roles: acl.roles().count(),
        key_list_policy: acl.key_list_policy(),
        last_import: acl.last_import(),
        feature_level: Some(state.identity().level),
    }))
}

pub(super) async fn switch(parts: AdminState, body: RequestBody) -> Result<Json<AclSettings>> {
    let request: AclRequest = parse(&body)?;
    if let Some(command) = request.key_list_policy.map(AclCommand::KeyListPolicy) {
        if parts.cluster.snapshot().identity().level < command.level() {
            return Err(ApiError::Conflict(
                "key_list_policy: some agents run an older release".to_owned(),
            ));
        }
        parts.cluster.decide(Command::Acl(command)).await?;
    }
    let default = match request.default_policy {
        DefaultPolicyParam::Deny => DefaultPolicy::Deny,
        DefaultPolicyParam::Allow => DefaultPolicy::Allow,
    };
    let command = if request.enabled { enable_acls(default) } else { AclCommand::Disable };
    parts.cluster.decide(Command::Acl(command)).await?;
    tracing::warn!(enabled = request.enabled, "ACLs enabled or disabled");
    show(parts).await
}

/// Stores the id with which an import from Consul begins to grant rights.
pub(super) async fn begin_import(
    parts: AdminState,
    body: RequestBody,
) -> Result<Json<AclSettings>> {
    parts.cluster.decide(Command::Acl(AclCommand::BeginImport(parse(&body)?))).await?;
    show(parts).await
}

pub(super) fn enable_acls(default: DefaultPolicy) -> AclCommand {
    // Shown to operators only; nothing compares it.
    AclCommand::Enable { default, created: unix_nanos(SystemTime::now()) }
}
