//! Runs the app, and shuts down in order: drains the app cluster-wide, stops the app, then the
//! agent.

use std::time::Duration;

use anyhow::Result;
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use remora_lifecycle::process;
use remora_model::Source;

use super::AppSpec;
use super::steps::watch_services;
use super::supervisor::{Supervisor, Termination};
use crate::agent::{Agent, ConfigSource, Signals};

/// How long to wait until all agents know that the app is out of service. It takes milliseconds.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

impl Agent {
    /// Runs the app until it ends, or until a signal stops both. Returns the exit code of the app.
    pub async fn run_app(
        mut self,
        spec: &AppSpec,
        source: &ConfigSource,
        signals: &mut Signals,
    ) -> Result<u8> {
        let mut supervisor = Supervisor::new(&self, spec)?;
        let gates = self.core.readiness_gates.clone();
        let termination = tokio::select! {
            termination = supervisor.run() => termination,
            // The agent was told to stop, or cannot go on.
            result = self.run(source, signals) => result.map(|()| Termination::StopRequested),
            () = watch_services(spec, &gates) => Ok(Termination::StopRequested),
        };
        // The `after` steps are skipped if a `before` step failed, or if a stop came before the app
        // had started.
        let has_run = supervisor.has_started || matches!(termination, Ok(Termination::Exited(0)));
        let ended = match termination {
            Ok(Termination::Exited(code)) => {
                // The steps after the app may take long, and nobody serves meanwhile.
                if supervisor.has_started && !spec.after.is_empty() {
                    self.drain(Duration::ZERO).await;
                }
                Ok(code)
            }
            Ok(Termination::StopRequested) => Ok(self.stop_app(&mut supervisor, signals).await),
            Err(error) => {
                self.stop_app(&mut supervisor, signals).await;
                Err(error)
            }
        };
        let after = match has_run {
            true => signals.or(supervisor.finish()).await.unwrap_or(Ok(1)),
            false => Ok(0),
        };
        drop(supervisor);
        // Without an app here, others may still use the upstreams.
        match spec.command.is_empty() && !spec.once {
            true => self.stop().await,
            false => self.stop_after_app().await,
        }
        match (ended, after) {
            (Ok(0), after) => after,
            (ended, Err(error)) => {
                tracing::error!("a step after the app could not run: {error:#}");
                ended
            }
            (ended, Ok(_)) => ended,
        }
    }

    /// Drains the app, then stops it. The app can use its upstreams until it has exited. A second
    /// signal skips the drain, a third one kills the app.
    async fn stop_app(&mut self, supervisor: &mut Supervisor<'_>, signals: &mut Signals) -> u8 {
        let (spec, has_started) = (supervisor.spec, supervisor.has_started);
        let Some(running) = &mut supervisor.running else {
            let is_done = spec.command.is_empty() && !spec.once;
            return if is_done { 0 } else { process::exit_code_of(Signal::TERM) };
        };
        self.upstreams.keep_instances();
        if has_started {
            let drained = async {
                tokio::select! {
                    () = self.drain(spec.stop.drain) => {}
                    _ = running.wait() => {}
                }
            };
            signals.or(drained).await;
        }
        let ended = signals.or(running.end()).await;
        let status = match ended {
            Some(status) => status,
            None => running.kill().await,
        };
        supervisor.running = None;
        status.map_or(1, process::exit_code)
    }

    /// Waits until no agent sends new clients to the app, then for `pause`, so that clients in
    /// transit arrive.
    async fn drain(&self, pause: Duration) {
        let node = self.cluster.name().folded();
        let state = self.cluster.snapshot();
        let has_apps = state.instances_on_node(&node).any(|row| row.source != Source::System);
        if self.left || !has_apps {
            return;
        }
        let confirmed = async {
            match self.registration.drain().await {
                Ok(()) => self.cluster.reached_all().await,
                Err(error) => {
                    tracing::warn!(%error, "cannot take the app out of service before it ends");
                    false
                }
            }
        };
        tokio::select! {
            confirmed = timeout(CONFIRM_TIMEOUT, confirmed) => if confirmed != Ok(true) {
                tracing::warn!("not every agent has confirmed that the app is out of service");
            },
            () = self.cluster.until_cut_off() => return,
        }
        sleep(pause).await;
    }
}
