//! `remora init`: writes the files of a secured cluster, offline.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::{self, Path, PathBuf};

use anyhow::{Context as _, anyhow, ensure};
use serde_json::json;
use uuid::Uuid;

use remora_config::{Listen, is_host};
use remora_identity::{ApiAuthority, JoinToken, Key, PublicToken};
use remora_lifecycle::disk::{create_dir_durably, sync_parent};
use remora_model::{NodeName, limits};
use remora_text::shell::quote;

use super::cluster_dir::CA_KEY;
use super::{CONFIG, JOIN_TOKEN, install_commands, write, write_installer};
use crate::cli::connection::CONTROL_SOCKET;
use crate::cli::console::output;
use crate::cli::{CliError, Result};

pub(super) const ADMIN: &str = "admin";
pub(super) const MANAGEMENT_TOKEN: &str = "management-token";

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Host name or IP address of each server. NAME=IP is for a name that does not resolve, or a host
    /// with several addresses
    #[arg(required = true, value_name = "SERVER", value_parser = Server::parse)]
    servers: Vec<Server>,
    /// Directory to create
    #[arg(long, default_value = "cluster")]
    dir: PathBuf,
    /// Name of the datacenter
    #[arg(long, value_name = "NAME", default_value = "dc1", value_parser = datacenter)]
    datacenter: String,
    /// Address of the servers' DNS. 0.0.0.0:8600 lets anyone on the network look up every service
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:8600")]
    dns: Listen,
}

#[derive(Clone)]
pub(super) struct Server {
    /// The host name, or the IP address if it has none.
    pub name: String,
    pub ip: Option<IpAddr>,
}

impl Server {
    pub(super) fn parse(text: &str) -> anyhow::Result<Server> {
        let (name, ip): (&str, Option<IpAddr>) = match text.split_once('=') {
            Some((name, ip)) => {
                (name, Some(ip.parse().context("expected an IP address after `=`")?))
            }
            None => (text, text.parse().ok()),
        };
        ensure!(is_host(name), "expected a host name or an IP address, without a port");
        ensure!(
            !ip.is_some_and(|ip| ip.is_unspecified()),
            "other hosts cannot connect to that address"
        );
        let server = Server { name: name.trim_end_matches('.').to_lowercase(), ip };
        ensure!(
            server.name != ADMIN,
            "that is the administrator's directory: add the host's domain"
        );
        NodeName::new(&server.slug())?;
        Ok(server)
    }

    /// Returns the name as one DNS label.
    fn slug(&self) -> String {
        self.name.replace(['.', ':'], "-").trim_matches('-').to_owned()
    }

    /// Returns the name of the directory. scp would take a colon for the end of a host.
    pub(super) fn dir_name(&self) -> String {
        if self.name.contains(':') { self.slug() } else { self.name.clone() }
    }

    /// Returns the host name without its domain, if that is unique.
    pub(super) fn node(&self, all: &[Server]) -> String {
        let label = self.name.split('.').next();
        let is_unique =
            all.iter().filter(|other| other.name.split('.').next() == label).count() == 1;
        label
            .filter(|_| is_unique && self.name.parse::<IpAddr>().is_err())
            .map_or_else(|| self.slug(), str::to_owned)
    }

    pub(super) fn address(&self) -> String {
        self.ip.map_or_else(|| self.name.clone(), |ip| ip.to_string())
    }

    /// Returns the address as it is written before a port.
    pub(super) fn url_host(&self) -> String {
        match self.ip {
            Some(IpAddr::V6(ip)) => format!("[{ip}]"),
            _ => self.address(),
        }
    }
}

/// Returns the names that `init` or `servers add` may have given to the server on this host.
pub(in crate::cli) fn node_names(host: &str) -> Vec<String> {
    let Ok(server) = Server::parse(host) else { return Vec::new() };
    vec![server.slug(), server.node(std::slice::from_ref(&server))]
}

fn datacenter(text: &str) -> anyhow::Result<String> {
    ensure!(is_host(text) && !text.contains(['.', ':']), "expected one DNS label, such as dc1");
    Ok(text.to_lowercase())
}

pub(in crate::cli) fn run(args: &Args) -> Result {
    check(&args.servers).map_err(CliError::usage)?;
    let dir = path::absolute(&args.dir).context("--dir")?;
    if fs::read_dir(&dir).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(anyhow!(
            "{} is not empty, and is never overwritten: choose another --dir",
            args.dir.display()
        )
        .into());
    }
    create(args, &dir).with_context(|| format!("cannot create {}", args.dir.display()))?;
    if args.servers.len() < 3 {
        note!(
            "remora: warning: with fewer than three servers, the failure of one can stop all writes"
        );
    }
    output::print(&next_steps(args))
}

fn check(servers: &[Server]) -> anyhow::Result<()> {
    ensure!(servers.len() <= limits::SERVERS, "at most {} servers are allowed", limits::SERVERS);
    let mut nodes = BTreeSet::new();
    let mut addresses = BTreeSet::new();
    for server in servers {
        let is_new = nodes.insert(server.node(servers)) && addresses.insert(server.address());
        ensure!(is_new, "{}: another server has this name or address", server.name);
    }
    Ok(())
}

