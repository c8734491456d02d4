//! `/v1/agent`: services and checks of this node.

mod agent_self;
mod control;
pub mod definition;
mod host;
pub mod maintenance;
pub mod members;
mod metrics;
mod monitor;
mod service_health;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::sync::Arc;

use axum::body::Body;
use http::{HeaderName, HeaderValue, StatusCode};

use remora_access::{Denied, Level, RequiredPermission, Resource};
use remora_lifecycle::ControlRequest;
use remora_model::{CheckDef, Folded, Health};
use remora_registration::{RegistrationError, name_checks, restrict_alias};
use remora_state::{CatalogOp, Command, InstanceRow, State, Topic};

use crate::blocking;
use crate::catalog::only;
use crate::filter::rows::{Check, Service};
use crate::filter::{Filter, schema};
use crate::http::error::ConsulError;
use crate::http::params::Options;
use crate::http::{go_json, response};
use crate::request::{ConsulRequest, HttpResult, read_body};
use crate::routes::AgentEndpoint;
use crate::row_json::{AgentServiceJson, CheckJson, is_registered};

pub async fn answer(call: ConsulRequest<'_>, part: AgentEndpoint) -> HttpResult {
    match part {
        AgentEndpoint::HealthById => service_health::by_id(call).await,
        AgentEndpoint::HealthByName => service_health::by_name(call).await,
        AgentEndpoint::Host => host::answer(call).await,
        AgentEndpoint::Version => agent_self::version(&call),
        AgentEndpoint::Metrics => metrics::answer(&call),
        AgentEndpoint::MetricsStream => metrics::stream(&call),
        AgentEndpoint::Monitor => monitor::answer(&call),
        AgentEndpoint::Join => control::join(call).await,
        AgentEndpoint::Leave => control::leave(&call).await,
        AgentEndpoint::ForceLeave => control::force_leave(call).await,
        AgentEndpoint::Reload => control::send(&call, ControlRequest::Reload).await,
    }
}

pub use agent_self::itself;

const CONTENT_HASH: HeaderName = HeaderName::from_static("x-consul-contenthash");

pub async fn services(call: ConsulRequest<'_>) -> HttpResult {
    let filter = Filter::of(&call.params, schema::SERVICE)?;
    let state = read_latest(&call).await?;
    let node = call.frontend.cluster.name().folded();
    let datacenter = call.frontend.cluster.datacenter();
    let acl_filter = call.acl_filter(&state)?;
    let rows: BTreeMap<&str, AgentServiceJson<'_>> = filter.apply(|filter| {
        state
            .instances_on_node(&node)
            .filter(|row| is_registered(row.source) && acl_filter.service(&row.def.name))
            .filter(|row| filter.keeps(&Service(row)))
            .map(|row| (&*row.def.id, AgentServiceJson::new(row, datacenter)))
            .collect()
    })?;
    call.json(&rows)
}

async fn read_latest(call: &ConsulRequest<'_>) -> Result<Arc<State>, ConsulError> {
    let state = call.frontend.cluster.synced_own_node().await?;
    Ok(call.frontend.registration.with_latest(state))
}

pub async fn checks(call: ConsulRequest<'_>) -> HttpResult {
    let filter = Filter::bare(&call.params, schema::CHECK)?;
    let state = read_latest(&call).await?;
    let node = call.frontend.cluster.name().folded();
    let acl_filter = call.acl_filter(&state)?;
    let rows: BTreeMap<&str, CheckJson<'_>> = filter.apply(|filter| {
        state
            .checks_on_node(&node)
            .filter(|row| is_registered(row.source) && acl_filter.own_check(row))
            .filter(|row| filter.keeps(&Check::of(&state, row)))
            .map(|row| (&*row.def.id, CheckJson::own(&state, row)))
            .collect()
    })?;
    call.json(&rows)
}

/// Returns one instance. With `hash`, waits until its definition has another hash.
pub async fn service(call: ConsulRequest<'_>) -> HttpResult {
    let options = Options::of_agent(&call.params)?;
    let id = call.name().into_owned();
    let node = call.frontend.cluster.name().folded();
    let datacenter = call.frontend.cluster.datacenter().to_owned();
    call.frontend.cluster.synced_own_node().await?;
    if let Some(asked) = call.params.non_empty("hash") {
        let changed = |_: &State| {
            let state = call.own_state();
            own(&state, &node, &id).is_none_or(|row| content_hash(row, &datacenter) != asked)
        };
        let topics = vec![Topic::NodeCatalog(node.clone())];
        blocking::until(&call, &options, topics, changed).await?;
    }
    let state = call.own_state();
    let Some(row) = own(&state, &node, &id) else {
        let text = format!("unknown service ID: {id}");
        return Err(ConsulError::new(StatusCode::NOT_FOUND, text));
    };
    call.may(&state, RequiredPermission::Rule(Resource::Service, &row.def.name, Level::Read))?;
    let hash = content_hash(row, &datacenter);
    let shown = AgentServiceJson::with_hash(row, &datacenter, &hash);
    let mut response = response::json(&shown, call.pretty());
    if let Ok(value) = HeaderValue::from_str(&hash) {
        response.headers_mut().insert(CONTENT_HASH, value);
    }
    Ok(response)
}

