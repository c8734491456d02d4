//! `remora servers add`: prepares the directory of a new or replaced server of `remora init`.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, ensure};
use serde_json::{Value, json};

use remora_admin_api::JoinTokenRequest;
use remora_model::Role;

use super::init::{ADMIN, MANAGEMENT_TOKEN, Server};
use super::{CONFIG, JOIN_TOKEN, install_commands, read, write, write_installer};
use crate::cli::Result;
use crate::cli::connection::ApiArgs;
use crate::cli::console::output;

const CA_KEY: &str = "api-ca.key";
/// A server needs its token again whenever it loses its log. A short-lived one would protect nothing,
/// because the management token lies beside it.
const TOKEN_TTL: &str = "3650d";
const TOKEN_USES: u64 = 1000;

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Host name, IP address or NAME=IP, as for `remora init`. An existing name replaces that server
    #[arg(value_parser = Server::parse)]
    server: Server,
    /// Directory of `remora init`
    #[arg(long, default_value = "cluster")]
    dir: PathBuf,
    #[command(flatten)]
    api: ApiArgs,
}

pub(in crate::cli) async fn run(args: &Args) -> Result {
    let Args { server, dir, api } = args;
    let api = api.open()?;
    let members = api.servers().await?.value.servers;
    let configs = read_configs(dir)?;
    let target = dir.join(server.dir_name());
    let own = configs.iter().find(|(path, _)| *path == target);
    // The directory of a removed server may have outdated secrets.
    let member =
        configs.iter().find(|(_, it)| members.iter().any(|member| it["node"] == *member.name));
    let (source, model) =
        member.with_context(|| format!("{} has no server of this cluster", dir.display()))?;
    let mut config = own.map_or(model, |(_, config)| config).clone();
    if own.is_none() {
        let node = server.node(std::slice::from_ref(server));
        if let Some((other, _)) = configs.iter().find(|(_, config)| config["node"] == *node) {
            return Err(anyhow!(
                "{} has the name {node}: specify that host, or another name",
                other.display()
            )
            .into());
        }
        config["node"] = node.into();
        config["http"]["hosts"] = json!([server.name]);
    }
    let addresses = members.iter().map(|member| member.address.clone());
    let addresses = addresses.chain(server.ip.is_none().then(|| format!("{}:8300", server.name)));
    set_addresses(&mut config, server, own.is_none(), addresses)
        .context("cluster.join is not a list")?;

    let request = JoinTokenRequest {
        role: Role::Server,
        ttl: Some(TOKEN_TTL.to_owned()),
        uses: Some(TOKEN_USES),
        policies: None,
        services: None,
    };
    let token = api.create_join_token(&request).await?;
    for name in [MANAGEMENT_TOKEN, CA_KEY] {
        write(&target, name, read(&source.join(name))?)?;
    }
    write(&target, JOIN_TOKEN, format!("{}\n", token.token))?;
    write_installer(&target)?;
    write(&target, CONFIG, serde_saphyr::to_string(&config).context(CONFIG)?)?;
    let admin = dir.join(ADMIN);
    if let Ok(env) = read(&admin.join("env")) {
        write(&admin, "env", add_host(&env, &server.url_host()))?;
    }
    let install = install_commands(&target, &server.address());
    output::print(&format!("wrote {}. Install it:\n{install}", target.display()))
}

/// Returns the directory and the config of each server, in the order of their names.
fn read_configs(dir: &Path) -> anyhow::Result<Vec<(PathBuf, Value)>> {
    let mut configs = Vec::new();
    for entry in
        fs::read_dir(dir).with_context(|| format!("--dir: cannot read {}", dir.display()))?
    {
        let server = entry?.path();
        let path = server.join(CONFIG);
        if path.exists() {
            let config: Value = remora_config::parse_as(&path, &read(&path)?)?;
            ensure!(config["http"].is_object(), "{} is no config of `remora init`", path.display());
            configs.push((server, config));
        }
    }
    configs.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    Ok(configs)
}

/// Adds the running servers to `join`, because all that it lists may have been replaced.
fn set_addresses(
    config: &mut Value,
    server: &Server,
    is_new: bool,
    members: impl Iterator<Item = String>,
) -> Option<()> {
    let cluster = config["cluster"].as_object_mut()?;
    if let Some(ip) = server.ip {
        cluster.insert("advertise".to_owned(), json!(ip));
    } else if is_new {
        cluster.insert("advertise".to_owned(), json!("join"));
    }
    let join = cluster.get_mut("join")?.as_array_mut()?;
    let missing: Vec<Value> = members.map(Value::from).filter(|it| !join.contains(it)).collect();
    join.extend(missing);
    Some(())
}

/// Appends a host to the list in `admin/env`.
fn add_host(env: &str, host: &str) -> String {
    let lines = env.lines().map(|line| match line.strip_prefix("remora_servers=") {
        Some(hosts) if !hosts.split([' ', '\'']).any(|known| known == host) => {
            format!("{} {host}'\n", line.trim_end_matches('\''))
        }
        _ => format!("{line}\n"),
    });
    lines.collect()
}
