//! A child process of `remora run`: starts, signals and stops it.

use std::collections::BTreeMap;
use std::io;
use std::process::ExitStatus;

use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::Child;
use tokio::time::timeout;

use crate::lifecycle::{orphans, process};

use super::{AppSpec, Ending};

/// The variable by which `remora` finds the agent.
const API: &str = "REMORA_HTTP_ADDR";

/// A running command. It is killed when this is dropped.
pub(super) struct Running {
    child: Child,
    ending: Ending,
    _claim: orphans::ChildClaim,
}

impl Running {
    /// Starts a program with the app's environment.
    pub(super) fn start(
        argv: &[String],
        spec: &AppSpec,
        variables: &BTreeMap<String, String>,
    ) -> Result<Running> {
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
        if spec.ending.group {
            command.process_group(0);
        }
        let (child, claim) =
            orphans::spawn(&mut command).with_context(|| format!("cannot start {program}"))?;
        tracing::info!(%program, pid = child.id(), "command started");
        Ok(Running { child, ending: spec.ending, _claim: claim })
    }

    /// Sets the signal that stops the command.
    pub(super) fn ended_by(mut self, signal: Signal) -> Running {
        self.ending.signal = signal;
        self
    }

    /// Waits for the command's exit status. Later calls return the same status. Cancel safe.
    pub(super) async fn wait(&mut self) -> io::Result<ExitStatus> {
        self.child.wait().await
    }

    pub(super) fn tell(&self, signal: Signal) {
        let pid = self.child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
        if let Some(pid) = pid {
            // It may have ended just now.
            let _ = match self.ending.group {
                true => kill_process_group(pid, signal),
                false => kill_process(pid, signal),
            };
        }
    }

    /// Ends the command with its signal, and with SIGKILL after `grace`.
    pub(super) async fn end(&mut self) -> Option<ExitStatus> {
        let Ending { signal, grace, .. } = self.ending;
        self.tell(signal);
        if let Ok(ended) = timeout(grace, self.wait()).await {
            return ended.ok();
        }
        tracing::warn!("the command has not ended within {grace:?}: it is killed");
        self.kill().await
    }

    pub(super) async fn kill(&mut self) -> Option<ExitStatus> {
        self.tell(Signal::KILL);
        self.wait().await.ok()
    }
}