pub(super) fn own<'a>(state: &'a State, node: &Folded, id: &str) -> Option<&'a Arc<InstanceRow>> {
    state.instance(node, id).filter(|row| is_registered(row.source))
}

/// Returns a hash of an instance's definition. It is only stable within one release.
fn content_hash(row: &InstanceRow, datacenter: &str) -> String {
    let mut hasher = DefaultHasher::new();
    // One definition is far smaller than the largest response.
    let json = go_json::to_vec(&AgentServiceJson::new(row, datacenter), false);
    hasher.write(&json.unwrap_or_default());
    format!("{:016x}", hasher.finish())
}

pub async fn register(call: ConsulRequest<'_>, body: Body) -> HttpResult {
    let body = read_body(body).await?;
    let (def, checks, dropped_upstreams) = definition::service(&body)?;
    let replace = call.params.get("replace-existing-checks");
    let replace = replace.is_some_and(|value| matches!(value, "" | "true"));
    // The ids are needed for authorization: a check may currently belong to another service.
    let mut checks = name_checks(&def, checks);
    call.may_run(&def, &checks)?;
    checks.iter_mut().try_for_each(|check| restrict_to_caller(&call, check))?;
    for upstream in dropped_upstreams {
        tracing::warn!("{upstream}");
    }
    done(call.registration().register(def, checks, replace).await)
}

fn restrict_to_caller(call: &ConsulRequest<'_>, check: &mut CheckDef) -> Result<(), Denied> {
    let is_default_token = call.uses_default_token();
    restrict_alias(check, &call.requester.caller, is_default_token, &call.node(), &call.own_state())
}

/// Deregisters an instance. This works from any agent: if the id is not on this agent, and never
/// was, but on exactly one other node, the instance is removed there.
pub async fn deregister(call: ConsulRequest<'_>) -> HttpResult {
    let id = call.name();
    if id.is_empty() {
        return Err(ConsulError::internal("ServiceID missing"));
    }
    // The edge that has forwarded the request does not have the instance.
    if call.from_edge.is_none() {
        call.may_remove(&id)?;
        match call.registration().deregister(&id).await {
            Err(RegistrationError::UnknownService(_)) => {}
            outcome => return done(outcome),
        }
    }
    let state = call.frontend.cluster.snapshot();
    // An agent that holds only part of the catalog cannot tell whether the id is unique.
    state.require_catalog()?;
    let unknown = || done(Err(RegistrationError::UnknownService(id.to_string())));
    let with_id = state.nodes().filter_map(|(node, _)| state.instance(node, &id));
    let Some(row) = only(with_id) else { return unknown() };
    let ops = vec![CatalogOp::RemoveInstance { node: row.node.clone(), id: row.def.id.clone() }];
    let rights = call.authorizer(&state)?;
    // A denial would name the service.
    if !rights.sees(Resource::Service, &row.def.name)
        && state.permits_catalog(&rights, &ops).is_err()
    {
        return unknown();
    }
    call.propose(Command::Catalog(ops)).await?;
    Ok(response::empty(StatusCode::OK))
}

pub async fn register_check(call: ConsulRequest<'_>, body: Body) -> HttpResult {
    let body = read_body(body).await?;
    let mut def = definition::check(&body)?;
    call.may_check(&def)?;
    restrict_to_caller(&call, &mut def)?;
    match call.registration().register_check(def).await {
        Err(RegistrationError::UnknownService(id)) => {
            let text = format!("ServiceID {id:?} does not exist");
            Err(ConsulError::new(StatusCode::NOT_FOUND, text))
        }
        outcome => done(outcome),
    }
}

pub async fn deregister_check(call: ConsulRequest<'_>) -> HttpResult {
    let id = call.name();
    if id.is_empty() {
        return Err(ConsulError::internal("CheckID missing"));
    }
    call.may_report(&id)?;
    done(call.registration().deregister_check(&id).await)
}

/// Handles `check/pass`, `warn` and `fail`. The note becomes the check's output.
pub async fn report(call: ConsulRequest<'_>, status: Health) -> HttpResult {
    let note = call.params.get("note").unwrap_or_default().to_owned();
    report_status(&call, status, note).await
}

pub async fn update(call: ConsulRequest<'_>, body: Body) -> HttpResult {
    let body = read_body(body).await?;
    let (status, output) = definition::update(&body)?;
    report_status(&call, status, output).await
}

async fn report_status(call: &ConsulRequest<'_>, status: Health, output: String) -> HttpResult {
    let id = call.name();
    let reported = async {
        call.may_report(&id)?;
        done(call.frontend.registration.report(&id, status, output).await)
    };
    // Apps register again after status 500. Older clients (Spring's) do so after no other status.
    reported.await.map_err(|failure| match failure.status {
        StatusCode::NOT_FOUND => ConsulError::internal(failure.text),
        _ => failure,
    })
}

pub(super) fn done(outcome: Result<(), RegistrationError>) -> HttpResult {
    outcome?;
    Ok(response::empty(StatusCode::OK))
}
