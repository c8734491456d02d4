//! Turns a client's request into edits of the local state.

use std::sync::Arc;

use remora_lifecycle::memory;
use remora_model::{
    CheckDef, CheckKind, Feature, Folded, Health, SERVERS, ServiceDef, Source, Target, limits,
};
use remora_state::{CatalogOp, CheckKey, LEFT, State, stopped_check};

use super::check_ids::name_checks;
use super::local_state::{Check, Edit, LocalState, Service};
use super::moved_instances::renew_checks;
use super::reload::{Configured, configure};
use super::restart::{self, RESTARTING, RestartPhase};
use super::{RegistrationError, validate};

/// The check that takes a node out of service while the agent's app shuts down.
pub(super) const DRAINING: &str = CheckDef::DRAINING;
/// The same on a client's request. Unlike `DRAINING`, it outlasts a restart of the app.
const DRAINED: &str = CheckDef::DRAINED;

/// A request that changes the local state.
#[derive(Debug, Clone)]
pub(super) enum LocalRequest {
    Register {
        def: ServiceDef,
        checks: Vec<CheckDef>,
        replace_checks: bool,
    },
    Deregister(Arc<str>),
    RegisterCheck(CheckDef),
    DeregisterCheck(Arc<str>),
    /// The services of the reloaded config file.
    Configure(Arc<Configured>),
    /// Takes everything on the node out of service. It stays in the catalog.
    Drain,
    /// Like `Drain`, until `EndDrain` or the agent's stop.
    DrainUntilStop,
    EndDrain,
    Restart(RestartPhase),
    Withdraw,
    /// The agent stops, and its apps keep running.
    Suspend,
    /// Removes the node from the catalog, with everything on it.
    Leave,
}

impl LocalRequest {
    pub(super) fn is_last(&self) -> bool {
        matches!(self, LocalRequest::Withdraw | LocalRequest::Suspend | LocalRequest::Leave)
    }
}

/// Returns the edits for a request, in the order in which the catalog has to apply them.
pub(super) fn plan(
    local: &LocalState,
    state: &State,
    request: &LocalRequest,
) -> Result<Vec<Edit>, RegistrationError> {
    let mut edits = edits_for(local, state, request)?;
    let max = memory::budget().registrations();
    match request {
        LocalRequest::RegisterCheck(def) if def.is_maintenance() => {
            check_size(local, &edits, 2 * max)?
        }
        LocalRequest::Register { .. } | LocalRequest::RegisterCheck(_) => {
            check_size(local, &edits, max)?
        }
        _ => {}
    }
    for edit in &mut edits {
        if let Edit::PutCheck(check) = edit
            && local.check(&check.def.id).is_none()
            && let Some(status) = check.mirrored_status(&local.folded, state)
        {
            check.status = status;
        }
    }
    renew_checks(local, state, &mut edits);
    Ok(edits)
}

fn check_size(local: &LocalState, edits: &[Edit], max: usize) -> Result<(), RegistrationError> {
    let growth: isize = edits.iter().map(|edit| local.growth(edit)).sum();
    if growth > 0 && local.size().saturating_add_signed(growth) > max {
        return Err(RegistrationError::Limit { what: "bytes of services and checks", max });
    }
    Ok(())
}

fn edits_for(
    local: &LocalState,
    state: &State,
    request: &LocalRequest,
) -> Result<Vec<Edit>, RegistrationError> {
    match request {
        LocalRequest::Register { def, checks, replace_checks } => {
            register(local, def, checks, *replace_checks)
        }
        LocalRequest::Deregister(id) => deregister(local, state, id),
        LocalRequest::RegisterCheck(def) => register_check(local, def),
        LocalRequest::DeregisterCheck(id) => deregister_check(local, state, id),
        LocalRequest::Configure(configured) => configure(local, state, configured),
        LocalRequest::Drain => Ok(vec![drain(DRAINING)]),
        LocalRequest::DrainUntilStop => Ok(vec![drain(DRAINED)]),
        LocalRequest::EndDrain => Ok(vec![Edit::RemoveCheck(DRAINED.into())]),
        LocalRequest::Restart(phase) => Ok(restart::edits(*phase)),
        LocalRequest::Withdraw => Ok(withdraw(local, state)),
        LocalRequest::Suspend => {
            let own = local.services().filter(|service| service.source == Source::System);
            let removals = own.map(|service| Edit::RemoveService(service.def.id.clone()));
            Ok(removals
                .chain(defers_grace(local, state).then(|| stopped(Health::Passing)))
                .collect())
        }
        // The local state needs no edit, because the agent stops.
        LocalRequest::Leave => Ok(Vec::new()),
    }
}

