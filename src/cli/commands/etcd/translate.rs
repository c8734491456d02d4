//! Translates etcd's settings into Remora's config.

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Result, bail};
use serde_json::{Value, json};

use remora_config::ConfigError;
use remora_telemetry::LogFormat;

use super::cluster::{self, Start};
use super::flags::{self, Handling};
use super::settings::Settings;
use super::{limits, listeners};

const BITNAMI_DATA: &str = "/bitnami/etcd/data";
/// The keys of the config whose values come from a flag without being validated first.
const FLAG_OF_KEY: [(&str, &str); 8] = [
    ("node", "--name"),
    ("data_dir", "--data-dir"),
    ("cluster.join", "--initial-cluster"),
    ("http.advertise", "--advertise-client-urls"),
    ("http.hosts", "--advertise-client-urls"),
    ("limits.quota", "--quota-backend-bytes"),
    ("limits.request", "--max-request-bytes"),
    ("limits.txn_ops", "--max-txn-ops"),
];

/// What the translation needs to know about the machine.
pub(super) trait Host {
    /// Returns the addresses of a host name; none if it does not resolve.
    fn resolve(&self, name: &str) -> Vec<IpAddr>;
    /// Returns the data directory of a member without `--data-dir`.
    fn default_data_dir(&self, name: &str) -> PathBuf;
}

pub(super) struct Translation {
    /// The contents of the equivalent config file.
    pub config: Value,
    pub data_dir: PathBuf,
    pub start: Start,
    pub log_level: &'static str,
    pub log_format: LogFormat,
    /// The names of the settings that do not apply. Values are omitted: they may be secrets.
    pub ignored: Vec<String>,
    pub warnings: Vec<String>,
}

pub(super) fn translate(settings: &Settings, host: &impl Host) -> Result<Translation> {
    let (ignored, mut warnings) = untranslated(settings)?;
    let name = settings.text("name").unwrap_or("default");
    let data_dir = match settings.text("data-dir") {
        Some(dir) => dir.into(),
        None if settings.is_bitnami => BITNAMI_DATA.into(),
        None => host.default_data_dir(name),
    };
    let (cluster, start) = cluster::section(settings, name, host)?;
    limits::check_tokens(settings, &mut warnings)?;
    let config = json!({
        "node": name,
        "data_dir": data_dir,
        "role": "server",
        "cluster": cluster,
        "http": listeners::section(settings, &mut warnings)?,
        "limits": limits::section(settings, &mut warnings)?,
        "dns": { "listen": [] },
    });
    let is_json = settings.text("log-format") == Some("json");
    let log_format = if is_json { LogFormat::Json } else { LogFormat::Text };
    let log_level = log_level(settings)?;
    Ok(Translation { config, data_dir, start, log_level, log_format, ignored, warnings })
}

/// Replaces a position in the translated config, which the user never sees, with etcd's flag.
pub(super) fn blame_flag(error: ConfigError) -> ConfigError {
    let ConfigError::Invalid { key, message, .. } = error else { return error };
    let key = key.trim_end_matches([':', ' ']);
    let flag = FLAG_OF_KEY.iter().find(|(prefix, _)| key.starts_with(prefix));
    let unknown = if key.is_empty() { "etcd's flags" } else { key };
    ConfigError::setting(flag.map_or(unknown, |(_, flag)| flag), message)
}

/// Returns the ignored settings and the warnings, or the first refusal.
fn untranslated(settings: &Settings) -> Result<(Vec<String>, Vec<String>)> {
    let mut ignored = Vec::new();
    let mut warnings = Vec::new();
    for flag in flags::all() {
        let name = flag.name;
        let Some(value) = settings.text(name) else { continue };
        match flag.handling {
            Handling::Translated => {}
            Handling::Ignored => ignored.push(format!("--{name}")),
            // YAML reads the `off` of `proxy: off` as false.
            _ if value == flag.neutral || (flag.neutral == "off" && value == "false") => {
                ignored.push(format!("--{name}"));
            }
            Handling::Warned(why) => warnings.push(format!("--{name} has no effect: {why}")),
            Handling::Refused(why) => bail!("--{name} is not supported: {why}"),
        }
    }
    ignored.extend(settings.unknown.iter().cloned());
    if !settings.replaced.is_empty() {
        let names = settings.replaced.join(", --");
        warnings.push(format!("the config file replaces all flags and variables: --{names}"));
    }
    Ok((ignored, warnings))
}

fn log_level(settings: &Settings) -> Result<&'static str> {
    Ok(match settings.text("log-level").unwrap_or("info") {
        _ if settings.is_true("debug") => "debug",
        "debug" => "debug",
        "info" => "info",
        "warn" => "warn",
        "error" | "dpanic" | "panic" | "fatal" => "error",
        other => bail!("--log-level: {other:?} is none of debug, info, warn and error"),
    })
}
