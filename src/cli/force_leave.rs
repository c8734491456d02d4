//! `remora force-leave NODE`: removes a failed agent without waiting for it to expire.

use anyhow::anyhow;
use http::StatusCode;
use serde::Deserialize;
use serde_json::Value;

use remora_admin::diagnosis::remora_command;
use remora_text::printable;
use remora_text::units::count;

use super::advice::AgentFlags;
use super::api::{Api, ApiArgs, Visibility, escape};
use super::members::Member;
use super::{Result, output};

#[derive(clap::Args)]
pub(super) struct Args {
    /// Name of the failed agent. An edge is removed from the catalog, a server from the cluster
    node: String,
    /// Also revoke the certificate of an edge
    #[arg(long)]
    prune: bool,
    #[command(flatten)]
    api: ApiArgs,
}

#[derive(Deserialize)]
struct Check {
    #[serde(rename = "CheckID")]
    id: String,
    #[serde(rename = "Status")]
    status: String,
}

pub(super) fn run(args: &Args) -> Result {
    let api = args.api.open()?;
    let node = printable(&args.node);
    // The route succeeds for a live agent too, and does nothing.
    let health = api.get(&format!("/v1/health/node/{}", escape(&args.node)))?.success()?;
    let checks: Vec<Check> = health.json()?;
    if checks.iter().any(|check| check.id == "serfHealth" && check.status == "passing") {
        let advice = "stop it first, or use `remora leave` on it";
        return Err(anyhow!("{node} is alive and was not removed: {advice}").into());
    }
    let instances = count_instances(&api, &args.node);
    let stays_member = !args.prune && is_edge(&api, &args.node);
    remove(&api, args)?;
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

fn remove(api: &Api, args: &Args) -> Result {
    let query = if args.prune { "?prune" } else { "" };
    let path = format!("/v1/agent/force-leave/{}{query}", escape(&args.node));
    let reply = api.put(&path, Vec::new())?;
    if String::from_utf8_lossy(&reply.body).contains("No node found with name") {
        let advice = "`remora members` lists their names";
        return Err(anyhow!("no agent is named {:?}; {advice}", args.node).into());
    }
    // Consul's route does not refer to a live server, but the operator's routes do.
    if !reply.status.is_success()
        && reply.status != StatusCode::FORBIDDEN
        && let Ok(referral) = api.get("/admin/servers")
        && referral.status == StatusCode::MISDIRECTED_REQUEST
    {
        return referral.success().map(drop);
    }
    reply.success().map(drop)
}

/// Returns the number of instances on a node, or none if the token may hide some.
fn count_instances(api: &Api, node: &str) -> Option<usize> {
    let reply = api.get(&format!("/v1/catalog/node/{}", escape(node))).ok()?.success().ok()?;
    let count = reply.json::<Value>().ok()?["Services"].as_object()?.len();
    (reply.visibility == Visibility::Complete).then_some(count)
}

/// Returns whether the node is a member that is not a server.
fn is_edge(api: &Api, node: &str) -> bool {
    #[derive(Deserialize)]
    struct Status {
        members: Vec<Member>,
    }
    let is_it = |member: &Member| member.name.eq_ignore_ascii_case(node) && member.role != "server";
    let status = api.get("/status").and_then(|reply| reply.json::<Status>());
    status.is_ok_and(|status| status.members.iter().any(is_it))
}
