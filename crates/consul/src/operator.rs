//! `/v1/operator`: Raft's configuration and leadership transfer.

mod autopilot;
mod keyring;

use axum::body::Body;
use http::{Method, StatusCode};
use serde_json::json;

use remora_cluster::{AdminError, AdminRequest};
use remora_model::{Member, NodeId};
use remora_state::State;

use crate::blocking;
use crate::http::error::ConsulError;
use crate::http::response;
use crate::request::{ConsulRequest, HttpResult};
use crate::routes::Operator;

pub async fn answer(call: ConsulRequest<'_>, operator: Operator, body: Body) -> HttpResult {
    // A query cannot wait for these endpoints. Contradictory consistency options are still
    // rejected.
    let options = call.options()?;
    if matches!(
        operator,
        Operator::RaftConfiguration | Operator::AutopilotHealth | Operator::AutopilotState
    ) {
        blocking::led(call.frontend, &options).await?;
    }
    match operator {
        Operator::RaftConfiguration => configuration(&call),
        Operator::RaftPeer => remove(&call).await,
        Operator::TransferLeader => transfer(&call).await,
        Operator::AutopilotConfiguration if *call.method == Method::PUT => {
            autopilot::configure(&call, body).await
        }
        Operator::AutopilotConfiguration => autopilot::configuration(&call),
        Operator::AutopilotHealth => autopilot::health(&call).await,
        Operator::AutopilotState => autopilot::state(&call).await,
        Operator::Usage => usage(&call),
        Operator::Keyring => keyring::answer(&call, body).await,
    }
}

/// Returns Consul's id of a server: the UUID of its node, or the cluster's id if the node has none.
fn id(state: &State, member: &Member) -> String {
    let node = state.node(member.name.as_str()).map(|row| row.def.uuid.to_string());
    node.filter(|uuid| !uuid.is_empty()).unwrap_or_else(|| member.id.to_string())
}

fn servers(state: &State) -> impl Iterator<Item = &Member> {
    state.servers().map(|member| &**member)
}

fn configuration(call: &ConsulRequest<'_>) -> HttpResult {
    let (state, cluster_status) =
        (call.frontend.cluster.snapshot(), call.frontend.cluster.cluster_status());
    let rows = servers(&state).map(|member| {
        json!({
            "ID": id(&state, member),
            "Node": member.name.as_str(),
            "Address": member.peer_addr.to_string(),
            "Leader": cluster_status.leader == Some(member.id),
            "ProtocolVersion": "3",
            "Voter": cluster_status.voters.contains(&member.id),
        })
    });
    let rows: Vec<_> = rows.collect();
    let body = json!({ "Servers": rows, "Index": cluster_status.membership });
    call.json(&body)
}

/// Finds a server by Consul's id, by its name, or by the cluster's id.
fn by_id(state: &State, asked: &str) -> Result<NodeId, ConsulError> {
    let is = |member: &&Member| {
        id(state, member) == asked
            || member.name.as_str() == asked
            || member.id.to_string() == asked
    };
    servers(state).find(is).map(|member| member.id).ok_or_else(|| unknown_server("id", asked))
}

fn unknown_server(what: &str, value: &str) -> ConsulError {
    ConsulError::internal(format!("{what} {value:?} was not found in the Raft configuration"))
}

async fn remove(call: &ConsulRequest<'_>) -> HttpResult {
    let state = call.frontend.cluster.snapshot();
    let bad = |why: &str| ConsulError::bad(format!("Bad request: {why}"));
    let server = match (call.params.non_empty("id"), call.params.non_empty("address")) {
        (None, None) => {
            return Err(bad(
                "Must specify either ?id with the server's ID or ?address with IP:port of peer to \
                 remove",
            ));
        }
        (Some(_), Some(_)) => return Err(bad("Must specify only one of ?id or ?address")),
        (Some(asked), None) => by_id(&state, asked)?,
        (None, Some(asked)) => servers(&state)
            .find(|member| member.peer_addr.to_string() == asked)
            .map(|member| member.id)
            .ok_or_else(|| unknown_server("address", asked))?,
    };
    call.confirm_operator().await?;
    let request = AdminRequest::RemoveServer(server);
    call.frontend.cluster.admin_request(request).await.map_err(failed)?;
    Ok(response::empty(StatusCode::OK))
}

async fn transfer(call: &ConsulRequest<'_>) -> HttpResult {
    let to = match call.params.non_empty("id") {
        None => None,
        Some(asked) => Some(by_id(&call.frontend.cluster.snapshot(), asked)?),
    };
    call.confirm_operator().await?;
    call.frontend.cluster.admin_request(AdminRequest::TransferLeader(to)).await.map_err(failed)?;
    call.json(&json!({ "Success": true }))
}

pub fn failed(error: AdminError) -> ConsulError {
    match error {
        AdminError::Propose(error) => error.into(),
        AdminError::NotServer(_) => {
            ConsulError::new(StatusCode::MISDIRECTED_REQUEST, error.to_string())
        }
        _ => ConsulError::internal(error.to_string()),
    }
}

fn usage(call: &ConsulRequest<'_>) -> HttpResult {
    let state = call.frontend.cluster.snapshot();
    let services = state.service_names().count();
    let instances: usize = state.service_names().map(|s| state.instance_count(s.as_str())).sum();
    let consul = state.instance_count("consul");
    let usage = json!({
        "Nodes": state.nodes().count(),
        "Services": services,
        "ServiceInstances": instances,
        "ConnectServiceInstances": {},
        "BillableServiceInstances": instances.saturating_sub(consul),
    });
    let datacenter = call.frontend.cluster.datacenter().to_owned();
    let of = serde_json::Map::from_iter([(datacenter, usage)]);
    call.json(&json!({ "Usage": of }))
}
