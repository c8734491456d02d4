//! `/v1/status`: the leader and the voters.

use crate::request::{ConsulRequest, HttpResult};

pub fn leader(call: &ConsulRequest<'_>) -> HttpResult {
    call.options_in_any_namespace()?;
    let leader = call.frontend.cluster.cluster_status().leader_addr;
    let leader = leader.map(|addr| addr.to_string()).unwrap_or_default();
    call.json(&leader)
}

/// Returns the addresses at which agents reach the voters.
pub fn peers(call: &ConsulRequest<'_>) -> HttpResult {
    call.options_in_any_namespace()?;
    let state = call.frontend.cluster.snapshot();
    let voters = call.frontend.cluster.cluster_status().voters;
    let members = voters.iter().filter_map(|id| state.member(*id));
    let peers: Vec<String> = members.map(|member| member.peer_addr.to_string()).collect();
    call.json(&peers)
}
