//! Commands that run before the app, after it, and whenever a service changes. Commands that need
//! the cluster are wrapped in `remora lock` or `remora watch`, which call this agent.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use remora_lifecycle::{Backoff, Gate, ReadinessGates};

use super::command::RunningCommand;
use super::{AppSpec, ServiceWatch, Step};

/// This program, even if its file has been replaced since.
const SELF: &str = "/proc/self/exe";
/// Minimum and maximum backoff before a watch command is restarted.
const RESTART_BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

impl Step {
    /// Returns the arguments with which the step runs.
    pub(super) fn argv(&self) -> Vec<String> {
        match &self.lock {
            Some(lock) => wrap_in_remora(&["lock", lock], &self.command),
            None => self.command.clone(),
        }
    }
}

fn wrap_in_remora(arguments: &[&str], command: &[String]) -> Vec<String> {
    let own = [&[SELF], arguments, &["--"]].concat();
    own.into_iter().map(str::to_owned).chain(command.iter().cloned()).collect()
}

/// Runs the commands that watch services. Never returns.
pub(super) async fn watch_services(spec: &AppSpec, gates: &ReadinessGates) {
    gates.wait(Gate::Synced).await;
    join_all(spec.watch.iter().map(|watch| run_watch(spec, watch))).await;
    std::future::pending().await
}

async fn run_watch(spec: &AppSpec, watch: &ServiceWatch) {
    let argv = wrap_in_remora(&["watch", "service", &watch.service], &watch.command);
    let mut backoff = Backoff::new(RESTART_BACKOFF.0, RESTART_BACKOFF.1);
    loop {
        let ended = match RunningCommand::start(&argv, spec, &BTreeMap::new()) {
            Ok(mut running) => running.wait().await.map_err(Into::into),
            Err(error) => Err(error),
        };
        let why = ended.map_or_else(|error| error.to_string(), |status| status.to_string());
        let delay = backoff.next_delay();
        tracing::warn!(service = watch.service, %why, retry_in = ?delay, "the watch has ended");
        sleep(delay).await;
    }
}
