//! Runs the app, and shuts down in order: drains the app cluster-wide, stops the app, then the
//! agent.

use std::time::Duration;

use anyhow::Result;

use remora_config::AppSpec;
use remora_lifecycle::{Gate, Signal, process};

use super::foreground::{Foreground, Termination};
use super::forwarded_signals::ForwardedSignals;
use super::steps::watch_services;
use super::supervisor::Supervisor;
use crate::agent::shutdown::Apps;
use crate::agent::{Agent, ConfigSource, Signals};

impl Agent {
    /// Runs the app until it ends, or until a signal stops both. Returns the exit code of the app.
    pub async fn run_app(
        mut self,
        spec: &AppSpec,
        source: &ConfigSource,
        signals: &mut Signals,
        forwarded: ForwardedSignals,
    ) -> Result<u8> {
        let mut supervisor = Supervisor::new(&self, spec, forwarded);
        let (core, cluster) = (self.core.clone(), self.cluster.clone());
        let termination = tokio::select! {
            termination = supervisor.run() => termination,
            // The agent was told to stop, or cannot go on.
            result = self.run(source, signals) => result.map(|_| Termination::StopRequested),
            () = watch_services(spec, &core, &cluster) => Ok(Termination::StopRequested),
        };
        self.unit_state.stopping();
        supervisor.has_started |= supervisor.foreground.finish_start().await.unwrap_or(false);
        // The `after` steps are skipped if a `before` step failed, or if a stop came before the app
        // had started.
        let has_run = supervisor.has_started || matches!(termination, Ok(Termination::Exited(0)));
        let is_serving = spec.command.is_empty() && !spec.once;
        let foreground = &mut supervisor.foreground;
        if foreground.is_running() {
            self.upstreams.keep_local_instances();
        }
        if supervisor.has_started {
            if !matches!(termination, Ok(Termination::Exited(_))) {
                // A second signal skips the drain.
                signals.or(foreground.during(self.drain(spec.drain))).await;
            } else if foreground.has_leftovers() || !spec.after.is_empty() {
                // What follows may take long, and nobody serves meanwhile.
                signals.or(self.drain(Duration::ZERO)).await;
            }
        }
        let code = stop(foreground, signals).await;
        let ended = termination.map(|termination| match termination {
            Termination::Exited(code) => code,
            Termination::StopRequested if is_serving => 0,
            Termination::StopRequested => code.unwrap_or(process::exit_code_of(Signal::TERM)),
        });
        let mut after = Ok(0);
        if has_run {
            after = signals.or(supervisor.finish()).await.unwrap_or_else(|| {
                tracing::warn!("a signal stops the steps after the app");
                Ok(process::exit_code_of(Signal::TERM))
            });
            stop(&mut supervisor.foreground, signals).await;
        }
        drop(supervisor);
        // Without an app here, others may still use the upstreams.
        self.stop_once(if is_serving { Apps::MayRun } else { Apps::Ended }).await;
        match (ended, after) {
            (Ok(0), after) => after,
            (ended, Err(error)) => {
                tracing::error!("a step after the app could not run: {error:#}");
                ended
            }
            (ended, Ok(_)) => ended,
        }
    }

    async fn drain(&self, pause: Duration) {
        if self.withdraws && !self.listing.is_empty() {
            self.core.readiness_gates.open(Gate::Withdrawing);
            self.listing.drain(pause).await;
        }
    }
}

/// Stops the current command, if there is one, and returns its exit code. A further signal kills it.
async fn stop(foreground: &mut Foreground, signals: &mut Signals) -> Option<u8> {
    let status = match signals.or(foreground.stop_unless_requested()).await {
        Some(Some(status)) => Some(status),
        Some(None) | None => foreground.kill().await,
    };
    status.map(process::exit_code)
}
