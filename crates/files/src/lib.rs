//! The files frontend: templates and key prefixes, rendered, checked, written, reloaded.

mod accounts;
mod app_inputs;
mod atomic_write;
mod attributes;
mod chained_files;
mod command;
mod config;
mod debounce;
mod definition;
mod directory;
mod directory_writer;
mod error;
mod for_each;
mod freshness;
mod guard;
mod host;
mod key_reads;
mod last_access;
mod layout;
mod manifest;
mod message;
mod metrics;
mod old_text;
mod pending_reload;
mod prefix;
mod progress;
mod readiness;
mod reload;
mod reload_action;
mod reload_schedule;
mod reload_slots;
mod renders;
mod stand_in;
mod template;
#[cfg(test)]
mod tests;
mod tried_commands;
mod watch_loop;
mod writers;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use tokio::sync::{oneshot, watch};

use remora_cluster::Cluster;
use remora_lifecycle::{Shutdown, Subject, TaskContext, process};
use remora_render::{OWN_DATACENTER, OWN_NAMESPACE, OWN_NODE};
use remora_telemetry::Metrics;

use definition::{Definition, definitions};
use directory_writer::DirectoryWriter;
use for_each::{ForEachJob, Templates};
use freshness::Freshness;
use host::Destinations;
use last_access::LastAccess;
use metrics::FileMetrics;
use pending_reload::PendingReload;
use prefix::PrefixJob;
use readiness::Readiness;
use reload::{ReloadHandle, Reloads};
use template::TemplateJob;
use tried_commands::TriedCommands;
use watch_loop::{FileJob, Runner};

pub use app_inputs::AppVariables;
pub use config::{
    Account, Argv, Attributes, Config, ForEachSpec, Guard, PrefixSpec, ReloadAction, ReloadSpec,
    ShrinkLimit, Slots, TemplateSource, TemplateSpec, Wait,
};
pub use definition::check;
pub use error::Error;
pub use host::LocalHost;
pub use message::Message;
pub use progress::{Obstacle, Outdated, Progress};
pub use renders::{RenderStatus, Renders};

/// The templates and prefixes of this agent. Each has a task of its own.
pub struct Files {
    cluster: Cluster,
    context: TaskContext,
    file_metrics: FileMetrics,
    environment: Arc<BTreeMap<String, String>>,
    /// Directory for new content that waits for its check, if that cannot be beside its file.
    scratch_dir: PathBuf,
    /// Gone once the gate is open.
    readiness: Weak<Readiness>,
    reloads: Reloads,
    tried: TriedCommands,
    running: BTreeMap<PathBuf, Running>,
    /// Outlasts a change of an entry's definition.
    last_access: BTreeMap<PathBuf, LastAccess>,
    progress: watch::Sender<Progress>,
    renders: Renders,
}

/// A template or prefix with a running task.
struct Running {
    definition: Definition,
    stop: Shutdown,
    /// Closed when the task has ended.
    ended: oneshot::Receiver<()>,
}

/// Compiles all templates, and then keeps every file up to date until the shutdown. Opens
/// `Gate::Rendered` once each file was written or found to be up to date.
pub fn start(
    config: Config,
    cluster: &Cluster,
    context: &TaskContext,
    metrics: &Metrics,
) -> Result<Files, Error> {
    let wanted = definitions(&config)?;
    let file_metrics = FileMetrics::new(metrics);
    if let Some(directory) = &config.data_dir {
        atomic_write::sweep(directory, None);
    }
    let progress = watch::Sender::default();
    let readiness = Arc::new(Readiness(context.clone()));
    let reloads =
        Reloads::new(cluster.clone(), context.clone(), file_metrics.clone(), progress.clone());
    let mut files = Files {
        cluster: cluster.clone(),
        readiness: Arc::downgrade(&readiness),
        reloads,
        context: context.clone(),
        tried: TriedCommands::open(config.data_dir.as_deref()),
        file_metrics,
        environment: Arc::new(environment_of(cluster, &config)),
        scratch_dir: config.data_dir.unwrap_or_else(std::env::temp_dir),
        running: BTreeMap::new(),
        last_access: BTreeMap::new(),
        progress,
        renders: Renders::default(),
    };
    files.run_all(wanted);
    files.tried.is_first_start = false;
    Ok(files)
}

impl Files {
    /// Returns a receiver that is notified of every write, failure and reload.
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    /// Returns the handle through which operators inspect files and force a rendering.
    pub fn renders(&self) -> Renders {
        self.renders.clone()
    }

    /// Applies a new configuration while the agent runs. New and changed entries start anew.
    /// Removed entries stop, and their files stay as they are. Other entries keep running, and
    /// restore edited and deleted files. After an error, nothing changes. `data_dir` stays that
    /// of the start.
    pub async fn update(&mut self, config: &Config) -> Result<(), Error> {
        let wanted = definitions(config)?;
        let changed =
            |path: &Path, running: &Running| wanted.get(path) != Some(&running.definition);
        let stopping: Vec<(PathBuf, Running)> =
            self.running.extract_if(.., |path, running| changed(path, running)).collect();
        for (_, running) in &stopping {
            running.stop.begin();
        }
        for (path, running) in stopping {
            // Two writers of the same file would overwrite each other. An error means that the task
            // has ended.
            let _ = running.ended.await;
            if !wanted.contains_key(&path) {
                let file = path.display().to_string();
                self.context.status_board.clear(&subject(&file));
                self.file_metrics.forget(&file);
                self.renders.remove(&file);
                self.last_access.remove(&path);
                self.progress.send_modify(|progress| _ = progress.outdated.remove(&file));
            }
        }
        self.renders.repair();
        self.run_all(wanted);
        Ok(())
    }

