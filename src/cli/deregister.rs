//! `remora deregister`: deregisters service instances of the agent.

use std::path::{Path, PathBuf};

use anyhow::anyhow;
use http::StatusCode;
use serde_json::json;

use remora_consul::Definition;
use remora_text::printable;
use remora_text::units::count;

use super::api::{Api, Reply, escape};
use super::local_catalog::{self, Placement};
use super::output::{self, CommonArgs};
use super::{CliError, Result, register};

#[derive(clap::Args)]
pub(super) struct Args {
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

pub(super) fn run(args: &Args) -> Result {
    let mut ids: Vec<String> = args.id.iter().chain(&args.id_flag).cloned().collect();
    for file in &args.file {
        ids.extend(service_ids(file)?);
    }
    let api = args.common.api.open()?;
    for id in &ids {
        let report = deregister(&api, id, args.any_node)?;
        if args.common.output.json {
            output::print_json(&json!({ "deregistered": id }))?;
        } else {
            output::print(&report)?;
        }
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
fn deregister(api: &Api, id: &str, any_node: bool) -> Result<String> {
    let placement = local_catalog::placement(api, id);
    if let Some(Placement { node, source, agent, is_local: false }) = &placement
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
    if let Some(Placement { node, is_local: false, .. }) = placement.as_ref().filter(|_| !any_node)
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
    if placement.is_none() && !any_node {
        check_reply(api.get(&format!("/v1/agent/service/{}", escape(id)))?, id)?;
    }
    let instances = local_catalog::instances(api);
    let checks = local_catalog::checks(api).unwrap_or_default();
    check_reply(api.put(&format!("/v1/agent/service/deregister/{}", escape(id)), Vec::new())?, id)?;
    let checks = checks.values().filter(|check| check["ServiceID"] == id).count();
    let detail = match &placement {
        Some(Placement { node, is_local: false, .. }) => {
            format!(" on the node {}", printable(node))
        }
        None if instances.is_some_and(|local| !local.contains_key(id)) => " on another node".into(),
        _ if checks == 0 => String::new(),
        _ => format!(" and its {}", count(checks, "check")),
    };
    let aftermath = if placement.is_some_and(|placement| placement.source == "config") {
        "; it is in its agent's config, so it returns at the next reload or restart"
    } else {
        ""
    };
    Ok(format!("deregistered {}{detail}{aftermath}", printable(id)))
}

/// Fails unless the agent has accepted a request about the instance.
fn check_reply(reply: Reply, id: &str) -> Result {
    if reply.status == StatusCode::NOT_FOUND {
        let advice = "`remora services NAME` lists the IDs and their nodes, and one on another \
                      node needs --any-node";
        return Err(anyhow!("not deregistered: the agent has no instance {id:?}; {advice}").into());
    }
    let hint =
        "in a preStop hook, use `remora drain`: it needs no token at an agent with --sidecar";
    let hint = (reply.status == StatusCode::FORBIDDEN).then(|| hint.to_owned());
    reply.success().map(drop).map_err(|error| error.with_hint(hint))
}
