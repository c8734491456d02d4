//! `remora agent`: reads the config and runs the agent until shutdown.

pub(super) mod entries;
mod variables;

use std::io;
use std::path::PathBuf;
use std::str::FromStr;

use anyhow::{Context as _, anyhow};

use remora_cluster::{ClusterError, ConfiguredRole};
use remora_config::{ConfigError, Flags, LoginSection, Origin, Resolved};
use remora_lifecycle::process;
use remora_model::{Namespace, NodeName};
use remora_net::BindError;
use remora_telemetry::{LogConfig, LogFormat, init_logging};

use crate::agent::{self, ConfigSource, StartError};
use crate::cli::{CliError, Exit, Result, data_dir_owner};
use variables::Variables;

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Config file (YAML); without one every setting has its default [env: REMORA_CONFIG_YAML, the
    /// config itself]
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Name of this node [default: the name at the last start, else the host's name] [env:
    /// REMORA_NODE]
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Name of the datacenter [default: dc1] [env: REMORA_DATACENTER]
    #[arg(long, value_name = "NAME")]
    datacenter: Option<String>,
    /// Kubernetes namespace of this agent's apps: the service `web` then means `web--NAME` in the
    /// config, DNS and templates [env: REMORA_NAMESPACE]
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Directory of the Raft log and snapshots; without one the agent is an edge and stores nothing
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Server to join through, or exec=COMMAND; may be repeated [env: REMORA_JOIN]
    #[arg(long, value_name = "HOST:PORT")]
    join: Vec<String>,
    /// File with the join token, `-` for standard input [env: REMORA_JOIN_TOKEN, the token itself]
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Join as an edge through this auth method, without a join token
    #[arg(long, value_name = "NAME", requires_all = ["login_jwt_file", "login_root"])]
    login_method: Option<String>,
    /// File with the pod's projected service account token, for --login-method
    #[arg(long, value_name = "FILE", requires = "login_method")]
    login_jwt_file: Option<PathBuf>,
    /// Digest by which the agent verifies the servers, for --login-method
    #[arg(long, value_name = "DIGEST", requires = "login_method")]
    login_root: Option<String>,
    /// Role of the agent: auto, server, edge or relay
    #[arg(long, value_name = "ROLE")]
    role: Option<String>,
    /// Address to listen on for other agents
    #[arg(long, value_name = "ADDR:PORT")]
    bind: Option<String>,
    /// Address at which other agents reach this one: an IP address, address:port or an interface
    #[arg(long, value_name = "ADDR")]
    advertise: Option<String>,
    /// Listener of the HTTP API, in place of `http.listen`: address:port, https://address:port or
    /// unix:/path; may be repeated
    #[arg(long, value_name = "ADDR:PORT")]
    http: Vec<String>,
    /// Unix socket whose clients may inspect and control this agent without a token
    #[arg(long, value_name = "FILE")]
    control_socket: Option<PathBuf>,
    /// Listener of DNS, in place of `dns.listen`, for example 127.0.0.1:53; may be repeated
    #[arg(long, value_name = "ADDR:PORT")]
    dns: Vec<String>,
    /// Register a service that is healthy once it accepts connections or, with a path, responds
    /// there: web:8080, web:8080/healthz. Append :interval=TIME or :timeout=TIME to replace 1s and
    /// 25s; may be repeated [env: REMORA_SERVICES]
    #[arg(long, value_name = "NAME:PORT[/PATH]")]
    service: Vec<String>,
    /// Balance a port of 127.0.0.1 over the instances of a service, by tcp, http or udp: db:5432,
    /// api:9000/http; may be repeated [env: REMORA_UPSTREAMS]
    #[arg(long, value_name = "SERVICE:PORT[/PROTOCOL]")]
    upstream: Vec<String>,
    /// Write a file from a template, and keep it up to date; a shell command runs after each
    /// change; may be repeated [env: REMORA_TEMPLATES]
    #[arg(long, value_name = "SOURCE:FILE[:COMMAND]")]
    template: Vec<String>,
    /// Run as the agent of one pod: allow `remora drain` over loopback without a token, leave the
    /// cluster after it, and reload when the config's files change [env: REMORA_SIDECAR]
    #[arg(long)]
    sidecar: bool,
    #[command(flatten)]
    log: LogArgs,
}

/// The value of `--role`.
struct RoleArg(ConfiguredRole);

impl FromStr for RoleArg {
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<RoleArg, String> {
        match text {
            "auto" => Ok(RoleArg(ConfiguredRole::Auto)),
            "server" => Ok(RoleArg(ConfiguredRole::Server)),
            "edge" => Ok(RoleArg(ConfiguredRole::Edge)),
            "relay" => Ok(RoleArg(ConfiguredRole::Relay)),
            _ => Err(format!("{text:?} is none of auto, server, edge and relay")),
        }
    }
}

/// The logging flags.
#[derive(clap::Args)]
pub(super) struct LogArgs {
    /// Log filter, for example `warn` or `info,remora_raft=debug`
    #[arg(long, value_name = "FILTER", env = "REMORA_LOG", default_value = "info")]
    log: String,
    /// Write the log as JSON lines
    #[arg(long)]
    log_json: bool,
}

impl LogArgs {
    pub(super) fn init(&self) -> Result {
        let format = if self.log_json { LogFormat::Json } else { LogFormat::Text };
        let config = LogConfig { format, filter: self.log.clone() };
        init_logging(&config).map_err(|error| CliError::usage(anyhow::Error::msg(error)))
    }
}

pub(super) fn run(args: Args) -> Result<Exit> {
    args.run(Flags::default())
}

/// Runs the agent until shutdown.
pub(super) fn run_resolved(resolved: Resolved, source: ConfigSource) -> Result<Exit> {
    let data_dir = resolved.cluster.data_dir.clone();
    let code = agent::block_on(resolved.memory, async move { agent::run(resolved, &source).await });
    let hint = || data_dir.as_deref().and_then(data_dir_owner::access_hint);
    code.map(Exit::Command).map_err(|error| agent_failure(error).with_hint(hint()))
}

/// Maps an error of the agent to an exit code: that of a shell if a command cannot be started, 2 if
/// the error is permanent, else 1.
fn agent_failure(error: anyhow::Error) -> CliError {
    if let Some(code) = error.downcast_ref().map(StartError::exit_code) {
        return CliError { exit: Exit::Command(code), error };
    }
    let has_permanent_cause = |cause: &(dyn std::error::Error + 'static)| {
        cause.downcast_ref::<ClusterError>().is_some_and(ClusterError::is_permanent)
    };
    if error.chain().any(has_permanent_cause) {
        CliError::usage(error)
    } else {
        CliError::from(add_flag_hint(error))
    }
}

/// Maps a config error to an exit code. Code 2 tells a supervisor that a restart is useless, so a
/// transient error gets 1.
pub(super) fn config_failure(error: ConfigError) -> CliError {
    if error.is_transient() { CliError::from(error) } else { CliError::usage(error) }
}

/// Extends an "address in use" error with the flag that sets the listener's address.
pub(super) fn add_flag_hint(error: anyhow::Error) -> anyhow::Error {
    let bind = match (error.downcast_ref(), error.downcast_ref()) {
        (Some(ClusterError::Bind(bind)), _) | (_, Some(remora_dns::Error::Bind(bind))) => {
            Some(bind)
        }
        _ => error.downcast_ref::<BindError>(),
    };
    let flag = match bind {
        Some(bind) if bind.source.kind() == io::ErrorKind::AddrInUse => match &*bind.setting {
            "http.listen" => "--http",
            "dns.listen" => "--dns",
            "cluster.bind" => "--bind",
            _ => return error,
        },
        _ => return error,
    };
    anyhow!("{error}; choose another address with {flag} ADDR:PORT")
}

impl Args {
    /// Runs the agent with these flags and `more`, and the app if one is configured.
    pub(super) fn run(self, more: Flags) -> Result<Exit> {
        self.log.init()?;
        let variables = Variables::of_this_process().map_err(CliError::usage)?;
        process::withhold_variables(variables::OF_THIS_AGENT);
        let flags = self.flags(&variables, more).map_err(CliError::usage)?;
        let origin = match (self.config, variables.text(variables::CONFIG_YAML)) {
            (Some(path), _) => Origin::File(path),
            (None, Some(text)) => Origin::Text { name: variables::CONFIG_YAML, text: text.into() },
            (None, None) => Origin::Text { name: "flags", text: String::new() },
        };
        let (source, file) = ConfigSource::load(origin, flags.clone()).map_err(config_failure)?;
        let resolved = remora_config::resolve(file, &Flags { is_start: true, ..flags })
            // This may recur until the network is up, and clients must not wait that long.
            .inspect_err(|_| remora_net::SocketStore::of_this_process().forget_all())
            .map_err(config_failure)?;
        run_resolved(resolved, source)
    }

    fn login(&self) -> Option<LoginSection> {
        Some(LoginSection {
            method: self.login_method.clone()?,
            jwt_file: self.login_jwt_file.clone()?,
            root: self.login_root.clone()?,
        })
    }

    /// Parses the flags. A variable stands in for a flag that is not given.
    fn flags(&self, variables: &Variables, more: Flags) -> anyhow::Result<Flags> {
        let role = parse_each::<RoleArg>("--role", self.role.as_slice())?.pop();
        let node = variables.value("--node", self.node.as_deref(), variables::NODE);
        let node = node.map(|(source, name)| NodeName::new(name).context(source));
        let datacenter =
            variables.value("--datacenter", self.datacenter.as_deref(), variables::DATACENTER);
        let namespace =
            variables.value("--namespace", self.namespace.as_deref(), variables::NAMESPACE);
        let namespace = namespace.map(|(source, name)| parse_namespace(source, name));
        let pod = variables.pod()?;
        let services = variables.list("--service", &self.service, variables::SERVICES);
        let upstreams = variables.list("--upstream", &self.upstream, variables::UPSTREAMS);
        let templates = variables.list("--template", &self.template, variables::TEMPLATES);
        Ok(Flags {
            http: parse_each("--http", &self.http)?,
            dns: parse_each("--dns", &self.dns)?,
            node: node.transpose()?,
            datacenter: datacenter.map(|(_, name)| name.to_owned()),
            services: services.parse(|source, text| match &pod {
                Some(pod) => entries::pod_service_json(source, text, pod),
                None => entries::service_json(source, text),
            })?,
            namespace: namespace.transpose()?.unwrap_or_default(),
            pod_namespace: variables.text(variables::POD_NAMESPACE).map(str::to_owned),
            pod_revision: variables.text(variables::POD_REVISION).map(str::to_owned),
            pod,
            upstreams: upstreams.parse(entries::upstream_json)?,
            templates: templates.parse(entries::template_json)?,
            sidecar: self.sidecar || variables.is_true(variables::SIDECAR)?,
            data_dir: self.data_dir.clone(),
            join: variables.list("--join", &self.join, variables::JOIN).texts,
            token_file: self.token_file.clone(),
            login: self.login(),
            control_socket: self.control_socket.clone(),
            role: role.map(|arg| arg.0),
            bind: parse_each("--bind", self.bind.as_slice())?.pop(),
            advertise: parse_each("--advertise", self.advertise.as_slice())?.pop(),
            ..more
        })
    }
}

fn parse_namespace(source: &str, name: &str) -> anyhow::Result<Namespace> {
    remora_kubernetes::parse_name(name).map_err(|why| anyhow!("{source} {name:?}: {why}"))?;
    Ok(Namespace::new(name))
}

fn parse_each<T: FromStr<Err = String>>(flag: &str, texts: &[String]) -> anyhow::Result<Vec<T>> {
    texts.iter().map(|text| T::from_str(text).map_err(|why| anyhow!("{flag}: {why}"))).collect()
}
