//! `remora servers`: lists and removes servers, changes cluster settings, transfers leadership.

mod resize;
mod resize_plan;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use remora_text::printable;
use remora_text::units::{count, human_bytes, human_duration};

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
        settings: SettingsArgs,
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
    /// Remove a server from the cluster permanently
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
    #[serde(flatten)]
    settings: Settings,
    servers: Vec<Server>,
}

#[derive(Deserialize)]
struct Settings {
    voters: u32,
    standbys: u32,
    /// Bytes.
    quota: u64,
    /// Seconds.
    history: u64,
}

impl Settings {
    fn describe(&self) -> String {
        format!(
            "target: {}, {}; quota: {}; history: {}",
            count(self.voters, "voter"),
            count(self.standbys, "standby"),
            human_bytes(self.quota),
            human_duration(Duration::from_secs(self.history))
        )
    }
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
        Some(Command::Set { settings, common }) => set(common, settings),
        Some(Command::TransferLeader { server, common }) => transfer(common, server.as_deref()),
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
    output::print(&page.settings.describe())
}

fn row(server: &Server) -> [String; 6] {
    let Server { id, name, address, raft, version, alive } = server;
    let role = raft.clone().unwrap_or_default();
    let status = alive.map(super::members::status).unwrap_or_default().to_owned();
    [name.clone(), id.to_string(), address.clone(), role, version.clone(), status]
}

fn set(common: &CommonArgs, settings: &SettingsArgs) -> Result {
    let body = serde_json::to_vec(settings)?;
    let reply = common.api.open()?.post("/admin/servers/set", body)?.success()?;
    if common.output.json {
        return output::print_json(&reply.json::<Value>()?);
    }
    output::print(&reply.json::<Settings>()?.describe())
}

fn transfer(common: &CommonArgs, server: Option<&str>) -> Result {
    let api = common.api.open()?;
    let body = serde_json::to_vec(&json!({ "id": server }))?;
    let response: Value = api.post("/admin/servers/transfer-leader", body)?.success()?.json()?;
    if common.output.json {
        return output::print_json(&response);
    }
    let Some(id) = response["leader"].as_u64() else {
        return output::print("leadership was transferred");
    };
    // The transfer has succeeded, so a failed lookup only costs the name.
    let list = api.get("/admin/servers").and_then(|reply| reply.json::<ServerList>());
    match list.into_iter().flat_map(|list| list.servers).find(|server| server.id == id) {
        Some(server) => output::print(&format!("leader: {} (id {id})", server.name)),
        None => output::print(&format!("leader: server {id}")),
    }
}

fn remove(common: &CommonArgs, server: &str) -> Result {
    let path = format!("/admin/servers/{}", escape(server));
    let reply = common.api.open()?.delete(&path)?.success()?;
    if common.output.json {
        return output::print_json(&reply.json::<Value>()?);
    }
    output::print(&format!("removed server {}", printable(server)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_shown_in_human_units() {
        let settings = Settings { voters: 1, standbys: 2, quota: 3 << 30, history: 5400 };
        let expected = "target: 1 voter, 2 standbys; quota: 3 GiB; history: 1h 30m";
        assert_eq!(settings.describe(), expected);
    }
}
