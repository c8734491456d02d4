//! Maintenance mode of an instance or of the node.

use http::StatusCode;

use remora_go::strconv::parse_bool;
use remora_model::{CheckDef, CheckKind, Health};
use remora_registration::RegistrationError;
use remora_state::CheckRow;

use super::{done, own};
use crate::http::error::{ConsulError, Result};
use crate::http::response;
use crate::request::{ConsulRequest, HttpResult};

/// Handles `agent/service/maintenance/:id`.
pub async fn of_service(call: ConsulRequest<'_>) -> HttpResult {
    let enable = enable(&call)?;
    let id = call.required("Missing service ID")?;
    if own(&call.own_state(), &call.node(), &id).is_none() {
        return done(Err(RegistrationError::UnknownService(id.to_string())));
    }
    let mut def = check(&format!("{}{id}", CheckDef::SERVICE_MAINTENANCE), "Service", &call);
    def.service_id = Some((&*id).into());
    set(&call, enable, def).await
}

/// Handles `agent/maintenance`. To disable it puts the node back in service, so it ends a drain too.
pub async fn of_node(call: ConsulRequest<'_>) -> HttpResult {
    let enable = enable(&call)?;
    let def = check(CheckDef::NODE_MAINTENANCE, "Node", &call);
    let response = set(&call, enable, def).await?;
    if !enable && call.own_state().check(&call.node(), CheckDef::DRAINED).is_some() {
        call.registration().end_drain().await?;
    }
    Ok(response)
}

fn enable(call: &ConsulRequest<'_>) -> Result<bool> {
    let text =
        call.params.get("enable").ok_or_else(|| ConsulError::bad("Missing value for enable"))?;
    parse_bool(text).map_err(|_| ConsulError::bad(format!("Invalid value for enable: {text:?}")))
}

fn check(id: &str, subject: &str, call: &ConsulRequest<'_>) -> CheckDef {
    let name = format!("{subject} Maintenance Mode");
    let mut def = CheckDef::new(id, &name, CheckKind::Maintenance);
    def.notes = match call.params.non_empty("reason") {
        Some(reason) => reason.to_owned(),
        None => format!(
            "Maintenance mode is enabled for this {}, but no reason was provided. This is a \
             default message.",
            subject.to_lowercase()
        ),
    };
    def
}

/// Enables or disables maintenance mode. Enabling it again keeps the first reason. Disabling it
/// while it is off is no error.
async fn set(call: &ConsulRequest<'_>, enable: bool, def: CheckDef) -> HttpResult {
    call.may_check(&def)?;
    let registration = call.registration();
    let known = call.own_state().check(&call.node(), &def.id).cloned();
    if let Some(known) = known {
        if enable && is_in_effect(&known, &def) {
            return Ok(response::empty(StatusCode::OK));
        }
        // Another check with this id is removed too: its replacement would inherit its status.
        registration.deregister_check(&def.id).await?;
    }
    if enable {
        registration.register_check(def).await?;
    }
    Ok(response::empty(StatusCode::OK))
}

/// Returns whether the row keeps the subject of `def` out of service until it is removed.
fn is_in_effect(row: &CheckRow, def: &CheckDef) -> bool {
    matches!(row.def.kind, CheckKind::Maintenance | CheckKind::Static)
        && row.def.service_id == def.service_id
        && row.status == Health::Critical
}