fn register(
    local: &LocalState,
    def: &ServiceDef,
    checks: &[CheckDef],
    replace_checks: bool,
) -> Result<Vec<Edit>, RegistrationError> {
    validate::service(def)?;
    let known = local.service(&def.id);
    // A service from the config keeps that source. At the next start it is registered as
    // configured.
    let source = known.map_or(Source::Api, |known| known.source);
    let mut edits = vec![Edit::PutService(Service { def: def.clone(), source })];
    let checks = name_checks(def, checks.to_vec());
    if replace_checks {
        let listed = |id: &Arc<str>| checks.iter().any(|check| check.id == *id);
        let stale = local.checks_of(&def.id).filter(|id| !listed(id));
        edits.extend(stale.map(|id| Edit::RemoveCheck(id.clone())));
    }
    let new_checks = checks.iter().filter(|check| local.check(&check.id).is_none()).count();
    let services = local.service_count() + usize::from(known.is_none());
    validate::counts(services, local.check_count() + new_checks)?;
    for check in checks {
        edits.push(Edit::PutCheck(renewed(local, check, source)?));
    }
    Ok(edits)
}

/// Returns the check with its new definition. An existing check keeps its status and output, as in
/// Consul.
fn renewed(local: &LocalState, def: CheckDef, source: Source) -> Result<Check, RegistrationError> {
    validate::check(&def)?;
    if runs_program(&def) && !local.exec_checks {
        return Err(RegistrationError::NoPrograms(def.id.to_string()));
    }
    match local.check(&def.id) {
        Some(old) if old.source == Source::System => {
            Err(RegistrationError::Reserved(def.id.to_string()))
        }
        Some(old) => Ok(Check::new(def, source).with_result(old.status, &old.output)),
        None => Ok(Check::new(def, source)),
    }
}

fn deregister(
    local: &LocalState,
    state: &State,
    id: &Arc<str>,
) -> Result<Vec<Edit>, RegistrationError> {
    match local.service(id) {
        Some(known) if known.source == Source::System => {
            Err(RegistrationError::Reserved(id.to_string()))
        }
        Some(_) => Ok(vec![Edit::RemoveService(id.clone())]),
        // The instance is not run by this agent, but was registered on its node through the
        // catalog.
        None if state.instance(&local.folded, id).is_some() => {
            Ok(vec![Edit::RemoveService(id.clone())])
        }
        None if local.former_instances.has(id) => {
            Err(RegistrationError::AlreadyDeregistered(id.to_string()))
        }
        None => Err(RegistrationError::UnknownService(id.to_string())),
    }
}

fn register_check(local: &LocalState, def: &CheckDef) -> Result<Vec<Edit>, RegistrationError> {
    let mut def = def.clone();
    if def.id.is_empty() {
        def.id = def.name.clone();
    }
    if let Some(service) = &def.service_id
        && local.service(service).is_none()
    {
        return Err(RegistrationError::UnknownService(service.to_string()));
    }
    let check = renewed(local, def, Source::Api)?;
    let new = usize::from(local.check(&check.def.id).is_none());
    validate::counts(local.service_count(), local.check_count() + new)?;
    Ok(vec![Edit::PutCheck(check)])
}

fn deregister_check(
    local: &LocalState,
    state: &State,
    id: &Arc<str>,
) -> Result<Vec<Edit>, RegistrationError> {
    match local.check(id) {
        Some(known) if known.source == Source::System => {
            Err(RegistrationError::Reserved(id.to_string()))
        }
        None if state.check(&local.folded, id).is_none() => {
            Err(RegistrationError::UnknownCheck(id.to_string()))
        }
        _ => Ok(vec![Edit::RemoveCheck(id.clone())]),
    }
}

/// Returns the edit that puts the node into maintenance: clients may finish their open requests. It
/// belongs to the agent, so it is gone after the next start.
fn drain(id: &str) -> Edit {
    let mut def = CheckDef::new(id, "Draining", CheckKind::Maintenance);
    let mut output = "The app on this node is being stopped";
    if id == DRAINED {
        output = "Drained by `remora drain`";
        def.notes = output.to_owned();
    }
    Edit::PutCheck(Check::new(def, Source::System).with_result(Health::Critical, output))
}

/// Returns whether the node's agent has taken it out of service for the end of its app.
pub fn is_drained(state: &State, node: &Folded) -> bool {
    let mut checks = [DRAINING, DRAINED].into_iter().filter_map(|id| state.check(node, id));
    checks.any(|row| row.source == Source::System)
}

