//! `remora servers`: lists and removes servers, changes cluster settings, transfers leadership.

mod resize;
mod resize_plan;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Result;
use super::api::escape;
use super::output::{self, CommonArgs};

#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Set the number of voters and standbys, the quota and the history
    Set {
        #[command(flatten)]
        wanted: SettingsArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Transfer leadership to another server
    TransferLeader {
        /// Name or ID of the server [default: the voter with the most complete log]
        server: Option<String>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Move the votes to the servers of a StatefulSet whose replicas change
    Resize(resize::Args),
    /// Remove a server from the cluster for good
    Remove {
        /// Name or ID of the server
        server: String,
        #[command(flatten)]
        common: CommonArgs,
    },
}

/// The cluster settings to change. An omitted setting keeps its value.
#[derive(clap::Args, Serialize)]
#[group(required = true, multiple = true)]
struct SettingsArgs {
    /// Number of servers that vote
    #[arg(long, value_name = "N")]
    voters: Option<u32>,
    /// Number of standby servers, which don't vote
    #[arg(long, value_name = "N")]
    standbys: Option<u32>,
    /// Bytes that keys and leases may take before writes are rejected
    #[arg(long, value_name = "SIZE", value_parser = super::flags::size)]
    quota: Option<u64>,
    /// How long the history of keys is kept, such as 90s or 1h
    #[arg(long, value_name = "TIME", value_parser = super::flags::seconds)]
    history: Option<u64>,
}

#[derive(Deserialize)]
struct ServerList {
    voters: u32,
    standbys: u32,
    quota: u64,
    history: u64,
    servers: Vec<Server>,
}

#[derive(Deserialize)]
struct Server {
    id: u64,
    name: String,
    address: String,
    raft: Option<String>,
    version: String,
    /// None if the agent is of an older release.
    alive: Option<bool>,
}

pub(super) fn run(args: &Args) -> Result {
    match &args.command {
        None => list(&args.common),
        Some(Command::Set { wanted, common }) => {
            post_and_print(common, "/admin/servers/set", &json!(wanted), |response| {
                format!(
                    "{} vote and {} stand by, where there are enough; \
                     keys take at most {} bytes, and their history is kept for {} s",
                    response["voters"],
                    response["standbys"],
                    response["quota"],
                    response["history"]
                )
            })
        }
        Some(Command::TransferLeader { server, common }) => {
            let to = json!({ "id": server });
            post_and_print(common, "/admin/servers/transfer-leader", &to, |response| match response
                ["leader"]
                .as_u64()
            {
                Some(id) => format!("server {id} leads"),
                None => "leadership was transferred".to_owned(),
            })
        }
        Some(Command::Resize(args)) => resize::run(args),
        Some(Command::Remove { server, common }) => remove(common, server),
    }
}

fn list(common: &CommonArgs) -> Result {
    let reply = common.api.open()?.get("/admin/servers")?.success()?;
    if common.output.json {
        return output::print_json(&reply.json::<Value>()?);
    }
    let page: ServerList = reply.json()?;
    let rows = page.servers.iter().map(row).collect();
    output::print(&output::table(["SERVER", "ID", "ADDRESS", "ROLE", "VERSION", "STATUS"], rows))?;
    let ServerList { voters, standbys, quota, history, .. } = page;
    output::print(&format!("wanted: {voters} that vote, {standbys} that stand by"))?;
    output::print(&format!("keys: at most {quota} bytes, history for {history} s"))
}

fn row(server: &Server) -> [String; 6] {
    let Server { id, name, address, raft, version, alive } = server;
    let role = raft.clone().unwrap_or_default();
    let status = alive.map(super::members::status).unwrap_or_default().to_owned();
    [name.clone(), id.to_string(), address.clone(), role, version.clone(), status]
}

fn post_and_print(
    common: &CommonArgs,
    path: &str,
    body: &Value,
    text: impl FnOnce(&Value) -> String,
) -> Result {
    let reply = common.api.open()?.post(path, serde_json::to_vec(body)?)?.success()?;
    let response: Value = reply.json()?;
    if common.output.json { output::print_json(&response) } else { output::print(&text(&response)) }
}

fn remove(common: &CommonArgs, server: &str) -> Result {
    let path = format!("/admin/servers/{}", escape(server));
    let reply = common.api.open()?.delete(&path)?.success()?;
    if common.output.json {
        return output::print_json(&reply.json::<Value>()?);
    }
    output::print(&format!("removed {}", output::printable(server)))
}
