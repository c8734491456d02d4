//! `remora force-leave NODE`: removes a failed agent without waiting for it to expire.

use anyhow::anyhow;
use http::StatusCode;

use remora_client::{Client, Consistency, Reason, Visibility};
use remora_model::Health;
use remora_state::PRESENCE_CHECK;
use remora_text::printable;
use remora_text::shell::remora_command;
use remora_text::units::count;

use crate::cli::Result;
use crate::cli::connection::ApiArgs;
use crate::cli::console::advice::AgentFlags;
use crate::cli::console::output;
use crate::cli::local_catalog::if_complete;

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Name of the failed agent. An edge is removed from the catalog, a server from the cluster
    node: String,
    /// Also revoke the certificate of an edge
    #[arg(long)]
    prune: bool,
    #[command(flatten)]
    api: ApiArgs,
}

pub(super) async fn run(args: &Args) -> Result {
    let api = args.api.open()?;
    let node = printable(&args.node);
    // The route succeeds for a live agent too, and does nothing.
    let health = api.node_checks(&args.node, Consistency::Default).await?;
    let checks = &health.items;
    if checks.iter().any(|check| check.id == PRESENCE_CHECK && check.status == Health::Passing) {
        let advice = "stop it first, or use `remora leave` on it";
        return Err(anyhow!("{node} is alive and was not removed: {advice}").into());
    }
    let entry = api.node(&args.node, Consistency::Default).await.ok().and_then(if_complete);
    let instances = entry.flatten().and_then(|entry| entry.services).map(|all| all.len());
    let stays_member = !args.prune && is_edge(&api, &args.node).await;
    remove(&api, args).await?;
    let report = if !checks.is_empty() {
        let instances = instances.map(|number| format!(" and its {}", count(number, "instance")));
        format!("removed {node}{} from the catalog", instances.unwrap_or_default())
    } else if health.visibility == Visibility::Complete {
        format!("{node} was not in the catalog{}", if args.prune { "; pruned it" } else { "" })
    } else {
        format!("removed {node} unless it is alive, which the token may not read")
    };
    if !stays_member {
        return output::print(&report);
    }
    let prune = remora_command(&["force-leave", "--prune"], &args.node);
    let prune = printable(&AgentFlags::of(&args.api).add_to(&prune));
    output::print(&format!(
        "{report}; it stays a member, so that it can return. If it is permanently gone: `{prune}`"
    ))
}

async fn remove(api: &Client, args: &Args) -> Result {
    let Err(error) = api.force_leave(&args.node, args.prune).await else { return Ok(()) };
    if error.has_reason(Reason::UnknownNode) {
        let advice = "`remora members` lists their names";
        return Err(anyhow!("no agent is named {:?}; {advice}", args.node).into());
    }
    // Consul's route does not refer to a live server, but the operator's routes do.
    if error.status().is_some_and(|status| status != StatusCode::FORBIDDEN)
        && let Err(referral) = api.servers().await
        && referral.has_status(StatusCode::MISDIRECTED_REQUEST)
    {
        return Err(referral.into());
    }
    Err(error.into())
}

/// Returns whether the node is a member that is not a server.
async fn is_edge(api: &Client, node: &str) -> bool {
    let Ok(status) = api.status().await else { return false };
    status.members.iter().any(|it| it.name.eq_ignore_ascii_case(node) && it.role != "server")
}
