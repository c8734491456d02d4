//! The inputs of the app: its files, and the variables that come from keys.

use std::collections::BTreeSet;
use std::io::{IsTerminal as _, stderr};
use std::time::Duration;

use anyhow::{Result, bail};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use remora_cluster::Cluster;
use remora_config::{AppSpec, OnChange};
use remora_files::{AppVariables, Message, Obstacle, Progress, Renders};
use remora_model::{Folded, Position};
use remora_registration::is_restarting;
use remora_state::Topic;

use super::environment::{EnvError, KeyVariables, topics, variables};

/// How long a file may fail before `--once` gives up. That leaves time for a retry, and for the first
/// results of the agent's own checks.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(3);
/// The progress of files has no notification.
const PROGRESS_POLL: Duration = Duration::from_millis(10);

/// The inputs at one moment.
#[derive(Debug, Clone, Default)]
pub(super) struct Inputs {
    pub(super) keys: KeyVariables,
    /// The writes that `keys` have at least.
    position: Position,
    /// The number of writes that have changed a file.
    writes: u64,
    /// Equal again once the files have their former contents.
    digest: u64,
}

/// Reads the current inputs.
pub(super) struct InputSource {
    pub(super) cluster: Cluster,
    pub(super) files: watch::Receiver<Progress>,
    pub(super) renders: Renders,
}

impl InputSource {
    pub(super) fn read(&self, spec: &AppSpec) -> Result<Inputs, EnvError> {
        let position = self.cluster.template_position();
        let keys = variables(&self.cluster.snapshot(), &spec.env, spec.env_names)?;
        Ok(self.with_variables_of(Inputs { keys, position, ..Inputs::default() }))
    }

    /// Returns the current files with the variables of `inputs`.
    pub(super) fn with_variables_of(&self, inputs: Inputs) -> Inputs {
        let files = self.files.borrow();
        Inputs { writes: files.writes, digest: files.digest, ..inputs }
    }

    /// Tells `remora files` that the app has these inputs, or equal ones. An app that is neither
    /// signalled nor restarted reads its files by itself, and keeps its variables.
    pub(super) fn report_taken(&self, spec: &AppSpec, inputs: &Inputs) {
        if spec.command.is_empty() || spec.on_change == OnChange::Nothing {
            return;
        }
        // A signal changes no environment.
        let has_variables = !spec.env.is_empty() && spec.on_change == OnChange::Restart;
        let variables = has_variables.then(|| self.taken_variables(spec, inputs));
        self.renders.record_app_inputs(inputs.writes, self.cluster.template_position(), variables);
    }

    fn taken_variables(&self, spec: &AppSpec, inputs: &Inputs) -> AppVariables {
        let (cluster, prefixes, names) = (self.cluster.clone(), spec.env.clone(), spec.env_names);
        let taken = inputs.keys.variables.clone();
        let are_current = move || {
            variables(&cluster.snapshot(), &prefixes, names).is_ok_and(|now| now.variables == taken)
        };
        let topics = topics(&spec.env).collect();
        AppVariables::new(&topics, &self.cluster.snapshot(), inputs.position, are_current)
    }

    /// Returns the keys behind the variables and the files.
    pub(super) fn key_topics(&self, spec: &AppSpec) -> BTreeSet<Topic> {
        let mut keys = self.renders.topics();
        keys.retain(|topic| matches!(topic, Topic::Key(_) | Topic::Prefix(_)));
        keys.extend(topics(&spec.env));
        keys
    }

    /// Returns whether an instance of a service that the files read is being restarted.
    pub(super) fn lists_restarting_instance(&self) -> bool {
        let state = self.cluster.snapshot();
        self.renders.topics().iter().any(|topic| match topic {
            Topic::Service(name) => state.instances(name.as_str()).any(|it| is_restarting(&it)),
            _ => false,
        })
    }

    /// Returns the services that the files read.
    pub(super) fn services(&self) -> Vec<Folded> {
        let services = self.renders.topics().into_iter().filter_map(|topic| match topic {
            Topic::Service(name) => Some(name),
            _ => None,
        });
        services.collect()
    }

