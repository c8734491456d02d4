//! Collects etcd's settings from its arguments, variables and config file, with etcd's precedence.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, anyhow, bail};
use serde_json::Value;

use remora_go::strconv::parse_bool;

use super::PRIVATE_ADDRESS;
use super::flags::{self, Flag};

pub(super) type Variables = BTreeMap<String, String>;

/// Variables of Bitnami's image that etcd itself does not have.
pub(super) const ROOT_PASSWORD: &str = "ETCD_ROOT_PASSWORD";
const ALLOW_NONE: &str = "ALLOW_NONE_AUTHENTICATION";
const RESTORE: [&str; 2] = ["ETCD_START_FROM_SNAPSHOT", "ETCD_DISASTER_RECOVERY"];

/// The values of etcd's flags. Booleans are `true` or `false`, and an empty value counts as unset.
#[derive(Default)]
pub(super) struct Settings {
    values: BTreeMap<&'static str, String>,
    /// True if the server is started as Bitnami's image is, which has other defaults.
    pub is_bitnami: bool,
    /// The variables and keys that are no setting of etcd.
    pub unknown: Vec<String>,
    /// The flags that a config file has replaced.
    pub replaced: Vec<&'static str>,
}

impl Settings {
    /// Parses arguments as Go's package `flag` does.
    pub fn from_arguments(arguments: &[String]) -> Result<Settings> {
        let mut settings = Settings::default();
        let mut arguments = arguments.iter();
        while let Some(word) = arguments.next() {
            let Some((name, value)) = split_flag(word) else {
                bail!(
                    "{word:?} is not a flag of etcd: a boolean takes its value as --flag=false, \
                     and an edge (`remora agent --join`) replaces `gateway` and `grpc-proxy`"
                );
            };
            let flag = flags::find(name).with_context(|| format!("etcd has no flag --{name}"))?;
            let value = match value {
                Some(value) => value,
                None if flag.is_boolean => "true",
                None => arguments.next().with_context(|| format!("--{name} needs a value"))?,
            };
            settings.set(flag, value).with_context(|| format!("--{name}"))?;
        }
        Ok(settings)
    }

    /// Adds the variables for which no flag is given.
    pub fn with_variables(mut self, variables: &Variables) -> Result<Settings> {
        let is_yes = |name: &str| {
            let value = variables.get(name).map(|value| value.to_ascii_lowercase());
            matches!(value.as_deref(), Some("yes" | "true" | "1"))
        };
        let has_password = variables.contains_key(ROOT_PASSWORD);
        let has_allow_none = variables.contains_key(ALLOW_NONE);
        if has_allow_none && !is_yes(ALLOW_NONE) && !has_password {
            bail!("set {ROOT_PASSWORD}, or {ALLOW_NONE}=yes to run without authentication");
        }
        if let Some(name) = RESTORE.into_iter().find(|name| is_yes(name)) {
            bail!(
                "{name} is not supported: unset it, start with `ETCD_LISTEN_CLIENT_URLS=\
                 http://{PRIVATE_ADDRESS}` so that no client reaches the empty store, run \
                 `remora snapshot restore FILE --http-addr {PRIVATE_ADDRESS}`, and restart with \
                 the usual client URLs"
            );
        }
        // With a command, Bitnami's image skips its setup.
        self.is_bitnami = self.values.is_empty() && (has_password || has_allow_none);
        for (name, value) in variables {
            match flag_of_variable(name) {
                Some(flag) if self.values.contains_key(flag.name) => {}
                Some(flag) => self.set(flag, value).with_context(|| name.clone())?,
                None if is_unknown(name) => self.unknown.push(name.clone()),
                None => {}
            }
        }
        Ok(self)
    }

    /// Returns the settings of a config file. As in etcd, it replaces all flags and variables.
    pub fn replace_by_file(self, file: &Value) -> Result<Settings> {
        let replaced = self.values.into_keys().filter(|name| *name != "config-file").collect();
        let mut settings = Settings { replaced, unknown: self.unknown, ..Settings::default() };
        for (key, value) in entries(file)? {
            let prefix = match key.as_str() {
                "client-transport-security" => "client",
                "peer-transport-security" => "peer",
                _ => {
                    match flags::find(key) {
                        Some(flag) => settings.set(flag, &text_of(value)).context(key.clone())?,
                        None => settings.unknown.push(key.clone()),
                    }
                    continue;
                }
            };
            for (inner, value) in entries(value).context(key.clone())? {
                let flag = security_flag(prefix, inner);
                let flag = flag.with_context(|| format!("{key}: unknown key `{inner}`"))?;
                settings.set(flag, &text_of(value)).with_context(|| format!("{key}.{inner}"))?;
            }
        }
        Ok(settings)
    }

