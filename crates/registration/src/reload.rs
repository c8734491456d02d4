//! Turns a reloaded config into edits of the local state.

use remora_model::{CheckDef, ServiceDef, Source};
use remora_state::State;

use super::check_ids::name_checks;
use super::local_state::{Check, Edit, LocalState, Service};
use super::scope::RowIds;
use super::{RegistrationError, validate};

/// What the config file registers.
#[derive(Debug, Default)]
pub(super) struct Configured {
    /// Each with its checks.
    pub(super) services: Vec<(ServiceDef, Vec<CheckDef>)>,
    pub(super) node_checks: Vec<CheckDef>,
}

/// Returns the edits for a reloaded config. Services of the file are set to its content, and those
/// that it no longer has are removed. Services registered by API stay. Existing checks keep their
/// status. Instances keep tags that were changed in the catalog, if the file allows that
/// (`enable_tag_override`).
pub(super) fn configure(
    local: &LocalState,
    state: &State,
    Configured { services, node_checks }: &Configured,
) -> Result<Vec<Edit>, RegistrationError> {
    let mut edits = Vec::new();
    // The ids in the config file.
    let mut named = RowIds::default();
    let mut all_checks = Vec::new();
    for def in node_checks {
        all_checks.push(("checks".to_owned(), name_node_check(def.clone())?));
    }
    for (def, checks) in services {
        validate::service(def)?;
        let field = format!("services[{}]", def.id);
        if !named.services.insert(def.id.clone()) {
            return Err(RegistrationError::invalid(field, "another service has this id"));
        }
        let mut kept = def.clone();
        if def.enable_tag_override
            && let Some(row) = state.instance(&local.folded, &def.id)
            && row.def.enable_tag_override
        {
            kept.tags = row.def.tags.clone();
        }
        edits.push(Edit::PutService(Service { def: kept, source: Source::Config }));
        all_checks
            .extend(name_checks(def, checks.clone()).into_iter().map(|def| (field.clone(), def)));
    }
    for (field, def) in all_checks {
        validate::check(&def)?;
        let elsewhere =
            |old: &Check| old.def.service_id != def.service_id || old.source == Source::System;
        let taken = local.check(&def.id).is_some_and(elsewhere);
        if taken || !named.checks.insert(def.id.clone()) {
            let reason = format!("another check has the id {:?}", def.id);
            return Err(RegistrationError::invalid(field, reason));
        }
        let new = Check { is_configured: true, ..Check::new(def, Source::Config) };
        edits.push(local.updated(Edit::PutCheck(new)));
    }
    let left = local.services().filter(|service| service.source == Source::Config);
    for service in left.filter(|service| !named.services.contains(&service.def.id)) {
        edits.push(Edit::RemoveService(service.def.id.clone()));
    }
    for check in local.checks().filter(|check| check.source == Source::Config) {
        let kept = check.def.service_id.as_ref().is_none_or(|id| named.services.contains(id));
        if kept && !named.checks.contains(&check.def.id) {
            edits.push(Edit::RemoveCheck(check.def.id.clone()));
        }
    }
    let mut after = local.clone();
    edits.iter().for_each(|edit| drop(after.edit(edit.clone())));
    validate::counts(after.service_count(), after.check_count())?;
    Ok(edits)
}

/// The id and the name of a node's check default to each other.
fn name_node_check(mut def: CheckDef) -> Result<CheckDef, RegistrationError> {
    if def.id.is_empty() {
        def.id = def.name.clone();
    } else if def.name.is_empty() {
        def.name = def.id.clone();
    }
    if def.id.is_empty() {
        return Err(RegistrationError::invalid(
            "checks",
            "a check of the node needs a name or an id",
        ));
    }
    Ok(def)
}