    /// Starts the entries that are not running yet.
    fn run_all(&mut self, wanted: BTreeMap<PathBuf, Definition>) {
        // Held so that the gate stays closed until all entries are counted.
        let _counting = self.readiness.upgrade();
        for (path, definition) in wanted {
            if !self.running.contains_key(&path) {
                let running = self.run(definition);
                self.running.insert(path, running);
            }
        }
    }

    fn run(&mut self, definition: Definition) -> Running {
        let stop = self.context.shutdown.child();
        let (path, attributes, check, reload, wait) = match &definition {
            Definition::Template(spec, _) | Definition::ForEach(spec, ..) => {
                (&spec.destination, &spec.attributes, &spec.check, &spec.reload, spec.wait)
            }
            Definition::Prefix(spec) => {
                (&spec.directory, &spec.attributes, &spec.check, &spec.reload, spec.wait)
            }
        };
        let freshness = Freshness::default();
        let reload_handle = reload.as_ref().map(|spec| {
            let pending = match &definition {
                Definition::Template(..) => {
                    PendingReload::for_file(path, &self.scratch_dir, spec.rollback)
                }
                _ => PendingReload::for_directory(path, &self.scratch_dir),
            };
            self.reload_handle(path, spec, pending, freshness.clone())
        });
        let pending_reload = reload_handle.as_ref().map(|handle| handle.pending.clone());
        let scratch_dir = check.as_ref().map(|_| self.scratch_dir.clone());
        let environment = self.environment.clone();
        let runner = self.runner(path, wait, check.as_ref(), reload_handle, freshness, &stop);
        let last_access = runner.last_access.clone();
        let writer = || DirectoryWriter {
            root: path.clone(),
            attributes: attributes.clone(),
            last_access: last_access.clone(),
            check: check.clone(),
            pending_reload: pending_reload.clone(),
            scratch_dir: scratch_dir.clone(),
            directory: None,
        };
        let ended = match &definition {
            Definition::Template(spec, template) => {
                let job = TemplateJob::new(
                    spec,
                    template,
                    environment,
                    pending_reload,
                    scratch_dir,
                    last_access,
                );
                self.spawn("files-template", runner, job)
            }
            Definition::ForEach(spec, each, content) => {
                let templates = Templates {
                    each: each.clone(),
                    content: content.clone(),
                    environment,
                    min_instances: spec.guard.min_instances,
                };
                self.spawn("files-for-each", runner, ForEachJob { templates, writer: writer() })
            }
            Definition::Prefix(spec) => {
                self.spawn("files-prefix", runner, PrefixJob::new(&spec.prefix, writer()))
            }
        };
        Running { definition, stop, ended }
    }

    /// A new reload is due at once. Its mark keeps it due until it succeeds.
    fn reload_handle(
        &mut self,
        path: &Path,
        spec: &ReloadSpec,
        pending: PendingReload,
        freshness: Freshness,
    ) -> ReloadHandle {
        if let Some(untried) = self.tried.untried(path, "reload", &spec.action.describe())
            && (!path.exists() || pending.mark(None).is_ok())
        {
            untried.record();
        }
        self.reloads.handle(path, spec, pending, freshness)
    }

    fn runner(
        &mut self,
        path: &Path,
        wait: Wait,
        check: Option<&Argv>,
        reload_handle: Option<ReloadHandle>,
        freshness: Freshness,
        stop: &Shutdown,
    ) -> Runner {
        let file = path.display().to_string();
        let untried = check.and_then(|argv| self.tried.untried(path, "check", &argv.join("\0")));
        Runner {
            new_check: check.cloned().zip(untried),
            subject: subject(&file),
            wait,
            cluster: self.cluster.clone(),
            status_board: self.context.status_board.clone(),
            readiness_gates: self.context.readiness_gates.clone(),
            metrics: self.file_metrics.of(&file),
            unwritten: self.readiness.upgrade(),
            progress: self.progress.clone(),
            render: self.renders.add(&file, freshness.clone()),
            freshness,
            reload_handle,
            stop: stop.clone(),
            file,
            update: Some(progress::OpenUpdate::begin(&self.progress)),
            destinations: Destinations::default(),
            last_access: self.last_access.entry(path.to_owned()).or_default().clone(),
        }
    }

    fn spawn(
        &self,
        name: &'static str,
        runner: Runner,
        job: impl FileJob,
    ) -> oneshot::Receiver<()> {
        let (running, ended) = oneshot::channel();
        self.context.tasks.spawn(name, async move {
            runner.run(job).await;
            drop(running);
        });
        ended
    }
}

/// Returns the subject of a template or prefix on the status board.
fn subject(file: &str) -> String {
    Subject::File(file).to_string()
}

/// Returns the agent's environment, with the names of its node, datacenter and namespace.
fn environment_of(cluster: &Cluster, config: &Config) -> BTreeMap<String, String> {
    let mut environment = environment();
    environment.extend(config.datacenter.clone().map(|name| (OWN_DATACENTER.to_owned(), name)));
    let namespace = config.namespace.name().map(str::to_owned);
    environment.extend(namespace.map(|name| (OWN_NAMESPACE.to_owned(), name)));
    environment.insert(OWN_NODE.to_owned(), cluster.name().to_string());
    environment
}

/// Returns the agent's environment for templates, without secrets and without values that are not
/// UTF-8.
pub fn environment() -> BTreeMap<String, String> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .filter(|(name, _)| !process::SECRETS.contains(&name.as_str()))
        .collect()
}
