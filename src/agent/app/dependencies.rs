//! Waits for the app's dependencies before it starts.

use std::future::pending;
use std::time::Duration;

use anyhow::{Result, bail};
use tokio::time::{sleep, timeout};

use remora_cluster::Cluster;
use remora_config::{AppSpec, Dependency};
use remora_lifecycle::{Gate, Level, Subject, TaskContext};
use remora_model::Folded;
use remora_state::Topic;
use remora_text::units::human_duration;

use super::inputs::InputSource;
use super::listing::Listing;

/// Timeout of one attempt to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay between two attempts to connect.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The most that a start waits in [`list_own`], during which its instances get traffic. It takes
/// longer only if a reload is slow, or waits for its `min_interval`.
pub(super) const LISTING_TIMEOUT: Duration = Duration::from_secs(3);

/// Waits for the sync, but not for the keys of a starting edge.
pub(super) async fn until_has_catalog(core: &TaskContext, cluster: &Cluster) {
    tokio::select! {
        () = core.readiness_gates.wait(Gate::Synced) => {}
        () = cluster.until_catalog_first() => {}
    }
}

/// Waits until the agent is ready, and all dependencies are available. An error names the missing
/// one.
pub(super) async fn wait(core: &TaskContext, cluster: &Cluster, spec: &AppSpec) -> Result<()> {
    // Templates that read keys keep `Gate::Rendered` closed, and the app's requests are forwarded.
    let needs_keys = !spec.env.is_empty() || spec.before.iter().any(|step| step.lock.is_some());
    let is_waived = |gate: Gate| gate == Gate::Synced && !needs_keys && cluster.awaits_keys();
    let within = spec.wait_timeout;
    let mut waiting = None;
    let all = async {
        for gate in Gate::ALL {
            if gate == Gate::Synced && !needs_keys {
                until_has_catalog(core, cluster).await;
            } else {
                core.readiness_gates.wait(gate).await;
            }
        }
        for dependency in &spec.wait_for {
            waiting = Some(dependency);
            wait_until_available(dependency, cluster).await;
        }
    };
    if timeout(within, all).await.is_ok() {
        return Ok(());
    }
    let closed = core.readiness_gates.closed().into_iter().find(|gate| !is_waived(*gate));
    let missing = match (closed, waiting) {
        (Some(gate), _) => format!("{}{}", describe(gate), reason(core, gate)),
        (None, Some(Dependency::Service(service))) => {
            match cluster.snapshot().require_service(service) {
                Ok(()) => format!("service {service} has no healthy instance"),
                Err(why) => why.to_string(),
            }
        }
        (None, Some(Dependency::Address(address))) => format!("{address} accepts no connection"),
        (None, None) => "the agent was not ready".to_owned(),
    };
    bail!("the command was not started after {}: {missing}", human_duration(within))
}

/// Puts those of the agent's own instances in service without which the app may never start: the
/// ones that it waits for, and the ones that its files list, such as a list of peers.
pub(super) async fn release_own(
    listing: &Listing,
    source: &InputSource,
    dependencies: &[Dependency],
) -> ! {
    listing.gates.wait(Gate::Registered).await;
    for dependency in dependencies {
        if let Dependency::Service(name) = dependency {
            listing.release(Some(Folded::new(name))).await;
        }
    }
    let mut files = source.files.clone();
    loop {
        for name in source.services() {
            listing.release(Some(name)).await;
        }
        if files.changed().await.is_err() {
            pending::<!>().await;
        }
    }
}

/// Waits until the files have those of the agent's own instances that they list. Otherwise they would
/// change just after the start, and the app would be restarted, or get a signal before it handles it.
pub(super) async fn list_own(listing: &Listing, source: &InputSource) {
    if listing.is_empty() {
        return;
    }
    // A template that lists all services reads the agent's own only after their registration.
    source.caught_up().await;
    let services = source.services();
    if !listing.has_instance_of(&services) {
        return;
    }
    for name in &services {
        listing.release(Some(name.clone())).await;
    }
    listing.until_released(&services).await;
    source.caught_up().await;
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
        return format!(": {}", remora_admin::closed_reason(core, gate));
    }
    let entries = core.status_board.entries();
    let is_cause = |subject: &str| {
        let subject = Subject::parse(subject);
        !matches!(subject, Subject::File(_) | Subject::Reload(_) | Subject::Plain(super::SUBJECT))
    };
    let cause =
        entries.iter().find(|(subject, entry)| entry.level != Level::Ok && is_cause(subject));
    cause.map(|(subject, entry)| format!(": {subject}: {}", entry.text)).unwrap_or_default()
}

async fn wait_until_available(dependency: &Dependency, cluster: &Cluster) {
    match dependency {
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