/// Returns the edits for a stop together with the apps. Nothing on the node stays healthy. Only
/// the rows that were registered by API stay, for the next start. A server is expected to return:
/// it may be silent for as long as any agent, so that an upgrade loses no locks of sessions on its
/// node. The same holds for an agent with sessions of apps. These depend on its heartbeat and on
/// checks, which therefore stay.
fn withdraw(local: &LocalState, state: &State) -> Vec<Edit> {
    let own = |source: Source| matches!(source, Source::Config | Source::System);
    let has_sessions = state.sessions_on(&local.folded).next().is_some();
    let returns = has_sessions || local.service(SERVERS).is_some();
    let mut edits = Vec::new();
    if has_sessions {
        edits.push(stopped(Health::Critical));
    }
    let has_session = |check: &Check| has_dependent_session(state, &local.folded, &check.def.id);
    // Drained apps stop, so their last reports must not count at the next start.
    for check in local.checks().filter(|it| matches!(it.def.kind, CheckKind::Ttl { .. })) {
        if local.check(DRAINED).is_some() && !has_session(check) {
            edits.push(Edit::PutCheck(check.clone().with_result(Health::Critical, LEFT)));
        }
    }
    for check in local.checks().filter(|check| own(check.source)) {
        if &*check.def.id == RESTARTING {
            edits.push(Edit::RemoveCheck(check.def.id.clone()));
        } else if check.source == Source::System && check.def.service_id.is_none() {
            // Drained apps have exited, so their instances must not become healthy again.
            if returns {
                continue;
            }
            if [DRAINING, DRAINED].contains(&&*check.def.id) {
                edits.push(Edit::RemoveCheck(check.def.id.clone()));
                continue;
            }
            let left = check.clone().with_result(Health::Critical, LEFT);
            edits.push(Edit::PutCheck(left));
        } else if check.def.service_id.is_none() && !has_session(check) {
            edits.push(Edit::RemoveCheck(check.def.id.clone()));
        }
    }
    let services = local.services().filter(|service| {
        let mut checks = local.checks_of(&service.def.id).filter_map(|id| local.check(id));
        own(service.source) && !checks.any(has_session)
    });
    edits.extend(services.map(|service| Edit::RemoveService(service.def.id.clone())));
    edits
}

fn stopped(status: Health) -> Edit {
    Edit::PutCheck(Check::new(stopped_check(), Source::System).with_result(status, LEFT))
}

/// Returns whether the node's sessions get their grace time from the servers, after its TTL.
pub(super) fn defers_grace(local: &LocalState, state: &State) -> bool {
    state.sessions_on(&local.folded).next().is_some()
        && local.node.presence_ttl < limits::AGENT_RESTART_GRACE
        && state.supports(Feature::LateWithdrawal)
}

/// Returns whether a session ends when that check turns critical.
pub(super) fn has_dependent_session(state: &State, node: &Folded, check: &str) -> bool {
    state.sessions_of_check(CheckKey::new(node, check)).next().is_some()
}

/// Returns whether the check runs a program. A client that may register such a check can run
/// anything on this host.
pub(super) fn runs_program(def: &CheckDef) -> bool {
    let CheckKind::Probe { target, .. } = &def.kind else { return false };
    matches!(**target, Target::Exec { .. })
}

/// Returns whether an operation would change anything. A repeated registration needs no log entry.
pub(super) fn changes(op: &CatalogOp, state: &State) -> bool {
    match op {
        CatalogOp::PutInstance { node, def, source } => state
            .instance(node, &def.id)
            .is_none_or(|row| *row.def != *def || row.source != *source),
        CatalogOp::PutCheck { node, def, status, output, source } => {
            state.check(node, &def.id).is_none_or(|row| {
                *row.def != *def
                    || row.status != *status
                    || *row.output != **output
                    || row.source != *source
            })
        }
        _ => true,
    }
}

/// Returns roughly how many bytes an operation takes in the log.
pub(super) fn weight(op: &CatalogOp) -> usize {
    let text = match op {
        CatalogOp::PutInstance { def, .. } => {
            let tags: usize = def.tags.iter().map(|tag| tag.len()).sum();
            let meta: usize = def.meta.iter().map(|(key, value)| key.len() + value.len()).sum();
            tags + meta + def.id.len() + def.name.len()
        }
        CatalogOp::PutCheck { def, output, .. } => {
            let words = output.len() + def.notes.len() + def.name.len() + def.id.len();
            def.kind.weight() + words
        }
        CatalogOp::Report { output, .. } => output.len(),
        _ => 0,
    };
    text + 128
}
