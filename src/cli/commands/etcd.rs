//! `remora etcd`: starts a server from etcd's flags, `ETCD_*` variables or config file.

mod cluster;
mod flags;
mod invocation;
mod limits;
mod listeners;
mod settings;
#[cfg(test)]
mod tests;
mod translate;

use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail};
use zeroize::Zeroizing;

use remora_config::{Flags, Origin, Resolved, parse_as};
use remora_etcd::ETCD_VERSION;
use remora_model::limits::PASSWORD;
use remora_model::without_line_end;
use remora_telemetry::{LogConfig, init_logging};

use super::agent;
use crate::agent::ConfigSource;
use crate::cli::console::output;
use crate::cli::{CliError, Exit, Result};
use cluster::Start;
use settings::{Settings, Variables};
use translate::{Host, Translation};

pub(in crate::cli) use invocation::arguments;

/// The file that Bitnami's image passes to etcd if it exists.
const BITNAMI_CONFIG: &str = "/opt/bitnami/etcd/conf/etcd.yaml";
/// The directory that the user of Remora's image can write to.
const IMAGE_DATA: &str = "/var/lib/remora";
/// A client address that etcd's clients do not know, for the time until its data is restored.
const PRIVATE_ADDRESS: &str = "127.0.0.1:22379";

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Flags of etcd 3.4 to 3.6. ETCD_* variables and --config-file apply as in etcd. Several
    /// members need a join token in REMORA_JOIN_TOKEN
    #[arg(value_name = "FLAG", trailing_var_arg = true, allow_hyphen_values = true)]
    pub flags: Vec<String>,
}

pub(super) fn run(args: &Args) -> Result<Exit> {
    let flags = Settings::from_arguments(&args.flags).map_err(CliError::usage)?;
    if flags.is_true("version") {
        // Provisioning tools parse the first line.
        let remora = env!("CARGO_PKG_VERSION");
        output::print(&format!("etcd Version: {ETCD_VERSION}\nRemora Version: {remora}"))?;
        return Ok(Exit::Done);
    }
    let (resolved, source) = load(flags).map_err(|error| match error.downcast() {
        Ok(error) => agent::config_failure(error),
        Err(error) => CliError::usage(error),
    })?;
    agent::run_resolved(resolved, source)
}

/// Returns the environment, without the variables that are not Unicode.
fn environment() -> Variables {
    let pairs = std::env::vars_os();
    pairs
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

fn read(path: &str) -> anyhow::Result<String> {
    let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?;
    Ok(without_line_end(&text).to_owned())
}

/// Reads all sources of settings, initializes logging, and resolves the translated config.
fn load(flags: Settings) -> anyhow::Result<(Resolved, ConfigSource)> {
    let variables = settings::read_file_variables(environment(), read)?;
    let mut settings = flags.with_variables(&variables)?;
    let has_bitnami_config = settings.is_bitnami && Path::new(BITNAMI_CONFIG).exists();
    let path = settings.text("config-file").or(has_bitnami_config.then_some(BITNAMI_CONFIG));
    if let Some(path) = path.map(str::to_owned) {
        let file: serde_json::Value = parse_as(Path::new(&path), &read(&path)?)?;
        settings = settings.replace_by_file(&file).context(path)?;
    }
    let translation = translate::translate(&settings, &ThisHost)?;
    let filter = variables.get("REMORA_LOG").map_or(translation.log_level, String::as_str);
    let log = LogConfig { format: translation.log_format, filter: filter.to_owned() };
    init_logging(&log).map_err(anyhow::Error::msg)?;
    check_data_dir(&translation.data_dir)?;

    let origin = Origin::Text { name: "etcd's flags", text: translation.config.to_string() };
    let (source, file) =
        ConfigSource::load(origin, Flags::default()).map_err(translate::blame_flag)?;
    let mut resolved = remora_config::resolve(file, &Flags::default())?;
    if !translation.data_dir.join("identity").exists() {
        check_first_start(translation.start, resolved.cluster.token.is_some())?;
    }
    // The config has only a key for a file, and the password must not be written to one.
    if let Some(password) = variables.get(settings::ROOT_PASSWORD) {
        if password.len() > PASSWORD {
            bail!("{}: at most {PASSWORD} bytes are allowed", settings::ROOT_PASSWORD);
        }
        resolved.cluster.access.root_password = Some(Zeroizing::new(password.clone()));
    }
    resolved.etcd.certificate_login = settings.is_true("client-cert-auth");
    log_differences(&translation);
    Ok((resolved, source))
}

fn log_differences(translation: &Translation) {
    if !translation.ignored.is_empty() {
        tracing::info!("ignored settings of etcd: {}", translation.ignored.join(", "));
    }
    for warning in &translation.warnings {
        tracing::warn!("{warning}");
    }
}

/// Rejects etcd's own data directory: an empty store in its place would look like lost data.
fn check_data_dir(dir: &Path) -> anyhow::Result<()> {
    let member = dir.join("member");
    if !member.exists() {
        return Ok(());
    }
    let member = member.display();
    bail!(
        "{member} holds etcd's data, which must be imported. Until then, the store is empty and \
         has none of etcd's users and locks, so no client may reach it:\n  \
         1. Stop all members of etcd cleanly. Copy {member}/snap/db of the last one to etcd.db.\n  \
         2. On every server, move {member} out of the data directory.\n  \
         3. Start every server with http://{PRIVATE_ADDRESS} as its only client URL, in \
         --listen-client-urls or the variable or config file that sets it.\n  \
         4. On one, run `remora snapshot restore etcd.db --wait 1m --http-addr \
         {PRIVATE_ADDRESS}`.\n  \
         5. Once that has succeeded, restart the servers with their usual client URLs.\n\
         A file of `etcdctl snapshot save` also works. `remora import etcd` copies from a running \
         etcd, and compares both sides"
    )
}

/// Checks that a server without an identity can become a member.
fn check_first_start(start: Start, has_token: bool) -> anyhow::Result<()> {
    let remedy = match start {
        Start::Alone => return Ok(()),
        Start::Restart => bail!(
            "--initial-cluster-state is `existing`, but the data directory is empty and \
             --initial-cluster lists no other member to join"
        ),
        Start::Together | Start::Join if has_token => return Ok(()),
        Start::Together => {
            "run `remora join-token --offline` once, and set REMORA_JOIN_TOKEN to its first line \
             on every member"
        }
        Start::Join => {
            "run `remora join-token --role server --http-addr CLIENT_URL` against a member, and \
             set REMORA_JOIN_TOKEN to its output"
        }
    };
    Err(anyhow!(
        "members authenticate each other with a join token, and --initial-cluster-token is no \
         secret: {remedy}"
    ))
}

struct ThisHost;

impl Host for ThisHost {
    fn resolve(&self, name: &str) -> Vec<IpAddr> {
        (name, 0).to_socket_addrs().into_iter().flatten().map(|address| address.ip()).collect()
    }

    fn default_data_dir(&self, name: &str) -> PathBuf {
        // The image starts in `/`, where only root can create a directory.
        let is_in_image = std::env::current_dir().is_ok_and(|dir| dir == Path::new("/"))
            && std::env::current_exe().is_ok_and(|program| program == Path::new("/remora"));
        let usual = PathBuf::from(format!("{name}.etcd"));
        if is_in_image && !usual.exists() { Path::new(IMAGE_DATA).join(usual) } else { usual }
    }
}
