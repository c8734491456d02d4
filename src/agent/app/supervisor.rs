//! Supervises the app: waits for its dependencies, runs its steps, starts and restarts it.

use std::collections::BTreeMap;
use std::future::pending;

use anyhow::{Context as _, Error, Result};
use rustix::process::Signal;
use tokio::sync::watch;

use remora_cluster::Cluster;
use remora_lifecycle::{Level, TaskContext, process};
use remora_replica::Watch;

use super::changes::Changes;
use super::command::RunningCommand;
use super::environment::{topics, variables, wait_until_held};
use super::forwarded_signals::ForwardedSignals;
use super::{AppSpec, OnChange, SUBJECT, Step, dependencies};
use crate::agent::Agent;

const NOT_STARTED: &str = "the command was not started";

/// Why supervision of the app has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Termination {
    /// The app has exited by itself, with this exit code.
    Exited(u8),
    /// A signal or a control request asks the app to stop.
    StopRequested,
}

/// The supervisor of the app and its steps.
pub(super) struct Supervisor<'s> {
    pub(super) spec: &'s AppSpec,
    cluster: Cluster,
    core: TaskContext,
    files: watch::Receiver<u64>,
    signals: ForwardedSignals,
    /// The subscription to the keys behind the variables. It makes an agent with policies replicate
    /// these keys.
    keys: Option<Watch>,
    /// The step or the command that runs now.
    pub(super) running: Option<RunningCommand>,
    /// True once the app itself has been started, so that it may have clients.
    pub(super) has_started: bool,
}

impl<'s> Supervisor<'s> {
    pub(super) fn new(agent: &Agent, spec: &'s AppSpec) -> Result<Supervisor<'s>> {
        Ok(Supervisor {
            spec,
            cluster: agent.cluster.clone(),
            core: agent.core.clone(),
            files: agent.files.changes(),
            signals: ForwardedSignals::listen()?,
            keys: None,
            running: None,
            has_started: false,
        })
    }

    /// Runs the app until it exits, or until it has to be stopped. If the future is cancelled, the
    /// process in `running` may still be alive.
    pub(super) async fn run(&mut self) -> Result<Termination> {
        let AppSpec { wait_for, wait_timeout, env, before, command, once, .. } = self.spec;
        if command.is_empty() && !once {
            return pending().await;
        }
        self.set_status(Level::Warning, "the command waits for its files and services");
        let ready = dependencies::wait(&self.core, &self.cluster, wait_for, *wait_timeout);
        tokio::select! {
            ready = ready => ready.map_err(Error::msg)?,
            () = wait_for_stop_signal(&mut self.signals, self.spec) => {
                return Ok(Termination::StopRequested);
            }
        }
        let keys = self.keys.insert(self.cluster.watch(topics(env)));
        tokio::select! {
            held = wait_until_held(&self.cluster, keys, env) => held.context(NOT_STARTED)?,
            () = wait_for_stop_signal(&mut self.signals, self.spec) => {
                return Ok(Termination::StopRequested);
            }
        }
        let variables = variables(&self.cluster.snapshot(), env);
        for step in before {
            self.set_status(
                Level::Warning,
                &format!("the command waits for {}", step.command.join(" ")),
            );
            match self.step(step, &variables).await? {
                Termination::Exited(0) => {}
                termination => return Ok(termination),
            }
        }
        if command.is_empty() {
            return Ok(Termination::Exited(0));
        }
        // The command starts with the files and variables as they are now.
        self.files.mark_unchanged();
        let changes = Changes::new(&self.cluster, self.files.clone(), self.spec);
        self.start(&changes.variables)?;
        self.supervise(changes).await
    }

    fn start(&mut self, variables: &BTreeMap<String, String>) -> Result<()> {
        self.running = Some(RunningCommand::start(&self.spec.command, self.spec, variables)?);
        self.has_started = true;
        self.set_status(Level::Ok, "the command runs");
        Ok(())
    }

    async fn supervise(&mut self, mut changes: Changes) -> Result<Termination> {
        let on_change = self.spec.on_change;
        loop {
            let Some(running) = &mut self.running else { return Ok(Termination::StopRequested) };
            tokio::select! {
                status = running.wait() => {
                    return Ok(Termination::Exited(process::exit_code(status?)));
                }
                signal = self.signals.next() => {
                    if signal == self.spec.stop.signal {
                        return Ok(Termination::StopRequested);
                    }
                    running.send_signal(signal);
                }
                variables = changes.next(), if on_change != OnChange::Nothing => {
                    if let OnChange::Signal(signal) = on_change {
                        running.send_signal(signal);
                        continue;
                    }
                    tracing::info!("restarting the command: its config has changed");
                    running.end().await;
                    self.start(&variables)?;
                }
            }
        }
    }

    /// Runs the steps after the app. Returns the exit code of the first one that fails.
    pub(super) async fn finish(&mut self) -> Result<u8> {
        let variables = variables(&self.cluster.snapshot(), &self.spec.env);
        let mut code = 0;
        for step in &self.spec.after {
            match self.step(step, &variables).await? {
                Termination::Exited(ended) if code == 0 => code = ended,
                Termination::Exited(_) => {}
                Termination::StopRequested => break,
            }
        }
        Ok(code)
    }

    async fn step(
        &mut self,
        step: &Step,
        variables: &BTreeMap<String, String>,
    ) -> Result<Termination> {
        // A step need not know the app's signal.
        let started = RunningCommand::start(&step.argv(), self.spec, variables)?
            .with_stop_signal(Signal::TERM);
        let running = self.running.insert(started);
        let status = tokio::select! {
            status = running.wait() => status?,
            () = wait_for_stop_signal(&mut self.signals, self.spec) => {
                return Ok(Termination::StopRequested);
            }
        };
        self.running = None;
        if !status.success() {
            tracing::error!(command = step.command.join(" "), "the step has failed: {status}");
        }
        Ok(Termination::Exited(process::exit_code(status)))
    }

    fn set_status(&self, level: Level, text: &str) {
        self.core.status_board.set(SUBJECT, level, text);
    }
}

/// Waits for the app's stop signal. Other signals are dropped, because the app is not running.
async fn wait_for_stop_signal(signals: &mut ForwardedSignals, spec: &AppSpec) {
    while signals.next().await != spec.stop.signal {}
}
