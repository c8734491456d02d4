//! `remora deregister`: deregisters service instances of the agent.

use std::path::{Path, PathBuf};

use anyhow::anyhow;
use http::StatusCode;
use serde_json::json;

use remora_client::{Client, Error, Placement};
use remora_config::Definition;
use remora_text::printable;
use remora_text::units::count;

use super::register;
use crate::cli::console::output::CommonArgs;
use crate::cli::local_catalog::{self, Location};
use crate::cli::pending::is_delivered;
use crate::cli::{CliError, Result, hint_if_denied};

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// ID of the instance, as `remora services NAME` shows it
    #[arg(required_unless_present_any = ["file", "id_flag"])]
    id: Option<String>,
    /// Consul's way to specify the ID.
    #[arg(long = "id", hide = true, value_name = "ID", conflicts_with = "id")]
    id_flag: Option<String>,
    /// Deregister the services that this file defines; may be repeated
    #[arg(short, long, value_name = "FILE", conflicts_with_all = ["id", "id_flag"])]
    file: Vec<PathBuf>,
    /// Deregister the instance also if it is on another node than the agent's
    #[arg(long)]
    any_node: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) async fn run(args: &Args) -> Result {
    let mut ids: Vec<String> = args.id.iter().chain(&args.id_flag).cloned().collect();
    for file in &args.file {
        ids.extend(service_ids(file)?);
    }
    let api = args.common.api.open()?;
    let mut pending = Vec::new();
    for id in &ids {
        match deregister(&api, id, args.any_node).await? {
            Some(report) => args.common.output.print(&json!({ "deregistered": id }), &report)?,
            None => pending.push(printable(id)),
        }
    }
    if !pending.is_empty() {
        return Err(CliError::pending(&format!("the deregistration of {}", pending.join(", "))));
    }
    Ok(())
}

fn service_ids(file: &Path) -> Result<Vec<String>> {
    let id = |definition| match definition {
        Definition::Service(def, _) => Some(def.id.to_string()),
        Definition::Check(_) => None,
    };
    let ids: Vec<String> =
        register::read_definitions(file)?.definitions.into_iter().filter_map(id).collect();
    if ids.is_empty() {
        return Err(CliError::usage(anyhow!("{}: defines no service", file.display())));
    }
    Ok(ids)
}

/// Deregisters an instance, and returns the report.
/// Returns what has happened, or `None` if the change is pending.
async fn deregister(api: &Client, id: &str, any_node: bool) -> Result<Option<String>> {
    let location = local_catalog::locate(api, id).await;
    if let Some(Location::Remote(Placement { node, source, agent })) = &location
        && source == "config"
        && agent.as_deref() == Some("alive")
    {
        let node = printable(node);
        return Err(anyhow!(
            "not deregistered: {id:?} is in the config of {node}, whose agent would restore it at \
             once; remove it from that config and reload, or use `remora maint` on {node}"
        )
        .into());
    }
    // The API would remove it, and IDs repeat across nodes because they default to the name.
    if let Some(Location::Remote(Placement { node, .. })) = location.as_ref().filter(|_| !any_node)
    {
        let node = printable(node);
        return Err(anyhow!(
            "not deregistered: {id:?} is on the node {node}, not on this agent's; add --any-node to \
             deregister it there"
        )
        .into());
    }
    // The catalog hides an instance from a token that may not read its node, so its absence there
    // proves nothing. The agent must confirm that the instance is its own.
    if location.is_none() && !any_node {
        api.local_instance(id).await.map_err(|error| explain(error, id))?;
    }
    let instances = local_catalog::instances(api).await;
    let checks = local_catalog::count_checks(api, id).await;
    let delivery = api.deregister_service(id).await.map_err(|error| explain(error, id))?;
    if !is_delivered(api, delivery).await {
        return Ok(None);
    }
    let detail = match &location {
        Some(Location::Remote(Placement { node, .. })) => {
            format!(" on the node {}", printable(node))
        }
        None if instances.is_some_and(|local| !local.contains_key(id)) => " on another node".into(),
        _ if checks == 0 => String::new(),
        _ => format!(" and its {}", count(checks, "check")),
    };
    let placement = location.map(|(Location::Local(it) | Location::Remote(it))| it);
    let aftermath = if placement.is_some_and(|placement| placement.source == "config") {
        "; it is in its agent's config, so it returns at the next reload or restart"
    } else {
        ""
    };
    Ok(Some(format!("deregistered {}{detail}{aftermath}", printable(id))))
}

/// Explains why a request about the instance has failed.
fn explain(error: Error, id: &str) -> CliError {
    if error.has_status(StatusCode::NOT_FOUND) {
        let advice = "`remora services NAME` lists the IDs and their nodes, and one on another \
                      node needs --any-node";
        return anyhow!("not deregistered: the agent has no instance {id:?}; {advice}").into();
    }
    hint_if_denied(
        error,
        "in a preStop hook, use `remora drain`: it needs no token at an agent with --sidecar",
    )
}
