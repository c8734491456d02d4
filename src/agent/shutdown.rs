//! Stops the agent.
//!
//! A stop never changes the health of the agent's apps: they stay listed for the node's TTL, within
//! which the next process takes over. Only a drain or a check does. Whatever knows that the apps end
//! too drains first: `remora run`, the shutdown of a host, the hook of a pod. The stop then removes
//! what the drain has already taken out of service.

use std::collections::BTreeSet;
use std::os::unix::process::CommandExt as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use tokio::time::sleep;

use remora_lifecycle::{Gate, TaskContext, process, run_blocking};
use remora_model::Source;
use remora_registration::{RegistrationError, is_drained};
use remora_telemetry::flush_outputs;

use super::{Agent, REJOINING, Signals, port_users};

/// The time for open requests to end when the agent stops, before they are cut off. It includes the
/// time in which the upstreams drain, but at least `DRAIN_MIN` is left after that.
pub(super) const DRAIN: Duration = Duration::from_secs(10);
const DRAIN_MIN: Duration = Duration::from_secs(1);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a sidecar without upstreams waits for its app to exit.
const APP_EXIT_TIMEOUT: Duration = Duration::from_secs(8);
/// Interval at which a sidecar checks whether its app has exited.
const APP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What a stopping agent knows about the apps that use it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Apps {
    MayRun,
    /// None is left to wait for, or to keep listed.
    Ended,
}

impl Agent {
    /// Stops the agent, which runs no app. A second signal ends it at once.
    pub async fn stop(self) {
        self.stop_once(Apps::MayRun).await;
    }

    /// Replaces this process by a new agent, unless a signal stops it first. Nothing that the agent
    /// holds, such as indexes, ids and certificates, is valid in another cluster.
    pub(super) async fn restart(mut self, signals: &mut Signals) -> Result<u8> {
        tracing::warn!("the servers were reinstalled: restarting to join the new cluster");
        self.withdraws = false;
        let closed = async {
            self.close(Apps::Ended).await;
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

    pub(super) async fn stop_once(self, apps: Apps) {
        self.unit_state.stopping();
        let Ok(mut again) = Signals::listen() else { return self.close(apps).await };
        if again.or(self.close(apps)).await.is_none() {
            tracing::warn!("second stop signal: closing open connections");
        }
    }

    async fn close(self, apps: Apps) {
        let begun = Instant::now();
        match apps {
            Apps::MayRun => {
                let is_drained = self.finish_requests().await;
                // An app's last registration or report must come before the agent's last write. The
                // node's TTL runs from that write, so nothing slow may follow it.
                self.close_frontends(begun).await;
                if is_drained {
                    self.update_catalog(self.withdraw()).await;
                } else {
                    self.update_catalog(self.registration.suspend(&self.cluster)).await;
                }
            }
            Apps::Ended => {
                self.update_catalog(self.withdraw()).await;
                self.close_frontends(begun).await;
            }
        }
        stop_tasks(&self.presence, "checks and registrations", CLOSE_TIMEOUT).await;
        stop_tasks(&self.core, "the cluster's tasks", CLOSE_TIMEOUT).await;
        self.traces.stop().await;
        tracing::info!("stopped");
    }

    /// Lets the calls of local apps end. Returns whether the node is drained then.
    async fn finish_requests(&self) -> bool {
        // With a socket store, new clients can wait for the next process. After a drain none may come.
        let hands_over = self.sockets.is_available() && !self.is_drained();
        if !hands_over {
            self.serve_while_used().await;
        }
        self.registration.stop_probes().await;
        if hands_over {
            self.upstreams.hand_over().await;
        }
        self.is_drained()
    }

    async fn close_frontends(&self, begun: Instant) {
        let rest = DRAIN.saturating_sub(begun.elapsed()).max(DRAIN_MIN);
        stop_tasks(&self.frontends, "open requests", rest).await;
        stop_tasks(&self.dns, "DNS", CLOSE_TIMEOUT).await;
    }

    fn is_drained(&self) -> bool {
        let state = self.registration.with_pending(self.cluster.snapshot());
        is_drained(&state, &self.cluster.name().folded())
    }

    /// Returns once the local apps no longer need the upstreams to finish their work.
    async fn serve_while_used(&self) {
        let (begun, app_ports) = (Instant::now(), self.app_ports());
        self.upstreams.drained(|| port_users::are_used(&app_ports)).await;
        while port_users::are_used(&app_ports) && begun.elapsed() < APP_EXIT_TIMEOUT {
            sleep(APP_POLL_INTERVAL).await;
        }
    }

    async fn withdraw(&self) -> Result<(), RegistrationError> {
        // A pod never returns, so nothing of its node has to wait for a next start.
        if self.is_sidecar && self.cluster.cluster_status().role.follows() {
            self.core.readiness_gates.open(Gate::Withdrawing);
            return self.registration.leave().await;
        }
        self.registration.withdraw().await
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

async fn stop_tasks(context: &TaskContext, what: &str, timeout: Duration) {
    context.shutdown.begin();
    if !context.tasks.join(timeout).await {
        tracing::warn!("{what} did not stop in {timeout:?}");
    }
}
