//! Supervises the app: waits for its dependencies, runs its steps, and starts it.

use std::future::pending;

use anyhow::{Context as _, Result};
use tokio::time::timeout;

use remora_config::{AppSpec, OnChange, Step};
use remora_lifecycle::process::{self, Command};
use remora_lifecycle::{Gate, Level, TaskContext};
use remora_replica::Watch;

use super::changes::Changes;
use super::environment::{topics, wait_until_held};
use super::foreground::{Foreground, Role, Termination};
use super::forwarded_signals::ForwardedSignals;
use super::inputs::{InputSource, Inputs};
use super::listing::Listing;
use super::reaction::Reaction;
use super::{SUBJECT, command, dependencies, steps};
use crate::agent::{Agent, UnitState};

const NOT_STARTED: &str = "the command was not started";

/// The supervisor of the app and its steps.
pub(super) struct Supervisor<'s> {
    pub(super) spec: &'s AppSpec,
    pub(super) core: TaskContext,
    pub(super) listing: Listing,
    pub(super) source: InputSource,
    /// The inputs that the app has.
    pub(super) inputs: Inputs,
    /// The subscription to the keys behind the variables. It makes an agent with policies replicate
    /// these keys.
    keys: Watch,
    sockets: remora_net::SocketStore,
    unit_state: UnitState,
    pub(super) foreground: Foreground,
    /// True once the app itself has been started, so that it may have clients.
    pub(super) has_started: bool,
}

impl<'s> Supervisor<'s> {
    pub(super) fn new(agent: &Agent, spec: &'s AppSpec, signals: ForwardedSignals) -> Self {
        Supervisor {
            spec,
            core: agent.core.clone(),
            listing: agent.listing.clone(),
            source: InputSource {
                cluster: agent.cluster.clone(),
                files: agent.files.progress(),
                renders: agent.files.renders(),
            },
            inputs: Inputs::default(),
            keys: agent.cluster.watch(topics(&spec.env)),
            foreground: Foreground::new(signals, spec.stop),
            unit_state: agent.unit_state.clone(),
            sockets: agent.sockets.clone(),
            has_started: false,
        }
    }

    /// Runs the app until it exits, or until it has to be stopped. Processes of `foreground` may
    /// still run afterwards, and if the future is cancelled.
    pub(super) async fn run(&mut self) -> Result<Termination> {
        let spec = self.spec;
        if spec.command.is_empty() && !spec.once {
            return pending().await;
        }
        self.set_status(Level::Warning, "the command waits for its files and services");
        let ready =
            wait_until_ready(spec, &self.core, &self.listing, &mut self.source, &mut self.keys);
        match self.foreground.during(ready).await {
            Ok(ready) => ready?,
            Err(termination) => return Ok(termination),
        }
        self.take_inputs(self.source.read(spec).context(NOT_STARTED)?);
        if !spec.command.is_empty() || !spec.before.is_empty() || !spec.after.is_empty() {
            self.inputs.keys.check_unambiguous(&spec.set_env).context(NOT_STARTED)?;
            command::log_withheld(spec, &self.inputs.keys);
            self.foreground.signals.add_job_control()?;
        }
        for (number, step) in (1..).zip(&spec.before) {
            let name = format!("step {number} of `before`");
            self.set_status(Level::Warning, &format!("the command waits for {name}"));
            match self.run_step(step, &name).await? {
                Termination::Exited(0) => {}
                termination => return Ok(termination),
            }
        }
        if spec.command.is_empty() {
            return Ok(Termination::Exited(0));
        }
        // Begun before the inputs are read, so that no change is missed.
        let keys = self.source.cluster.watch(self.source.key_topics(spec));
        let changes = Changes::new(keys, self.source.files.clone(), spec.splay);
        self.take_inputs(self.source.read(spec).context(NOT_STARTED)?);
        self.inputs.keys.check_unambiguous(&spec.set_env).context(NOT_STARTED)?;
        self.start(self.app_command(&self.inputs).context(NOT_STARTED)?).await?;
        self.listing.release(None).await;
        if spec.on_change == OnChange::Nothing {
            return Ok(self.foreground.wait().await);
        }
        Reaction::new(self, changes).run().await
    }

