//! Supervises the app: waits for its dependencies, runs its steps, starts and restarts it.

use std::collections::BTreeMap;
use std::future::pending;

use anyhow::{Context as _, Error, Result};
use rustix::process::Signal;
use tokio::sync::watch;

use crate::agent::Agent;
use crate::cluster::Cluster;
use crate::lifecycle::{Level, TaskContext, process};
use crate::replica::Watch;

use super::changes::Changes;
use super::command::Running;
use super::environment::{arrived, topics, variables};
use super::relayed::Relayed;
use super::{AppSpec, OnChange, SUBJECT, Step, needs};

const NOT_STARTED: &str = "the command was not started";

/// Why supervision of the app has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Over {
    /// The app has exited by itself, with this exit code.
    Ended(u8),
    /// A signal or a control request asks the app to stop.
    Told,
}

/// The supervisor of the app and its steps.
pub(super) struct Life<'s> {
    pub(super) spec: &'s AppSpec,
    cluster: Cluster,
    core: TaskContext,
    files: watch::Receiver<u64>,
    relayed: Relayed,
    /// The subscription to the keys behind the variables. It makes an agent with policies replicate
    /// these keys.
    keys: Option<Watch>,
    /// The step or the command that runs now.
    pub(super) running: Option<Running>,
    /// True once the app itself has been started, so that it may have clients.
    pub(super) serves: bool,
}

impl<'s> Life<'s> {
    pub(super) fn new(agent: &Agent, spec: &'s AppSpec) -> Result<Life<'s>> {
        Ok(Life {
            spec,
            cluster: agent.cluster.clone(),
            core: agent.core.clone(),
            files: agent.files.changes(),
            relayed: Relayed::listen()?,
            keys: None,
            running: None,
            serves: false,
        })
    }

    /// Runs the app until it exits, or until it has to be stopped. If the future is cancelled, the
    /// process in `running` may still be alive.
    pub(super) async fn run(&mut self) -> Result<Over> {
        let AppSpec { wait_for, wait_timeout, env, before, command, once, .. } = self.spec;
        if command.is_empty() && !once {
            return pending().await;
        }
        self.show(Level::Warning, "the command waits for its files and services");
        let ready = needs::wait(&self.core, &self.cluster, wait_for, *wait_timeout);
        tokio::select! {
            ready = ready => ready.map_err(Error::msg)?,
            () = asked_to_stop(&mut self.relayed, self.spec) => return Ok(Over::Told),
        }
        let keys = self.keys.insert(self.cluster.watch(topics(env)));
        tokio::select! {
            held = arrived(&self.cluster, keys, env) => held.context(NOT_STARTED)?,
            () = asked_to_stop(&mut self.relayed, self.spec) => return Ok(Over::Told),
        }
        let variables = variables(&self.cluster.snapshot(), env);
        for step in before {
            self.show(Level::Warning, &format!("the command waits for {}", step.command.join(" ")));
            match self.step(step, &variables).await? {
                Over::Ended(0) => {}
                over => return Ok(over),
            }
        }
        if command.is_empty() {
            return Ok(Over::Ended(0));
        }
        // The command starts with the files and variables as they are now.
        self.files.mark_unchanged();
        let changes = Changes::new(&self.cluster, self.files.clone(), self.spec);
        self.start(&changes.variables)?;
        self.supervise(changes).await
    }

    fn start(&mut self, variables: &BTreeMap<String, String>) -> Result<()> {
        self.running = Some(Running::start(&self.spec.command, self.spec, variables)?);
        self.serves = true;
        self.show(Level::Ok, "the command runs");
        Ok(())
    }

    async fn supervise(&mut self, mut changes: Changes) -> Result<Over> {
        let on_change = self.spec.on_change;
        loop {
            let Some(running) = &mut self.running else { return Ok(Over::Told) };
            tokio::select! {
                status = running.wait() => return Ok(Over::Ended(process::exit_code(status?))),
                signal = self.relayed.next() => {
                    if signal == self.spec.ending.signal {
                        return Ok(Over::Told);
                    }
                    running.tell(signal);
                }
                variables = changes.next(), if on_change != OnChange::Nothing => {
                    if let OnChange::Signal(signal) = on_change {
                        running.tell(signal);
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
                Over::Ended(ended) if code == 0 => code = ended,
                Over::Ended(_) => {}
                Over::Told => break,
            }
        }
        Ok(code)
    }

    async fn step(&mut self, step: &Step, variables: &BTreeMap<String, String>) -> Result<Over> {
        // A step need not know the app's signal.
        let started = Running::start(&step.argv(), self.spec, variables)?.ended_by(Signal::TERM);
        let running = self.running.insert(started);
        let status = tokio::select! {
            status = running.wait() => status?,
            () = asked_to_stop(&mut self.relayed, self.spec) => return Ok(Over::Told),
        };
        self.running = None;
        if !status.success() {
            tracing::error!(command = step.command.join(" "), "the step has failed: {status}");
        }
        Ok(Over::Ended(process::exit_code(status)))
    }

    fn show(&self, level: Level, text: &str) {
        self.core.status_board.set(SUBJECT, level, text);
    }
}

/// Waits for the app's stop signal. Other signals are dropped, because the app is not running.
async fn asked_to_stop(relayed: &mut Relayed, spec: &AppSpec) {
    while relayed.next().await != spec.ending.signal {}
}