    fn set(&mut self, flag: Flag, value: &str) -> Result<()> {
        let value = if flag.is_boolean {
            parse_bool(value)
                .map_err(|_| anyhow!("{value:?} is neither true nor false"))?
                .to_string()
        } else {
            value.to_owned()
        };
        self.values.insert(flag.name, value);
        Ok(())
    }

    pub fn text(&self, name: &str) -> Option<&str> {
        debug_assert!(flags::find(name).is_some(), "{name}");
        self.values.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub fn is_true(&self, name: &str) -> bool {
        self.text(name) == Some("true")
    }

    pub fn list(&self, name: &str) -> Vec<&str> {
        let items = self.text(name).unwrap_or_default().split(',').map(str::trim);
        items.filter(|item| !item.is_empty()).collect()
    }

    /// Returns a number. Zero selects etcd's default, and a negative number is the highest.
    pub fn number(&self, name: &str) -> Result<Option<u64>> {
        let Some(text) = self.text(name) else { return Ok(None) };
        let number: i128 = text.parse().map_err(|_| anyhow!("--{name}: {text:?} is no number"))?;
        Ok((number != 0).then(|| u64::try_from(number).unwrap_or(u64::MAX)))
    }
}

/// Splits `-name`, `--name` or `--name=value`.
pub(super) fn split_flag(word: &str) -> Option<(&str, Option<&str>)> {
    let flag = word.strip_prefix("--").or_else(|| word.strip_prefix('-'))?;
    Some(flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value))))
}

fn flag_of_variable(name: &str) -> Option<Flag> {
    let name = name.strip_prefix("ETCD_")?.to_ascii_lowercase().replace('_', "-");
    // Images set ETCD_VERSION to the version that they contain.
    flags::find(&name).filter(|flag| flag.name != "version")
}

fn is_direct_setting(name: &str) -> bool {
    flag_of_variable(name).is_some() || [ROOT_PASSWORD, ALLOW_NONE].contains(&name)
}

/// Returns `NAME` for Bitnami's `NAME_FILE`, which has the path of a file with the value.
fn file_variable(name: &str) -> Option<&str> {
    name.strip_suffix("_FILE").filter(|stem| !is_direct_setting(name) && is_direct_setting(stem))
}

/// Returns whether a variable configures etcd.
pub(super) fn is_setting(name: &str) -> bool {
    is_direct_setting(name) || file_variable(name).is_some()
}

/// Returns whether an `ETCD_*` variable is neither a setting nor Kubernetes' link to a Service.
fn is_unknown(name: &str) -> bool {
    let is_link = name.ends_with("_SERVICE_HOST") || name.split('_').any(|word| word == "PORT");
    name.starts_with("ETCD_") && !is_setting(name) && !is_link
}

/// Replaces each `NAME_FILE` by `NAME`, and drops empty variables, as etcd does.
pub(super) fn read_file_variables(
    mut variables: Variables,
    read: impl Fn(&str) -> Result<String>,
) -> Result<Variables> {
    variables.retain(|_, value| !value.is_empty());
    for (name, path) in variables.clone() {
        if let Some(stem) = file_variable(&name) {
            let value = read(&path).context(name.clone())?;
            if value.is_empty() {
                bail!("{name}: {path} is empty");
            }
            variables.insert(stem.to_owned(), value);
        }
    }
    Ok(variables)
}

/// Returns the flag for a key of `client-transport-security` or `peer-transport-security`.
fn security_flag(side: &str, key: &str) -> Option<Flag> {
    let prefixed = [format!("{side}-{key}"), format!("{side}-cert-{key}")];
    let plain = flags::find(key).filter(|_| side == "client");
    plain.or_else(|| prefixed.iter().find_map(|name| flags::find(name)))
}

/// Returns the keys of a YAML mapping that have a value.
fn entries(mapping: &Value) -> Result<impl Iterator<Item = (&String, &Value)>> {
    let entries = mapping.as_object().context("expected keys with values")?;
    Ok(entries.iter().filter(|(_, value)| !value.is_null()))
}

fn text_of(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(text_of).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}
