//! The settings of the app that `remora run` supervises.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Deserializer, de};

use remora_lifecycle::Signal;
use remora_lifecycle::process::Stop;
use remora_model::{Namespace, validate_service_name};

use super::env_names::EnvNames;
use super::value_types::Argv;

/// The app that runs beside the agent, with its start and stop settings.
#[derive(Debug, Clone)]
pub struct AppSpec {
    /// The program and its arguments. Empty: nothing is run.
    pub command: Vec<String>,
    /// Without a command, the agent stops once its files are written.
    pub once: bool,
    /// The keys below these prefixes become environment variables. If two names are equal, the
    /// later prefix wins.
    pub env: Vec<String>,
    pub env_names: EnvNames,
    /// True if the command inherits only `PATH` and `pass_env` from the agent's environment.
    pub clean_env: bool,
    /// Variables of the agent that the command gets, even if they hold a token.
    pub pass_env: Vec<String>,
    /// Variables that take precedence over all others.
    pub set_env: BTreeMap<String, String>,
    pub wait_for: Vec<Dependency>,
    /// How long the app may have to wait for its files, for `wait_for`, and for its turn to
    /// restart.
    pub wait_timeout: Duration,
    pub on_change: OnChange,
    /// A change takes effect after a random part of this time, so that not all hosts act at once.
    pub splay: Duration,
    /// How long the app still serves after all agents know that it is draining. Some clients cache
    /// its address.
    pub drain: Duration,
    /// How the app is stopped. Its scope is also that of all other signals.
    pub stop: Stop,
    /// Commands that have to succeed before the app starts.
    pub before: Vec<Step>,
    /// Commands that run after the app has ended.
    pub after: Vec<Step>,
    /// Commands that run whenever a service changes, for as long as the agent runs.
    pub watch: Vec<ServiceWatch>,
    /// The address of the agent's own HTTP listener, for commands that call its API.
    pub api: Option<String>,
}

impl AppSpec {
    /// Replaces the names of the services that it waits for or watches by those of the catalog.
    pub(super) fn qualify_names(&mut self, namespace: &Namespace) {
        let awaited = self.wait_for.iter_mut().filter_map(|dependency| match dependency {
            Dependency::Service(name) => Some(name),
            Dependency::Address(_) => None,
        });
        for name in awaited.chain(self.watch.iter_mut().map(|watch| &mut watch.service)) {
            *name = namespace.qualify(name).into_owned();
        }
    }
}

/// The action when the app's files or variables have changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnChange {
    #[default]
    Nothing,
    Restart,
    Signal(Signal),
}

impl FromStr for OnChange {
    type Err = String;

    fn from_str(text: &str) -> Result<OnChange, String> {
        Ok(match text {
            "nothing" => OnChange::Nothing,
            "restart" => OnChange::Restart,
            signal => OnChange::Signal(
                signal.parse::<Signal>().map_err(|why| format!("{why}, nothing and restart"))?,
            ),
        })
    }
}

impl<'de> Deserialize<'de> for OnChange {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from)?.parse().map_err(de::Error::custom)
    }
}

/// A command before or after the app.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    pub command: Argv,
    /// The cluster's lock that the step holds while it runs.
    pub lock: Option<String>,
}

/// A command that runs whenever the healthy instances of a service have changed.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServiceWatch {
    pub service: String,
    pub command: Argv,
}

/// A dependency that has to be available before the app starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Dependency {
    /// A service with a healthy instance.
    Service(String),
    /// `host:port`, which has to accept a connection.
    Address(String),
}

impl FromStr for Dependency {
    type Err = String;

    fn from_str(text: &str) -> Result<Dependency, String> {
        match text.rsplit_once(':') {
            Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => {
                Ok(Dependency::Address(text.to_owned()))
            }
            Some(_) => Err(format!("{text:?} is neither a service nor host:port")),
            None => {
                validate_service_name(text).map_err(|error| error.to_string())?;
                Ok(Dependency::Service(text.to_owned()))
            }
        }
    }
}
