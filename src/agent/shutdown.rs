//! Stops the agent, and decides what that means for its apps in the catalog.

use std::collections::BTreeSet;
use std::os::unix::process::CommandExt as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use futures::future::maybe_done;
use tokio::time::{sleep, timeout};

use remora_lifecycle::{Gate, process, run_blocking};
use remora_model::Source;
use remora_registration::{RegistrationError, is_drained};
use remora_telemetry::flush_outputs;

use super::{Agent, REJOINING, Signals, port_users};

/// The time for open requests to end when the agent stops, before they are cut off. It includes the
/// time in which the upstreams drain, but at least `DRAIN_MIN` is left after that.
const DRAIN: Duration = Duration::from_secs(10);
const DRAIN_MIN: Duration = Duration::from_secs(1);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a sidecar without upstreams waits for its app to exit.
const APP_EXIT_TIMEOUT: Duration = Duration::from_secs(8);
/// Interval at which a sidecar checks whether its app has exited.
const APP_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Agent {
    /// Stops the agent. It goes on serving while local apps may still work and call upstreams. Then
    /// it closes everything in reverse order. A second signal ends it at once.
    pub async fn stop(self) {
        self.stop_once(true).await;
    }

    /// Replaces this process by a new agent, unless a signal stops it first. Nothing that the agent
    /// holds, such as indexes, ids and certificates, is valid in another cluster.
    pub(super) async fn restart(mut self, signals: &mut Signals) -> Result<u8> {
        tracing::warn!("the servers were reinstalled: restarting to join the new cluster");
        self.withdraws = false;
        let closed = async {
            self.close(false).await;
            process::stop_all_trees();
            run_blocking(flush_outputs).await
        };
        if signals.or(closed).await.is_none() {
            return Ok(0);
        }
        let mut command = std::process::Command::new(std::env::current_exe()?);
        command.args(std::env::args_os().skip(1)).env(REJOINING, "1");
        Err(command.exec()).context("cannot restart the agent")
    }

    /// `has_clients` is false once the app has exited: no client of the upstreams is left to wait
    /// for.
    pub(super) async fn stop_once(self, has_clients: bool) {
        self.unit_state.stopping();
        let Ok(mut again) = Signals::listen() else { return self.close(has_clients).await };
        if again.or(self.close(has_clients)).await.is_none() {
            tracing::warn!("second stop signal: closing open connections");
        }
    }

    async fn close(self, has_clients: bool) {
        let begun = Instant::now();
        let app_ports = self.app_ports();
        let drained = async {
            if has_clients {
                self.upstreams.drained(|| port_users::are_used(&app_ports)).await;
                while port_users::are_used(&app_ports) && begun.elapsed() < APP_EXIT_TIMEOUT {
                    sleep(APP_POLL_INTERVAL).await;
                }
            }
        };
        let is_drained = is_drained(&self.cluster.snapshot(), &self.cluster.name().folded());
        let follows = self.cluster.cluster_status().role.follows();
        // Without claims, only a withdrawal frees the name for the next process.
        let can_suspend = !follows || self.cluster.snapshot().has_claims();
        let may_stay = has_clients && !is_drained && can_suspend && !self.listing.is_empty();
        // Ports that are closed from the start may be in another network namespace.
        let sees_apps =
            !app_ports.is_empty() && (self.is_sidecar || port_users::are_used(&app_ports));
        let apps_run = || may_stay && (!sees_apps || port_users::have_listener(&app_ports));
        let mut drained = std::pin::pin!(maybe_done(drained));
        // The upstreams must keep the instances that a withdrawal removes.
        self.upstreams.keep_instances();
        if self.is_sidecar && follows && is_drained {
            // The pod is being deleted. Its app keeps its locks for as long as it may work.
            drained.await;
            self.core.readiness_gates.open(Gate::Withdrawing);
            self.update_catalog(self.registration.leave()).await;
        } else {
            while apps_run() && timeout(APP_POLL_INTERVAL, &mut drained).await.is_err() {}
            let update = async {
                match apps_run() {
                    true => self.registration.suspend(&self.cluster).await,
                    false => self.registration.withdraw().await,
                }
            };
            tokio::join!(drained, self.update_catalog(update));
        }
        self.frontends.shutdown.begin();
        let rest = DRAIN.saturating_sub(begun.elapsed()).max(DRAIN_MIN);
        if !self.frontends.tasks.join(rest).await {
            tracing::warn!("requests still running after {rest:?} were aborted");
        }
        self.core.shutdown.begin();
        if !self.core.tasks.join(CLOSE_TIMEOUT).await {
            tracing::warn!("the cluster's tasks did not stop in {CLOSE_TIMEOUT:?}");
        }
        self.traces.stop().await;
        tracing::info!("stopped");
    }

    /// Returns the ports of the apps that a sidecar waits for at shutdown, because a pod's
    /// containers are stopped together. Empty if the agent is not PID 1 of a container. Such an
    /// agent may be restarted alone, while its apps keep running.
    fn app_ports(&self) -> BTreeSet<u16> {
        if std::process::id() != 1 {
            return BTreeSet::new();
        }
        let (node, state) = (self.cluster.name().folded(), self.cluster.snapshot());
        let apps = state.instances_on_node(&node).filter(|row| row.source != Source::System);
        apps.filter_map(|row| u16::try_from(row.def.port).ok()).filter(|port| *port > 0).collect()
    }

    async fn update_catalog(
        &self,
        withdrawal: impl Future<Output = Result<(), RegistrationError>>,
    ) {
        if !self.withdraws || self.core.shutdown.has_begun() {
            return;
        }
        tokio::select! {
            withdrawn = withdrawal => if let Err(error) = withdrawn {
                let text = "cannot withdraw the registrations: the node will expire";
                tracing::warn!(%error, "{text}");
            },
            // If a whole cluster is stopped, its last server and the edges find no leader.
            () = self.cluster.until_cut_off() => {
                tracing::info!("stopping without leaving the cluster: no quorum");
            }
        }
    }
}
