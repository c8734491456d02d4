//! `remora members`: the agents of the cluster.

use std::net::SocketAddr;

use remora_admin_api::Member;

use crate::cli::Result;
use crate::cli::console::output::{self, CommonArgs};
use crate::cli::console::visibility;

pub(super) const TITLES: [&str; 6] = ["NODE", "ID", "ADDRESS", "ROLE", "STATUS", "VERSION"];

pub(super) async fn run(args: &CommonArgs) -> Result {
    let api = args.api.open()?;
    let status = api.status().await?;
    if status.members.is_empty() {
        return visibility::explain_empty_list(&api).await;
    }
    visibility::warn_by_rights(&api, "members", &["node"]).await;
    let rows = status.members.iter().cloned().map(row).collect();
    args.output.print(&status.json()["members"], &output::table(TITLES, rows))
}

pub(super) fn row(member: Member) -> [String; 6] {
    let status = if member.left { "left" } else { status(member.alive) };
    let address = shown_address(&member);
    let role = member.raft.unwrap_or(member.role);
    let id = member.id.to_string();
    [member.name, id, address, role, status.to_owned(), member.version]
}

/// Returns the address without its port for an edge, which does not listen for other agents.
fn shown_address(member: &Member) -> String {
    match member.address.parse::<SocketAddr>() {
        Ok(address) if member.role == "edge" => address.ip().to_string(),
        _ => member.address.clone(),
    }
}

/// Returns the word that tables show for an agent's liveness.
pub(super) fn status(alive: bool) -> &'static str {
    if alive { "alive" } else { "unreachable" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_shown_with_its_raft_role_and_an_edge_without_a_port() {
        let page = r#"{"node": "n1", "members": [
            {"id": 1, "name": "n1", "role": "server", "raft": "leader", "address": "10.0.0.1:8300",
             "version": "0.1.0", "alive": true},
            {"id": 2, "name": "n2", "role": "edge", "raft": null, "address": "10.0.0.2:8300",
             "version": "0.1.0", "alive": false}]}"#;
        let status: remora_admin_api::AgentStatus = serde_json::from_str(page).expect("a status");
        let rows: Vec<String> = status.members.into_iter().map(|m| row(m).join(" ")).collect();
        assert_eq!(rows[0], "n1 1 10.0.0.1:8300 leader alive 0.1.0");
        assert_eq!(rows[1], "n2 2 10.0.0.2 edge unreachable 0.1.0");
    }
}
