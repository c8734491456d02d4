//! `remora servers add`: prepares the directory of a new or replaced server of `remora init`.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow};
use serde_json::{Value, json};

use remora_admin_api::{JoinTokenRequest, JoinTokenSummary};
use remora_client::Client;
use remora_identity::JoinToken;
use remora_model::{Feature, Role, TokenId};

use super::cluster_dir::{CA_KEY, ClusterDir};
use super::init::{ADMIN, MANAGEMENT_TOKEN, Server};
use super::{
    CONFIG, JOIN_TOKEN, config_edit, install_commands, needs_modes, read, set_needs_modes, write,
    write_installer,
};
use crate::cli::Result;
use crate::cli::connection::ApiArgs;
use crate::cli::console::output;

/// A server needs its token again whenever it loses its log. Below `Feature::ReturningServers`, the
/// token must then still be valid.
const UPGRADE_TOKEN_TTL: &str = "3650d";
const UPGRADE_TOKEN_USES: u64 = 1000;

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
    let ClusterDir { configs, member: (source, model) } =
        ClusterDir::open(dir, &api, &members).await?;
    let target = dir.join(server.dir_name());
    let own = configs.iter().find(|(path, _)| *path == target);
    let mut config = own.map_or(model, |(_, config)| config.clone());
    if own.is_none() {
        let node = server.node(std::slice::from_ref(server));
        if let Some((other, _)) = configs.iter().find(|(_, config)| config["node"] == *node) {
            return Err(anyhow!(
                "{} has the name {node}: specify that host, or another name. If that host was mistyped, \
                 delete its directory first",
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

    // Before the first change, because a config may be in a form that cannot be edited.
    let text = edit_config(own.map_or(&source, |(path, _)| path), &config)?;
    let address = format!("{}:8300", server.url_host());
    let mut updated = Vec::new();
    for (other, config) in configs.iter().filter(|(other, _)| *other != target) {
        if members.iter().any(|member| config["node"] == *member.name)
            && let Some(config) = add_peer(config, &address, members.len())
        {
            let host = host_of(&config).context("the config has no `node`")?;
            updated.push((other, edit_config(other, &config)?, install_commands(other, host)));
        }
    }

    let node = config["node"].as_str().context("the config has no `node`")?.to_lowercase();
    let earlier = find_earlier_tokens(&api, &configs, &target, &node).await?;
    let token = create_token(&api, &node).await?;
    for name in [MANAGEMENT_TOKEN, CA_KEY] {
        write(&target, name, read(&source.join(name))?)?;
    }
    write(&target, JOIN_TOKEN, format!("{token}\n"))?;
    write_installer(&target)?;
    if own.is_none() {
        set_needs_modes(&target, needs_modes(&source))?;
    }
    write(&target, CONFIG, text)?;
    for (other, text, _) in &updated {
        write(other, CONFIG, text)?;
    }
    let admin = dir.join(ADMIN);
    if let Ok(env) = read(&admin.join("env")) {
        write(
            &admin,
            "env",
            update_hosts(&env, &server.url_host(), |name| dir.join(name).exists()),
        )?;
    }
    // Last, so that an interrupted run leaves no retired token in the directory.
    for id in earlier {
        api.retire_join_token(id).await?;
        output::print(&format!("retired the server's earlier join token {id}"))?;
    }
    let install = install_commands(&target, &server.address());
    output::print(&format!("wrote {}. Install it:\n{install}", target.display()))?;
    for (other, _, install) in updated {
        let other = other.display();
        output::print(&format!(
            "added {address} to the config in {other}. Then install that again:\n{install}"
        ))?;
    }
    Ok(())
}

/// Returns the text of the config in `dir`, with the settings of `wanted`.
fn edit_config(dir: &Path, wanted: &Value) -> anyhow::Result<String> {
    let path = dir.join(CONFIG);
    config_edit::apply(&path, &read(&path)?, wanted)
}

fn token_name(node: &str) -> String {
    format!("servers-add-{node}")
}

/// Returns a new token, by default for one use within a day.
async fn create_token(api: &Client, node: &str) -> Result<String> {
    let is_upgrading = !api.supports(Feature::ReturningServers).await?;
    let request = JoinTokenRequest {
        role: Role::Server,
        ttl: is_upgrading.then(|| UPGRADE_TOKEN_TTL.to_owned()),
        uses: is_upgrading.then_some(UPGRADE_TOKEN_USES),
        policies: None,
        services: None,
        all_rights: false,
        name: Some(token_name(node)),
        server: Some(node.to_owned()),
    };
    let token = api.create_join_token(&request).await?.value.token;
    if is_upgrading {
        note!(
            "remora: warning: the join token is valid for ten years, because some agents run an older release: repeat this command after the upgrade"
        );
    }
    Ok(token)
}

/// Returns the tokens that `remora init` or earlier runs have created for this server.
async fn find_earlier_tokens(
    api: &Client,
    configs: &[(PathBuf, Value)],
    target: &Path,
    node: &str,
) -> Result<Vec<TokenId>> {
    let others = configs.iter().filter(|(dir, _)| dir.as_path() != target);
    let shared: Vec<TokenId> = others.filter_map(|(dir, _)| read_token_id(dir)).collect();
    let stored = read_token_id(target);
    let tokens = api.join_tokens().await?;
    let earlier = tokens.iter().filter(|token| is_earlier(token, stored, node));
    let ids = earlier.filter_map(|token| TokenId::parse(&token.id));
    Ok(ids.filter(|id| !shared.contains(id)).collect())
}

fn read_token_id(dir: &Path) -> Option<TokenId> {
    let text = read(&dir.join(JOIN_TOKEN)).ok()?;
    JoinToken::parse(&text).ok().map(|token| token.id())
}

/// `stored` is the token in the server's directory. Only that identifies a token without a name.
fn is_earlier(token: &JoinTokenSummary, stored: Option<TokenId>, node: &str) -> bool {
    let is_own = match &token.name {
        Some(name) => *name == token_name(node),
        None => stored.is_some_and(|id| id.to_string() == token.id),
    };
    let is_shared = token.offline && token.uses_left.is_none();
    is_own
        && token.role == Role::Server
        && !is_shared
        && token.members.iter().all(|member| member == node)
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

/// Returns the config with `address` in `join`, if the server would otherwise find no other one
/// after the loss of its data, and bootstrap a second cluster. `servers` is their current number.
fn add_peer(config: &Value, address: &str, servers: usize) -> Option<Value> {
    let mut config = config.clone();
    let join = config.pointer_mut("/cluster/join")?.as_array_mut()?;
    // The further entries of a sole server may be hosts that were mistyped or removed.
    let may_lack_peer = join.len() < 2 || servers < 2;
    if !may_lack_peer || join.iter().any(|entry| entry.as_str() == Some(address)) {
        return None;
    }
    join.push(json!(address));
    Some(config)
}

/// Returns the address or name by which `init` or an earlier run has addressed a server's host.
fn host_of(config: &Value) -> Option<&str> {
    let advertised = config["cluster"]["advertise"].as_str();
    let ip = advertised.filter(|text| text.parse::<IpAddr>().is_ok());
    ip.or(config["http"]["hosts"][0].as_str()).or(config["node"].as_str())
}

/// Appends a host to the list in `admin/env`, and drops the names whose directories were deleted.
fn update_hosts(env: &str, host: &str, has_dir: impl Fn(&str) -> bool) -> String {
    let is_address = |host: &str| host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let lines = env.lines().map(|line| {
        let Some(list) = line.strip_prefix("remora_servers=") else { return format!("{line}\n") };
        let known = list.trim_matches('\'').split_whitespace();
        let mut hosts: Vec<&str> = known.filter(|it| is_address(it) || has_dir(it)).collect();
        if !hosts.contains(&host) {
            hosts.push(host);
        }
        format!("remora_servers='{}'\n", hosts.join(" "))
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_that_may_lack_a_peer_gets_the_new_address() {
        for (join, servers, expected) in [
            (json!(["a"]), 1, Some(json!(["a", "new"]))),
            (json!(["a"]), 3, Some(json!(["a", "new"]))),
            (json!(["a", "b"]), 1, Some(json!(["a", "b", "new"]))),
            (json!(["a", "b"]), 2, None),
            (json!(["a", "new"]), 1, None),
        ] {
            let config = json!({ "cluster": { "join": join } });
            let expected = expected.map(|join| json!({ "cluster": { "join": join } }));
            assert_eq!(add_peer(&config, "new", servers), expected, "{config} {servers}");
        }
    }

    #[test]
    fn a_mistyped_host_leaves_the_environment_with_its_directory() {
        let env = "a=1\nremora_servers='s1 10.0.0.2 [fd00::3] s4.exmaple'\n";
        let expected = "a=1\nremora_servers='s1 10.0.0.2 [fd00::3] s4.example'\n";
        for env in [env, expected] {
            assert_eq!(update_hosts(env, "s4.example", |name| name != "s4.exmaple"), expected);
        }
    }

    #[test]
    fn only_a_token_of_this_server_alone_is_retired() {
        let id = TokenId(7);
        for (field, value, stored, expected) in [
            ("name", json!("servers-add-s4"), None, true),
            ("name", json!("servers-add-s5"), Some(id), false),
            ("name", Value::Null, Some(id), true),
            ("name", Value::Null, Some(TokenId(8)), false),
            ("members", json!(["s4", "s5"]), Some(id), false),
            ("offline", json!(true), Some(id), false),
            ("role", json!("edge"), Some(id), false),
        ] {
            let mut token = json!({
                "id": id.to_string(), "role": "server", "members": ["s4"],
                "offline": false, "founding": false,
            });
            token[field] = value;
            let token: JoinTokenSummary = serde_json::from_value(token).unwrap();
            assert_eq!(is_earlier(&token, stored, "s4"), expected, "{token:?}");
        }
    }
}