    pub(super) fn take_inputs(&mut self, inputs: Inputs) {
        let known = &self.inputs.keys.warnings;
        for warning in inputs.keys.warnings.iter().filter(|warning| !known.contains(warning)) {
            tracing::warn!("{warning}");
        }
        self.source.report_taken(self.spec, &inputs);
        self.inputs = inputs;
    }

    pub(super) fn app_command(&self, inputs: &Inputs) -> Result<Command> {
        let mut command =
            command::build(&self.spec.command, self.spec.stop, self.spec, &inputs.keys)?;
        for (name, value) in command::unit_variables().filter(|_| !self.spec.clean_env) {
            command.variables.entry(name).or_insert(value);
        }
        Ok(Command { sockets: self.sockets.for_app()?, ..command })
    }

    pub(super) async fn start(&mut self, command: Command) -> Result<()> {
        self.foreground.start(command, Role::App).await?;
        self.has_started = true;
        self.unit_state.app_started();
        self.report_running();
        Ok(())
    }

    /// Runs the steps after the app. Returns the exit code of the first one that fails.
    pub(super) async fn finish(&mut self) -> Result<u8> {
        match self.source.read(self.spec) {
            Ok(inputs) => self.take_inputs(inputs),
            Err(_) if self.spec.after.is_empty() => {}
            Err(error) => tracing::warn!(%error, "the steps after the app get its variables"),
        }
        let mut code = 0;
        for (number, step) in (1..).zip(&self.spec.after) {
            match self.run_step(step, &format!("step {number} of `after`")).await? {
                Termination::Exited(ended) if code == 0 => code = ended,
                Termination::Exited(_) => {}
                Termination::StopRequested => break,
            }
        }
        Ok(code)
    }

    /// The log and the status call the step `name`, because its command line may have a password.
    async fn run_step(&mut self, step: &Step, name: &str) -> Result<Termination> {
        let stop = steps::stop(step, self.spec.stop.grace);
        let command = command::build(&steps::argv(step), stop, self.spec, &self.inputs.keys)?;
        self.foreground.start(command, Role::Step).await?;
        if self.foreground.wait().await == Termination::StopRequested {
            return Ok(Termination::StopRequested);
        }
        if self.foreground.has_leftovers() {
            tracing::warn!("stopping the processes that {name} has left running");
        }
        let Some(status) = self.foreground.stop_unless_requested().await else {
            return Ok(Termination::StopRequested);
        };
        if !status.success() {
            tracing::error!("{name} has failed: {status}");
        }
        Ok(Termination::Exited(process::exit_code(status)))
    }

    pub(super) fn report_running(&self) {
        match self.inputs.keys.warnings.iter().find(|warning| warning.loses_value()) {
            Some(loss) => self.set_status(Level::Warning, &format!("the command runs, but {loss}")),
            None => self.set_status(Level::Ok, "the command runs"),
        }
    }

    pub(super) fn set_status(&self, level: Level, text: &str) {
        self.core.status_board.set(SUBJECT, level, text);
    }
}

/// Waits for everything that the first command needs.
async fn wait_until_ready(
    spec: &AppSpec,
    core: &TaskContext,
    listing: &Listing,
    source: &mut InputSource,
    keys: &mut Watch,
) -> Result<()> {
    let ready = dependencies::wait(core, &source.cluster, spec);
    let failed = async {
        core.readiness_gates.wait(Gate::Registered).await;
        source.until_failure().await
    };
    tokio::select! {
        ready = ready => ready?,
        failed = failed, if spec.once => failed?,
        never = dependencies::release_own(listing, source, &spec.wait_for) => match never {},
    }
    let max_wait = spec.wait_timeout.min(dependencies::LISTING_TIMEOUT);
    if timeout(max_wait, dependencies::list_own(listing, source)).await.is_err() {
        tracing::warn!("starting the command although its files lack this agent's instances");
    }
    wait_until_held(&source.cluster, keys, &spec.env).await.context(NOT_STARTED)?;
    if spec.once {
        source.wait_for_reloads().await?;
    } else if timeout(spec.wait_timeout, source.settled()).await.is_err() {
        tracing::warn!("starting the command although a reload has not finished");
    }
    Ok(())
}
