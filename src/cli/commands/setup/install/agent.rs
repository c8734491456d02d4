//! Controls the packaged agent, through systemd and its control socket.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::time::sleep;

use remora_admin_api::{AgentStatus, BoardEntry};
use remora_client::{Client, Probe};
use remora_text::errors::error_message;

use super::readiness::{self, Outcome};
use super::{files, system};
use crate::cli::commands::ready::require_ready;
use crate::cli::connection::{CONTROL_SOCKET, open_control_socket};

pub(super) const UNIT: &str = "remora";
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long an edge may deny a service: a new join token or policy takes a moment to apply.
const DENIAL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How the agent gets to use new files.
#[derive(Debug, Clone, Copy)]
pub(super) enum Activation {
    Reload,
    Restart,
}

impl Activation {
    pub(super) fn by_systemd(self) -> Result<()> {
        let verb = match self {
            Activation::Reload => "reload",
            Activation::Restart => "restart",
        };
        system::run("systemctl", [verb, UNIT])
    }
}

pub(super) fn is_running() -> bool {
    system::succeeds("systemctl", ["is-active", UNIT])
}

pub(super) fn enable() -> Result<()> {
    if system::succeeds("systemctl", ["is-enabled", UNIT]) {
        return Ok(());
    }
    system::run("systemctl", ["enable", "--quiet", UNIT])
}

/// Prints `remora status`, without the variables of an administrator who installs on their own machine.
pub(super) fn print_status() -> Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    let address = format!("--http-addr=unix:{CONTROL_SOCKET}");
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    for name in names.filter(|name| name.starts_with("REMORA_") || name.starts_with("CONSUL_")) {
        command.env_remove(name);
    }
    system::check(command.args(["status", &address]))
}

pub(super) struct Agent(Client);

impl Agent {
    pub(super) fn connect() -> crate::cli::Result<Agent> {
        open_control_socket().map(Agent)
    }

    async fn status(&self) -> Option<AgentStatus> {
        Some(self.0.status().await.ok()?.value)
    }

    /// Returns an entry of the agent's status board.
    pub(super) async fn entry(&self, subject: &str) -> Option<BoardEntry> {
        self.status().await?.board?.into_iter().find(|entry| entry.subject == subject)
    }

    pub(super) async fn has_applied_config(&self) -> bool {
        readiness::has_applied_config(self.status().await.as_ref())
    }

    /// Reloads the agent if that suffices, and else restarts it. An error has the attempt that has failed.
    pub(super) async fn activate(&self) -> Result<Activation, (Activation, String)> {
        // A restart also retries a failed command at once.
        let may_reload = !files::needs_restart()
            && is_running()
            && require_ready(&self.0, false).await.is_ok()
            && self.status().await.is_some_and(|it| readiness::failed_files(&it).is_none());
        if may_reload {
            let rejected = |error| format!("the agent has rejected the config: {error}");
            self.0.reload().await.map_err(|error| (Activation::Reload, rejected(error)))?;
            if self.has_applied_config().await {
                return Ok(Activation::Reload);
            }
        }
        let restarted = Activation::Restart.by_systemd().and_then(|()| files::record_restart());
        restarted.map(|()| Activation::Restart).map_err(|error| {
            (
                Activation::Restart,
                format!("the agent cannot start ({error:#}): see journalctl -u {UNIT}"),
            )
        })
    }

    /// Waits until the installation has succeeded or failed. It is still pending after a timeout.
    pub(super) async fn await_outcome(&self) -> Outcome {
        let started = Instant::now();
        let mut first_denial = None;
        loop {
            let unready = require_ready(&self.0, false).await.err();
            if !is_running() {
                return Outcome::Failed(format!("the agent has exited: see journalctl -u {UNIT}"));
            }
            let unready = unready.map(|failure| error_message(&failure.error));
            match readiness::judge(unready, self.status().await.as_ref()) {
                Outcome::Pending(_) if started.elapsed() < TIMEOUT => sleep(POLL_INTERVAL).await,
                Outcome::Failed(why) if readiness::denies_service(&why) => {
                    if first_denial.get_or_insert_with(Instant::now).elapsed() >= DENIAL_TIMEOUT {
                        return Outcome::Failed(why);
                    }
                    sleep(POLL_INTERVAL).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Returns whether another server may stop, after waiting for that.
    pub(super) async fn await_failure_tolerance(&self) -> bool {
        let started = Instant::now();
        while self.0.probe(Probe::Startup).await.is_err() {
            if started.elapsed() >= TIMEOUT {
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
        true
    }
}