/// Builds the directory beside its place, so that it appears whole or not at all. The rename fails
/// if something has been put there meanwhile.
fn create(args: &Args, dir: &Path) -> anyhow::Result<()> {
    let parent = dir.parent().filter(|_| !dir.exists()).unwrap_or(dir);
    create_dir_durably(parent, 0o777)?;
    let staging = tempfile::tempdir_in(parent)?;
    let root = staging.path().join("cluster");
    let join_tokens = JoinToken::for_first_servers(args.servers.len())?;
    let first_servers: Vec<PublicToken> =
        join_tokens.iter().map(JoinToken::public).collect::<std::result::Result<_, _>>()?;
    let management_token = format!("{}\n", Uuid::new_v4());
    let authority = ApiAuthority::new(Key::generate()?)?;
    for (server, join_token) in args.servers.iter().zip(&join_tokens) {
        let dir = root.join(server.dir_name());
        write(&dir, CONFIG, config(args, server, &first_servers))?;
        write(&dir, JOIN_TOKEN, format!("{}\n", *join_token.reveal()))?;
        write(&dir, MANAGEMENT_TOKEN, &management_token)?;
        write(&dir, CA_KEY, authority.key_pem()?)?;
        write_installer(&dir)?;
        super::set_needs_modes(&dir, true)?;
    }
    let admin = root.join(ADMIN);
    write(&admin, MANAGEMENT_TOKEN, &management_token)?;
    write(&admin, "ca.crt", authority.certificate_pem())?;
    let mut hosts: Vec<String> =
        args.servers.iter().flat_map(|server| [server.url_host(), server.name.clone()]).collect();
    hosts.dedup();
    let env = include_str!("env.sh")
        .replace("@SERVERS@", &hosts.join(" "))
        .replace("@DIRECTORY@", &quote(&dir.join(ADMIN).to_string_lossy()));
    write(&admin, "env", env)?;
    for program in ["consul", "etcdctl"] {
        super::write_with_mode(&admin.join("bin"), program, include_bytes!("wrapper.sh"), 0o700)?;
    }
    write(&root, ".gitignore", "*\n")?;
    if parent != dir {
        fs::rename(root, dir)?;
        drop(staging);
        return Ok(sync_parent(dir)?);
    }
    // An existing directory may be a mount, a link or the working directory, so it stays. Of two
    // runs, the second fails at the first entry.
    let entries = [ADMIN, ".gitignore"].map(str::to_owned).into_iter();
    for name in entries.chain(args.servers.iter().map(Server::dir_name)) {
        fs::rename(root.join(&name), dir.join(name))?;
    }
    drop(staging);
    Ok(sync_parent(&dir.join(ADMIN))?)
}

fn config(args: &Args, server: &Server, first_servers: &[PublicToken]) -> String {
    let Args { servers, datacenter, dns: Listen(dns), .. } = args;
    // Even one server lists itself, so that a copy of its config joins it.
    let join: Vec<String> =
        servers.iter().map(|other| format!("{}:8300", other.url_host())).collect();
    let mut cluster = format!("  join: {}\n  expect: {}\n", json!(join), servers.len());
    if servers.len() >= 5 {
        cluster += "  voters: 5\n";
    }
    cluster += &match server.ip {
        Some(ip) => format!("  advertise: \"{ip}\"\n"),
        None => "  advertise: join\n".to_owned(),
    };
    cluster += "  first_servers:\n";
    for token in first_servers {
        cluster += &format!("    - \"{token}\"\n");
    }
    let insecure = if dns.ip().is_loopback() { "" } else { "  insecure: true\n" };
    format!(
        r#"# Written by `remora init`.
node: "{node}"
datacenter: "{datacenter}"
role: server
data_dir: /var/lib/remora
cluster:
{cluster}  token_file: /etc/remora/join-token
acl:
  enabled: true
  default_policy: deny
  management_token_file: /etc/remora/management-token
http:
  listen: ["127.0.0.1:8500", "127.0.0.1:2379", "https://*:8501"]
  hosts: ["{name}"]
  tls: {{ auto: true, ca_key: /etc/remora/api-ca.key }}
  require_token: true
  control_socket: {CONTROL_SOCKET}
dns:
  listen: ["{dns}"]
  ignore_acls: true
{insecure}"#,
        node = server.node(servers),
        name = server.name,
    )
}

fn next_steps(args: &Args) -> String {
    let installs = args
        .servers
        .iter()
        .map(|server| install_commands(&args.dir.join(server.dir_name()), &server.address()));
    format!(
        "wrote {dir}. It holds the cluster's secrets: keep it private, and keep a copy.

Start the servers. Each needs the remora package, and open TCP ports 8300 and 8501:
{installs}

Then connect, and add an app:
  source {env}
  remora status
  remora app --help",
        dir = args.dir.display(),
        installs = installs.collect::<Vec<_>>().join("\n"),
        env = quote(&args.dir.join(ADMIN).join("env").to_string_lossy()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(arguments: &str) -> anyhow::Result<String> {
        let servers: Vec<Server> =
            arguments.split(' ').map(Server::parse).collect::<anyhow::Result<_>>()?;
        check(&servers)?;
        Ok(servers.iter().map(|server| server.node(&servers)).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn each_server_gets_its_own_node_name() {
        assert_eq!(nodes("S1.example. s2=10.0.0.2").unwrap(), "s1 s2");
        assert_eq!(nodes("kv.a.example kv.b.example").unwrap(), "kv-a-example kv-b-example");
        assert_eq!(nodes("10.0.0.1 fd00::1").unwrap(), "10-0-0-1 fd00--1");
        for invalid in [
            "s1 S1",
            "a=10.0.0.1 10.0.0.1",
            "s1:8300",
            "a,b",
            "../a",
            "a'b",
            "admin",
            "a=b",
            "0.0.0.0",
        ] {
            assert!(nodes(invalid).is_err(), "{invalid}");
        }
    }
}
