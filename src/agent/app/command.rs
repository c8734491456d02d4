//! A child process of `remora run`: starts, signals and stops it.

use std::collections::BTreeMap;
use std::io;
use std::process::ExitStatus;

use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::Child;
use tokio::time::timeout;

use remora_lifecycle::{orphans, process};

use super::{AppSpec, StopSettings};

/// The variable by which `remora` finds the agent.
const API: &str = "REMORA_HTTP_ADDR";

/// A running command. It is killed when this is dropped.
pub(super) struct RunningCommand {
    child: Child,
    stop: StopSettings,
    _claim: orphans::ChildClaim,
}

impl RunningCommand {
    /// Starts a program with the app's environment.
    pub(super) fn start(
        argv: &[String],
        spec: &AppSpec,
        variables: &BTreeMap<String, String>,
    ) -> Result<RunningCommand> {
        let (program, arguments) = argv.split_first().context("there is no command")?;
        let mut command = process::command(program);
        if spec.clean_env {
            command.env_clear();
            command.envs(std::env::vars_os().filter(|(name, _)| name == "PATH"));
        }
        if let Some(api) = &spec.api {
            command.env(API, api);
        }
        command.args(arguments).envs(variables).kill_on_drop(true);
        if spec.stop.group {
            command.process_group(0);
        }
        let (child, claim) =
            orphans::spawn(&mut command).with_context(|| format!("cannot start {program}"))?;
        tracing::info!(%program, pid = child.id(), "command started");
        Ok(RunningCommand { child, stop: spec.stop, _claim: claim })
    }

    /// Sets the signal that stops the command.
    pub(super) fn with_stop_signal(mut self, signal: Signal) -> RunningCommand {
        self.stop.signal = signal;
        self
    }

    /// Waits for the command's exit status. Later calls return the same status. Cancel safe.
    pub(super) async fn wait(&mut self) -> io::Result<ExitStatus> {
        self.child.wait().await
    }

    pub(super) fn send_signal(&self, signal: Signal) {
        let pid = self.child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
        if let Some(pid) = pid {
            // It may have ended just now.
            let _ = match self.stop.group {
                true => kill_process_group(pid, signal),
                false => kill_process(pid, signal),
            };
        }
    }

    /// Ends the command with its signal, and with SIGKILL after `grace`.
    pub(super) async fn end(&mut self) -> Option<ExitStatus> {
        let StopSettings { signal, grace, .. } = self.stop;
        self.send_signal(signal);
        if let Ok(ended) = timeout(grace, self.wait()).await {
            return ended.ok();
        }
        tracing::warn!("the command has not ended within {grace:?}: it is killed");
        self.kill().await
    }

    pub(super) async fn kill(&mut self) -> Option<ExitStatus> {
        self.send_signal(Signal::KILL);
        self.wait().await.ok()
    }
}
