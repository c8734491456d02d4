//! `remora force-leave NODE`: removes a failed agent without waiting for it to expire.

use anyhow::anyhow;
use serde::Deserialize;

use super::Result;
use super::api::{ApiArgs, Visibility, escape};
use super::output::{self, printable};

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
    let query = if args.prune { "?prune" } else { "" };
    api.put(&format!("/v1/agent/force-leave/{}{query}", escape(&args.node)), Vec::new())?
        .success()?;
    output::print(&if !checks.is_empty() {
        format!("removed {node}")
    } else if health.visibility == Visibility::Complete {
        format!("{node} was not in the catalog{}", if args.prune { "; pruned it" } else { "" })
    } else {
        format!("removed {node} unless it is alive, which the token may not read")
    })
}
