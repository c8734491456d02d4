//! Commands that run before the app, after it, and whenever a service changes. Commands that need
//! the cluster are wrapped in `remora lock` or `remora watch`, which call this agent.

use std::process::ExitStatus;
use std::time::Duration;

use anyhow::Result;
use futures::future::join_all;
use tokio::time::sleep;

use remora_cluster::Cluster;
use remora_config::{AppSpec, ServiceWatch, Step};
use remora_lifecycle::process::{SELF, Scope, Stop, TerminalAccess};
use remora_lifecycle::{Backoff, Signal, TaskContext};

use super::command;
use super::dependencies::until_has_catalog;
use super::environment::KeyVariables;

/// Minimum and maximum backoff before a watch command is restarted.
const RESTART_BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// Returns the arguments with which the step runs.
pub(super) fn argv(step: &Step) -> Vec<String> {
    match &step.lock {
        Some(lock) => wrap_in_remora(&["lock", lock], &step.command.0),
        None => step.command.0.clone(),
    }
}

/// Returns how the step is stopped. It need not know the app's signal.
pub(super) fn stop(step: &Step, grace: Duration) -> Stop {
    // `remora lock` passes the signal on.
    let scope = if step.lock.is_some() { Scope::Command } else { Scope::Tree };
    Stop { signal: Signal::TERM, scope, grace }
}

fn wrap_in_remora(arguments: &[&str], command: &[String]) -> Vec<String> {
    let own = [&[SELF], arguments, &["--"]].concat();
    own.into_iter().map(str::to_owned).chain(command.iter().cloned()).collect()
}

/// Runs the commands that watch services. Never returns.
pub(super) async fn watch_services(spec: &AppSpec, core: &TaskContext, cluster: &Cluster) {
    until_has_catalog(core, cluster).await;
    join_all(spec.watch.iter().map(|watch| run_watch(spec, watch))).await;
    std::future::pending().await
}

async fn run_watch(spec: &AppSpec, watch: &ServiceWatch) {
    let argv = wrap_in_remora(&["watch", "service", &watch.service], &watch.command.0);
    let mut backoff = Backoff::new(RESTART_BACKOFF.0, RESTART_BACKOFF.1);
    loop {
        let ended = run_in_background(&argv, spec).await;
        let why = ended.map_or_else(|error| format!("{error:#}"), |status| status.to_string());
        let delay = backoff.next_delay();
        tracing::warn!(service = watch.service, %why, retry_in = ?delay, "the watch has exited");
        sleep(delay).await;
    }
}

async fn run_in_background(argv: &[String], spec: &AppSpec) -> Result<ExitStatus> {
    let stop = Stop { signal: Signal::TERM, scope: Scope::Tree, grace: spec.stop.grace };
    let mut command = command::build(argv, stop, spec, &KeyVariables::default())?;
    command.terminal = TerminalAccess::None;
    let mut tree = command::start(command).await?;
    tree.exited().await;
    Ok(tree.stop().await)
}
