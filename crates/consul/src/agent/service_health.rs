//! `/v1/agent/health/service`: health of this agent's instances as an HTTP status.

use std::sync::Arc;

use axum::body::Body;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use serde::Serialize;

use remora_access::{Level, RequiredPermission, Resource};
use remora_model::{Health, Source};
use remora_state::{CheckRow, InstanceRow, State};

use super::{own, read_latest};
use crate::http::error::ConsulError;
use crate::http::response;
use crate::request::{ConsulRequest, HttpResult};
use crate::row_json::{AgentServiceJson, is_registered, node_and_instance};

const REASON: HeaderName = HeaderName::from_static("x-consul-reason");
const PLAIN: HeaderValue = HeaderValue::from_static("text/plain");

/// The health of an instance, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    Passing,
    Warning,
    Critical,
    Maintenance,
}

impl Condition {
    fn of(checks: &[&CheckRow]) -> Condition {
        let each = checks.iter().map(|row| match row.status {
            _ if row.def.is_maintenance() => Condition::Maintenance,
            Health::Critical => Condition::Critical,
            Health::Warning => Condition::Warning,
            Health::Passing => Condition::Passing,
        });
        each.max().unwrap_or(Condition::Passing)
    }

    fn word(self) -> &'static str {
        match self {
            Condition::Passing => "passing",
            Condition::Warning => "warning",
            Condition::Critical => "critical",
            Condition::Maintenance => "maintenance",
        }
    }

    fn status(self) -> StatusCode {
        match self {
            Condition::Passing => StatusCode::OK,
            Condition::Warning => StatusCode::TOO_MANY_REQUESTS,
            Condition::Critical | Condition::Maintenance => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Report<'a> {
    aggregated_status: &'static str,
    service: Option<AgentServiceJson<'a>>,
    checks: Option<Vec<AgentCheckJson<'a>>>,
}

/// A check as only this endpoint encodes it: its definition and its indexes are always empty.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AgentCheckJson<'a> {
    node: &'a str,
    #[serde(rename = "CheckID")]
    check_id: &'a str,
    name: &'a str,
    status: Health,
    notes: &'a str,
    output: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: Option<&'a [Arc<str>]>,
    r#type: &'static str,
    definition: EmptyDefinition,
    create_index: u64,
    modify_index: u64,
}

impl<'a> AgentCheckJson<'a> {
    fn new(state: &'a State, row: &'a CheckRow) -> Self {
        let (node, instance) = node_and_instance(state, row);
        AgentCheckJson {
            node,
            check_id: &row.def.id,
            name: &row.def.name,
            status: row.status,
            notes: &row.def.notes,
            output: &row.output,
            service_id: row.def.service_id.as_deref().unwrap_or_default(),
            service_name: instance.map_or("", |def| &def.name),
            service_tags: instance.map(|def| &*def.tags).filter(|tags| !tags.is_empty()),
            r#type: "",
            definition: EmptyDefinition {
                interval: "0s",
                timeout: "0s",
                deregister_critical_service_after: "0s",
                ..EmptyDefinition::default()
            },
            create_index: 0,
            modify_index: 0,
        }
    }
}

/// The empty definition of a check, as Go encodes it.
#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct EmptyDefinition {
    interval: &'static str,
    timeout: &'static str,
    deregister_critical_service_after: &'static str,
    #[serde(rename = "HTTP")]
    http: &'static str,
    header: Option<()>,
    method: &'static str,
    body: &'static str,
    #[serde(rename = "TLSSkipVerify")]
    tls_skip_verify: bool,
    #[serde(rename = "TCP")]
    tcp: &'static str,
}

/// Returns the checks that determine an instance's health: its own and those of the node. Those for
/// maintenance mode come last.
fn checks<'a>(state: &'a State, instance: &InstanceRow) -> Vec<&'a CheckRow> {
    let of_node = state.checks_of(&instance.node, "");
    let rows = of_node.iter().chain(state.checks_of(&instance.node, &instance.def.id));
    let is_drain = |row: &CheckRow| row.source == Source::System && row.def.is_maintenance();
    let mut rows: Vec<&CheckRow> =
        rows.map(|row| &**row).filter(|row| is_registered(row.source) || is_drain(row)).collect();
    rows.sort_unstable_by_key(|row| (row.def.is_maintenance(), &row.def.id));
    rows
}

fn report<'a>(
    call: &'a ConsulRequest<'_>,
    state: &'a State,
    row: &'a InstanceRow,
) -> (Condition, Report<'a>) {
    let mut rows = checks(state, row);
    let condition = Condition::of(&rows);
    // The node's checks count in any case, because load balancers act on the status.
    rows.retain(|row| call.acl_filter(state).is_ok_and(|filter| filter.own_check(row)));
    let checks = rows.into_iter().map(|row| AgentCheckJson::new(state, row));
    let report = Report {
        aggregated_status: condition.word(),
        service: Some(AgentServiceJson::new(row, call.frontend.cluster.datacenter())),
        checks: Some(checks.collect()),
    };
    (condition, report)
}

pub async fn by_id(call: ConsulRequest<'_>) -> HttpResult {
    let id = call.name();
    if id.is_empty() {
        return Err(ConsulError::internal("Bad request: Missing serviceID"));
    }
    let state = read_latest(&call).await?;
    let Some(row) = own(&state, &call.node(), &id) else {
        let nothing = Report { aggregated_status: "critical", service: None, checks: None };
        let reason = format!("ServiceId {id} not found");
        return Ok(health_response(&call, StatusCode::NOT_FOUND, &reason, &nothing));
    };
    call.may(&state, RequiredPermission::Rule(Resource::Service, &row.def.name, Level::Read))?;
    let (condition, report) = report(&call, &state, row);
    Ok(health_response(&call, condition.status(), condition.word(), &report))
}

pub async fn by_name(call: ConsulRequest<'_>) -> HttpResult {
    let name = call.name();
    if name.is_empty() {
        return Err(ConsulError::internal("Bad request: Missing service Name"));
    }
    let state = read_latest(&call).await?;
    let node = call.node();
    let rows = state.instances_on_node(&node);
    let rows = rows.filter(|row| is_registered(row.source) && *row.def.name == *name);
    let reports: Vec<(Condition, Report<'_>)> =
        rows.map(|row| report(&call, &state, row)).collect();
    let worst = reports.iter().map(|(condition, _)| *condition).max();
    let reports: Vec<Report<'_>> = reports.into_iter().map(|(_, report)| report).collect();
    Ok(match worst {
        Some(worst) => health_response(&call, worst.status(), worst.word(), &reports),
        None => {
            let reason = format!("ServiceName {name} Not Found");
            health_response(&call, StatusCode::NOT_FOUND, &reason, &reports)
        }
    })
}

/// Builds the response. Clients that want plain text get the reason alone.
fn health_response<T: Serialize>(
    call: &ConsulRequest<'_>,
    status: StatusCode,
    reason: &str,
    report: &T,
) -> axum::response::Response {
    let mut response = if wants_text(call.params.get("format"), call.headers) {
        let mut response = response::json_body(Body::from(reason.to_owned()));
        response.headers_mut().insert(CONTENT_TYPE, PLAIN);
        response
    } else {
        response::json(report, call.pretty())
    };
    response::set_status(&mut response, status);
    if let Ok(reason) = HeaderValue::from_bytes(reason.as_bytes()) {
        response.headers_mut().insert(REASON, reason);
    }
    response
}

fn wants_text(format: Option<&str>, headers: &HeaderMap) -> bool {
    format == Some("text") || headers.get(ACCEPT).is_some_and(|accepted| accepted == "text/plain")
}
