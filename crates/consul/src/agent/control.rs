//! `/v1/agent/{join,leave,force-leave,reload}`.

use http::StatusCode;

use remora_access::{Level, RequiredPermission, Resource};
use remora_cluster::{AdminRequest, ProbeResult};
use remora_lifecycle::ControlRequest;
use remora_model::{DEFAULT_PEER_PORT, Role};
use remora_state::{CatalogOp, Command};

use crate::http::error::ConsulError;
use crate::http::response;
use crate::operator::failed;
use crate::request::{ConsulRequest, HttpResult};

/// Handles `leave` and `reload`.
pub async fn send(call: &ConsulRequest<'_>, order: ControlRequest) -> HttpResult {
    call.frontend.agent_control.send(order).await.map_err(ConsulError::internal)?;
    Ok(response::empty(StatusCode::OK))
}

/// Checks whether the agent at an address belongs to this cluster. There is nothing else to do:
/// servers are admitted and edges connect without this request.
pub async fn join(call: ConsulRequest<'_>) -> HttpResult {
    let asked = call.name();
    let error = |text: String| ConsulError::internal(format!("1 error occurred:\n\t* {text}\n\n"));
    let (host, port) = match asked.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() => (host.to_owned(), port.to_owned()),
        _ => (asked.to_string(), DEFAULT_PEER_PORT.to_string()),
    };
    let unresolved = || error(format!("Failed to resolve {host}: lookup {host}: no such host"));
    if host.is_empty() || host.contains(char::is_whitespace) {
        return Err(unresolved());
    }
    let failed = |why: String| error(format!("Failed to join {host}: {why}"));
    match call.frontend.cluster.probe(&format!("{host}:{port}")).await {
        ProbeResult::Member => Ok(response::empty(StatusCode::OK)),
        ProbeResult::NoAddress => Err(unresolved()),
        ProbeResult::Unreachable(addr, why) => {
            Err(failed(format!("dial tcp {addr}: connect: {why}")))
        }
        ProbeResult::Foreign(why) => Err(failed(why)),
    }
}

/// Makes this agent leave the cluster. A server thereby changes the voters, so the leader's ACLs
/// decide, unless there is no other server.
pub async fn leave(call: &ConsulRequest<'_>) -> HttpResult {
    let cluster = &call.frontend.cluster;
    if cluster.snapshot().servers().count() > 1 {
        let need = RequiredPermission::Rule(Resource::Agent, cluster.name().as_str(), Level::Write);
        call.may(&*cluster.read_for_change().await?, need)?;
    }
    send(call, ControlRequest::Leave).await
}

/// Removes a failed member: a server from the cluster, an edge from the catalog and, with `prune`,
/// from the cluster too. A member that is alive stays, as in Consul.
pub async fn force_leave(call: ConsulRequest<'_>) -> HttpResult {
    let name = call.name();
    let cluster = &call.frontend.cluster;
    let state = cluster.snapshot();
    let Some(member) = state.member_named(&name).cloned() else {
        return Err(ConsulError::internal(format!("agent: No node found with name '{name}'")));
    };
    let node = member.name.folded();
    let known = state.node(node.as_str()).is_some();
    let lives = known && !state.is_failed(&node);
    if lives {
        return Ok(response::empty(StatusCode::OK));
    }
    call.confirm_operator().await?;
    let prune = call.params.has("prune");
    if member.role == Role::Server {
        cluster.admin_request(AdminRequest::RemoveServer(member.id)).await.map_err(failed)?;
    } else if prune {
        // As in Consul, it may join again.
        cluster.decide(Command::RemoveMember(member.id)).await.map_err(failed)?;
    } else if known {
        let gone = Command::Catalog(vec![CatalogOp::RemoveNode(node)]);
        cluster.decide(gone).await.map_err(failed)?;
    }
    Ok(response::empty(StatusCode::OK))
}
