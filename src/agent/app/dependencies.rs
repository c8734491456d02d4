//! Waits for the app's dependencies before it starts.

use std::str::FromStr;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use remora_cluster::Cluster;
use remora_lifecycle::{Gate, Level, TaskContext};
use remora_model::{Folded, validate_service_name};
use remora_state::Topic;
use remora_text::units::human_duration;

use crate::admin;

/// Timeout of one attempt to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay between two attempts to connect.
const RETRY_DELAY: Duration = Duration::from_millis(250);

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

/// Waits until the agent is ready, and all dependencies are available. An error names the missing
/// one.
pub(super) async fn wait(
    core: &TaskContext,
    cluster: &Cluster,
    dependencies: &[Dependency],
    within: Duration,
) -> Result<(), String> {
    let mut waiting = None;
    let all = async {
        for gate in Gate::ALL {
            core.readiness_gates.wait(gate).await;
        }
        for dependency in dependencies {
            waiting = Some(dependency);
            dependency.wait_until_available(cluster).await;
        }
    };
    if timeout(within, all).await.is_ok() {
        return Ok(());
    }
    let missing = match (core.readiness_gates.closed().first(), waiting) {
        (Some(gate), _) => format!("{}{}", describe(*gate), reason(core, *gate)),
        (None, Some(Dependency::Service(service))) => {
            match cluster.snapshot().require_service(service) {
                Ok(()) => format!("service {service} has no healthy instance"),
                Err(why) => why.to_string(),
            }
        }
        (None, Some(Dependency::Address(address))) => format!("{address} accepts no connection"),
        (None, None) => "the agent was not ready".to_owned(),
    };
    Err(format!("the command was not started after {}: {missing}", human_duration(within)))
}

/// Returns what is missing while a readiness condition is not met.
fn describe(gate: Gate) -> &'static str {
    match gate {
        Gate::Listening => "the agent is not listening yet",
        Gate::Synced => "the agent has not synced with the cluster",
        Gate::Registered => "the agent's node and services are not registered",
        Gate::Rendered => "a template or file is not written yet",
        _ => "the agent is not ready",
    }
}

/// Returns why a gate is closed, as far as that is known.
fn reason(core: &TaskContext, gate: Gate) -> String {
    if gate == Gate::Rendered {
        return format!(": {}", admin::closed_reason(core, gate));
    }
    let entries = core.status_board.entries();
    let is_cause = |subject: &str| !subject.starts_with("files/") && subject != super::SUBJECT;
    let cause =
        entries.iter().find(|(subject, entry)| entry.level != Level::Ok && is_cause(subject));
    cause.map(|(subject, entry)| format!(": {subject}: {}", entry.text)).unwrap_or_default()
}

impl Dependency {
    async fn wait_until_available(&self, cluster: &Cluster) {
        match self {
            Dependency::Service(service) => {
                let mut watch = cluster.watch([Topic::Service(Folded::new(service))]);
                let is_there = || cluster.snapshot().healthy(service, None).next().is_some();
                if !is_there() {
                    tracing::info!(%service, "waiting for a healthy instance");
                }
                while !is_there() {
                    watch.changed().await;
                }
            }
            Dependency::Address(address) => {
                tracing::info!(%address, "waiting until it accepts a connection");
                while !accepts(address).await {
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }
}

async fn accepts(address: &str) -> bool {
    let connected = async {
        let addrs = remora_net::resolve(address).await.ok()?;
        remora_net::connect(&addrs).await.ok()
    };
    matches!(timeout(CONNECT_TIMEOUT, connected).await, Ok(Some(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dependency_with_a_port_is_an_address() {
        assert_eq!("db".parse(), Ok(Dependency::Service("db".into())));
        assert_eq!("db.example:5432".parse(), Ok(Dependency::Address("db.example:5432".into())));
        for wrong in ["db:", ":5432", "db:http", ""] {
            assert!(wrong.parse::<Dependency>().is_err(), "{wrong}");
        }
    }
}
