//! `remora servers`: lists and removes servers, changes cluster settings, transfers leadership.

mod resize;
mod resize_plan;

use std::time::Duration;

use tokio::net::lookup_host;

use remora_admin_api::{ClusterSettings, Server, ServerList, SettingsRequest};
use remora_model::host_of;
use remora_text::printable;
use remora_text::units::{count, human_bytes, human_duration};

use super::setup::{add_server, init};
use crate::cli::Result;
use crate::cli::console::output::{self, CommonArgs};

#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(in crate::cli) struct Args {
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
    /// Prepare the directory of a new or replaced server, for a cluster of `remora init`
    Add(add_server::Args),
    /// Remove a server from the cluster permanently
    Remove {
        /// Name or ID of the server, or its host as for `servers add`
        server: String,
        #[command(flatten)]
        common: CommonArgs,
    },
}

/// The cluster settings to change. An omitted setting keeps its value.
#[derive(clap::Args)]
#[group(required = true, multiple = true)]
struct SettingsArgs {
    /// Number of servers that vote
    #[arg(long, value_name = "N")]
    voters: Option<u32>,
    /// Number of standby servers, which don't vote
    #[arg(long, value_name = "N")]
    standbys: Option<u32>,
    /// Bytes that the data may take before writes are rejected, or `auto` for what most voters
    /// can hold
    #[arg(long, value_name = "SIZE", value_parser = parse_quota)]
    quota: Option<u64>,
    /// How long the history of keys is kept, such as 90s or 1h
    #[arg(long, value_name = "TIME", value_parser = crate::cli::flags::seconds)]
    history: Option<u64>,
}

fn parse_quota(text: &str) -> std::result::Result<u64, remora_text::units::UnitError> {
    if text == "auto" {
        Ok(remora_state::Settings::AUTO_QUOTA)
    } else {
        crate::cli::flags::size(text)
    }
}

pub(super) async fn run(args: &Args) -> Result {
    match &args.command {
        None => list(&args.common).await,
        Some(Command::Set { settings, common }) => set(common, settings).await,
        Some(Command::TransferLeader { server, common }) => {
            transfer(common, server.as_deref()).await
        }
        Some(Command::Add(args)) => add_server::run(args).await,
        Some(Command::Resize(args)) => resize::run(args).await,
        Some(Command::Remove { server, common }) => remove(common, server).await,
    }
}

async fn list(common: &CommonArgs) -> Result {
    let list = common.api.open()?.servers().await?;
    let titles = ["SERVER", "ID", "ADDRESS", "ROLE", "VERSION", "STATUS"];
    let table = output::table(titles, list.servers.iter().map(row).collect());
    common.output.print(&list, &format!("{table}\n{}", describe(&list.settings)))
}

fn row(server: &Server) -> [String; 6] {
    let Server { id, name, address, raft, version, alive } = server;
    let role = raft.clone().unwrap_or_default();
    let status = alive.map(super::members::status).unwrap_or_default().to_owned();
    [name.clone(), id.to_string(), address.clone(), role, version.clone(), status]
}

async fn set(common: &CommonArgs, args: &SettingsArgs) -> Result {
    let SettingsArgs { voters, standbys, quota, history } = *args;
    let request = SettingsRequest { voters, standbys, quota, history };
    let settings = common.api.open()?.change_settings(&request).await?;
    common.output.print(&settings, &describe(&settings))
}

async fn transfer(common: &CommonArgs, server: Option<&str>) -> Result {
    let api = common.api.open()?;
    let response = api.transfer_leader(server).await?;
    if common.output.json {
        return output::print_json(&response);
    }
    let Some(id) = response.leader else {
        return output::print("leadership was transferred");
    };
    // The transfer has succeeded, so a failed lookup only costs the name.
    let list = api.servers().await;
    match list.into_iter().flat_map(|list| list.value.servers).find(|server| server.id == id) {
        Some(server) => output::print(&format!("leader: {} (id {id})", server.name)),
        None => output::print(&format!("leader: server {id}")),
    }
}

async fn remove(common: &CommonArgs, server: &str) -> Result {
    let api = common.api.open()?;
    let list = api.servers().await?.value;
    let server = find_by_host(&list, server).await.unwrap_or(server);
    let response = api.remove_server(server).await?;
    super::revoke::warn_unless_excluded(response.excluded);
    common.output.print(&response, &format!("removed server {}", printable(server)))
}

/// Returns the name of the server that runs on this host. The first label of a host proves
/// nothing: with another domain, it may be a typo, or a host of another cluster.
async fn find_by_host<'a>(list: &'a ServerList, host: &str) -> Option<&'a str> {
    let named = |name: &str| list.servers.iter().find(|it| it.name.eq_ignore_ascii_case(name));
    // A name needs no DNS, which may be down along with the server.
    let server = init::node_names(host).iter().find_map(|name| named(name));
    let server = server.filter(|_| named(host).is_none())?;
    let is_listed = list.join.iter().any(|it| host_of(it).eq_ignore_ascii_case(host));
    let address = host.split_once('=').map_or(host, |(_, ip)| ip);
    let mut addresses = lookup_host((address, 0)).await.into_iter().flatten();
    let has_address = addresses.any(|it| it.ip().to_string() == host_of(&server.address));
    (is_listed || has_address).then_some(&server.name)
}

fn describe(settings: &ClusterSettings) -> String {
    format!(
        "target: {}, {}; quota: {}; history: {}",
        count(settings.voters, "voter"),
        count(settings.standbys, "standby"),
        human_bytes(settings.quota),
        human_duration(Duration::from_secs(settings.history))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_shown_in_human_units() {
        let settings = ClusterSettings { voters: 1, standbys: 2, quota: 3 << 30, history: 5400 };
        let expected = "target: 1 voter, 2 standbys; quota: 3 GiB; history: 1h 30m";
        assert_eq!(describe(&settings), expected);
    }
}