    /// Returns the inputs of an app that replaces the one that has `old`. Returns an error if it
    /// would lack a value, or get a file that does not match the keys.
    pub(super) fn read_complete(&self, spec: &AppSpec, old: &Inputs) -> Result<Inputs> {
        let new = self.read(spec)?;
        let mut losses = new.keys.warnings.iter().filter(|warning| warning.loses_value());
        if let Some(loss) = losses.find(|loss| !old.keys.warnings.contains(loss)) {
            bail!("{loss}");
        }
        let files = self.files.borrow();
        let outdated =
            files.outdated.iter().find(|(_, outdated)| outdated.obstacle != Obstacle::Guard);
        match outdated {
            Some((file, outdated)) if new.differs_from(old) => bail!("{file}: {}", outdated.reason),
            _ => Ok(new),
        }
    }

    /// Waits until the changes that the files have seen so far are written, and their reloads have
    /// run. Later changes are not waited for, so they cannot delay this for ever.
    pub(super) fn settled(&self) -> impl Future<Output = ()> + use<> {
        let mut files = self.files.clone();
        async move {
            let last = files.borrow().updates;
            // Errors mean that the agent is stopping.
            let _ = files.wait_for(|it| it.open_updates.range(..=last).next().is_none()).await;
            let requested = files.borrow().requested_reloads;
            let _ = files.wait_for(|it| it.finished_reloads >= requested).await;
        }
    }

    /// Waits until each file has all writes that this agent has now, or has failed.
    pub(super) async fn caught_up(&self) {
        let wanted = self.cluster.template_position();
        let is_caught_up = || {
            let files = self.renders.progress(self.cluster.template_position(), false);
            files.iter().all(|file| file.live.includes(wanted) || file.failure.is_some())
        };
        if !is_caught_up() {
            // A template's `wait` protects a running app, and there is none yet.
            self.renders.render_now();
        }
        while !is_caught_up() {
            sleep(PROGRESS_POLL).await;
        }
    }

    /// Returns an error once a file keeps failing.
    pub(super) async fn until_failure(&self) -> Result<()> {
        let failure = |files: &Progress| {
            let mut failed =
                files.outdated.iter().filter(|(_, it)| it.obstacle == Obstacle::Failure);
            failed
                .next()
                .map(|(file, outdated)| format!("{file}: {}", exit_reason(&outdated.reason)))
        };
        let mut files = self.files.clone();
        loop {
            files.wait_for(|files| failure(files).is_some()).await?;
            let _ =
                timeout(FAILURE_TIMEOUT, files.wait_for(|files| failure(files).is_none())).await;
            if let Some(failure) = failure(&files.borrow()) {
                bail!("{failure}");
            }
        }
    }

    /// Waits for the reloads of the files that were written. Returns an error if a reload has
    /// failed, or a file is not up to date.
    pub(super) async fn wait_for_reloads(&mut self) -> Result<()> {
        let is_over = |files: &Progress| {
            files.finished_reloads == files.requested_reloads || files.reload_error.is_some()
        };
        let files = self.files.wait_for(is_over).await?;
        if let Some(error) = &files.reload_error {
            bail!("the reload failed: {}", exit_reason(error));
        }
        match files.outdated.first_key_value() {
            Some((file, outdated)) => {
                bail!("{file} is not up to date: {}", exit_reason(&outdated.reason))
            }
            None => Ok(()),
        }
    }
}

/// Returns the text with which `--once` exits. No status is left to show the detail then, so a
/// terminal gets it. Anything else is a log.
fn exit_reason(message: &Message) -> String {
    if stderr().is_terminal() || message.reveal() == message.summary() {
        return message.reveal().to_owned();
    }
    format!("{} (for details, run this in a terminal)", message.summary())
}

impl Inputs {
    pub(super) fn differs_from(&self, other: &Inputs) -> bool {
        (self.writes != other.writes && self.digest != other.digest)
            || self.keys.variables != other.keys.variables
    }
}
