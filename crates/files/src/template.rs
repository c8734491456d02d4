//! Keeps the file of one template up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use remora_lifecycle::Shutdown;
use remora_model::limits;
use remora_render::{DeniedKeys, Dependency, Error, Host, Outcome, Template};
use remora_state::{NotHeld, State, Topic};
use remora_text::lists;

use super::accounts::Owner;
use super::atomic_write::{self, RequiredAttributes, StagedFile, WriteMethod};
use super::command;
use super::config::{Attributes, ShrinkLimit, TemplateSpec};
use super::error::WriteError;
use super::guard::{ShrinkGuard, missing_instances};
use super::host::{LocalHost, ReadFiles};
use super::last_access::{Access, LastAccess};
use super::message::Message;
use super::old_text;
use super::pending_reload::PendingReload;
use super::watch_loop::{FileJob, RunReport, RunResult};
use super::writers;

/// The job that renders one template to its file.
pub(super) struct TemplateJob {
    spec: Arc<TemplateSpec>,
    template: Arc<Template>,
    environment: Arc<BTreeMap<String, String>>,
    /// The reload mark, created before the file changes.
    pending_reload: Option<PendingReload>,
    /// Directory for content that waits for its check. `None` if there is no check.
    scratch_dir: Option<PathBuf>,
    /// True once temporary files of a crash were removed.
    swept: bool,
    shrink_guard: ShrinkGuard,
    /// The text that this job has left in the file, if a rollback or the shrink guard needs it. What
    /// another program has made of the file is no measure for them.
    last_text: Option<Bytes>,
    last_access: LastAccess,
}

/// The dependencies of a rendering.
#[derive(Default)]
struct Reads {
    rows: BTreeSet<Dependency>,
    files: ReadFiles,
    /// The digest of the path and the text, if there is one.
    digest: Option<u64>,
    text: Option<Bytes>,
}

/// The result of the blocking part.
pub(super) enum WriteOutcome {
    Unchanged,
    Staged(StagedFile),
    Committed(WriteMethod),
    /// Keys or instances are missing, and the text says which.
    Waiting(Message),
    /// The new text is too small. It has `new` bytes, and the old one `old`.
    TooSmall {
        old: u64,
        new: u64,
        limit: ShrinkLimit,
    },
    Failed(Message),
}

impl TemplateJob {
    pub(super) fn new(
        spec: &TemplateSpec,
        template: &Arc<Template>,
        environment: Arc<BTreeMap<String, String>>,
        pending_reload: Option<PendingReload>,
        scratch_dir: Option<PathBuf>,
        last_access: LastAccess,
    ) -> TemplateJob {
        TemplateJob {
            spec: Arc::new(spec.clone()),
            template: template.clone(),
            environment,
            pending_reload,
            scratch_dir,
            swept: false,
            shrink_guard: ShrinkGuard::default(),
            last_text: None,
            last_access,
        }
    }

    /// Renders the template and stages the file. Without a check command, also replaces the file:
    /// this needs one blocking task and not two.
    async fn make(&mut self, state: &Arc<State>) -> (Reads, WriteOutcome) {
        let (spec, template) = (self.spec.clone(), self.template.clone());
        let (state, environment) = (state.clone(), self.environment.clone());
        let (pending_reload, scratch_dir) = (self.pending_reload.clone(), self.scratch_dir.clone());
        let swept = std::mem::replace(&mut self.swept, true);
        let now = Instant::now();
        let shrink = self.spec.guard.shrink.filter(|limit| !self.shrink_guard.accepts(*limit, now));
        let last_text = self.last_text.clone();
        let max_old = last_text.as_ref().map_or(u64::MAX, |text| text.len() as u64);
        let last_access = self.last_access.clone();
        let work = writers::run(move || {
            // Also if this run writes nothing: the file may be deleted before the next one.
            last_access.observe(&spec.destination);
            if !swept {
                let directory = atomic_write::directory_of(&spec.destination);
                atomic_write::sweep(directory, Some(&spec.destination));
                restrict_old_text(&spec);
            }
            let host = Arc::new(LocalHost::default());
            let shared_host: Arc<dyn Host> = host.clone();
            let rendering = template.render(&state, &environment, &shared_host);
            let mut reads =
                Reads { rows: rendering.reads, files: host.take_files(), ..Reads::default() };
            let text = match rendering.outcome {
                Outcome::Text(text) => Bytes::from(text),
                Outcome::Waiting(keys) => {
                    return (reads, WriteOutcome::Waiting(missing(&template, &keys)));
                }
                Outcome::Failed(error) => {
                    let message = failure(&template, &error, rendering.denied.as_ref());
                    return (reads, WriteOutcome::Failed(message));
                }
            };
            let hasher = BuildHasherDefault::<DefaultHasher>::new();
            reads.digest = Some(hasher.hash_one((&spec.destination, &*text)));
            reads.text = Some(text.clone());
            let min = spec.guard.min_instances;
            if let Some(missing) = missing_instances(&template, min, &reads.rows, &state) {
                return (reads, WriteOutcome::Waiting(missing));
            }
            if let Some(limit) = shrink
                && let Ok(old) = fs::metadata(&spec.destination).map(|old| old.len().min(max_old))
                && limit.is_exceeded(old, text.len() as u64)
            {
                let new = text.len() as u64;
                return (reads, WriteOutcome::TooSmall { old, new, limit });
            }
            let former = last_access.get(&spec.destination);
            let outcome = match stage(&spec, &text, former, scratch_dir.as_deref()) {
                Ok(None) => WriteOutcome::Unchanged,
                Ok(Some(staged)) if spec.check.is_some() => WriteOutcome::Staged(staged),
                Ok(Some(staged)) => {
                    commit(staged, &spec, pending_reload.as_ref(), last_text.as_deref())
                }
                Err(error) => failed(&error),
            };
            (reads, outcome)
        });
        work.await.unwrap_or_else(|error| (Reads::default(), failed(&error)))
    }

    /// Runs the check command, and then replaces the file. Returns `None` if `stop` began before
    /// the check had ended.
    async fn check(&self, staged: StagedFile, stop: &Shutdown) -> Option<WriteOutcome> {
        if let Some(check) = &self.spec.check {
            let check = command::run(check, Some(staged.path()), limits::CHECK_TIMEOUT);
            if let Err(error) = stop.or(check).await? {
                let message =
                    error.message().map(|why| format!("the check refused the new text: {why}"));
                return Some(WriteOutcome::Failed(message));
            }
        }
        let (spec, pending_reload) = (self.spec.clone(), self.pending_reload.clone());
        let last_text = self.last_text.clone();
        let commit = move || commit(staged, &spec, pending_reload.as_ref(), last_text.as_deref());
        Some(writers::run(commit).await.unwrap_or_else(|error| failed(&error)))
    }
}

impl FileJob for TemplateJob {
    fn destinations(&self) -> (Vec<PathBuf>, Attributes) {
        (vec![self.spec.destination.clone()], self.spec.attributes.clone())
    }

    fn may_name_instances(&self) -> bool {
        self.spec.destination.exists()
    }

    async fn act(&mut self, state: &Arc<State>, stop: &Shutdown) -> Option<RunReport> {
        let (reads, outcome) = self.make(state).await;
        let outcome = match outcome {
            WriteOutcome::Staged(staged) => self.check(staged, stop).await?,
            other => other,
        };
        let (result, written) = match outcome {
            WriteOutcome::Committed(method) => {
                tracing::info!(file = %self.spec.destination.display(), "written");
                (write_result(method), 1)
            }
            WriteOutcome::Unchanged => (RunResult::Done, 0),
            WriteOutcome::Waiting(missing) => (RunResult::Waiting(missing), 0),
            WriteOutcome::TooSmall { old, new, limit } => {
                let until = self.shrink_guard.record_too_small(limit, Instant::now());
                (RunResult::Held { why: too_small(old, new, limit), until }, 0)
            }
            WriteOutcome::Failed(what) => (RunResult::Failed(what), 0),
            WriteOutcome::Staged(_) => {
                (RunResult::Failed(Message::public("the check gave no result")), 0)
            }
        };
        let topics = reads.rows.into_iter().flat_map(topics).collect();
        let is_current = matches!(result, RunResult::Done | RunResult::Warned(_));
        if is_current {
            self.shrink_guard.record_large_enough();
        }
        let rolls_back = self.spec.reload.as_ref().is_some_and(|reload| reload.rollback);
        if is_current && (rolls_back || self.spec.guard.shrink.is_some()) {
            self.last_text = reads.text;
        }
        let digest = reads.digest.filter(|_| is_current);
        Some(RunReport { topics, files: reads.files, result, written, digest })
    }

    async fn restore(&mut self) -> Result<bool, WriteError> {
        let Some(pending_reload) = self.pending_reload.clone() else { return Ok(false) };
        let spec = self.spec.clone();
        let former = self.last_access.get(&spec.destination);
        let restored = writers::run(move || restore(&spec, former, &pending_reload)).await??;
        let is_restored = restored.is_some();
        self.last_text = restored.or(self.last_text.take());
        Ok(is_restored)
    }
}

/// The error is public, because the config specifies the path of the file.
fn failed(error: &WriteError) -> WriteOutcome {
    WriteOutcome::Failed(Message::public(error.to_string()))
}

/// Describes why a rendering has failed. A name that the template has computed is only in the detail.
pub(super) fn failure(template: &Template, error: &Error, denied: Option<&DeniedKeys>) -> Message {
    let cause = denied.map_or_else(String::new, |DeniedKeys { name, description }| {
        let keys = if template.has_literal(name) { description.as_str() } else { "a key" };
        format!(": {}", NotHeld::Denied(keys.to_owned()))
    });
    Message::public(template.summarize(error) + &cause).with_detail(error.to_string())
}

/// Stages the new text. Returns `None` if the file has it already.
pub(super) fn stage(
    spec: &TemplateSpec,
    text: &[u8],
    former: Option<Access>,
    scratch_dir: Option<&Path>,
) -> Result<Option<StagedFile>, WriteError> {
    let directory = atomic_write::directory_of(&spec.destination);
    if !spec.create_dirs && !directory.exists() {
        return Err(WriteError::NoDirectory { path: directory.to_owned() });
    }
    let required = RequiredAttributes { former, ..RequiredAttributes::find(&spec.attributes)? };
    atomic_write::stage(&spec.destination, text, required, scratch_dir)
}

/// Protects the file and its backup as the config demands. A stricter mode must not wait for a
/// rendering, which may be blocked for long.
fn restrict_old_text(spec: &TemplateSpec) {
    let restricted = RequiredAttributes::find(&spec.attributes)
        .and_then(|required| atomic_write::restrict(&spec.destination, required));
    // The next write sets the same attributes, and its failure reaches the status.
    if let Err(error) = restricted {
        tracing::warn!(%error, "cannot restrict access to the old text");
    }
    // An earlier config may have left a backup.
    restrict_backup(spec);
}

fn backup_path(spec: &TemplateSpec) -> PathBuf {
    spec.destination.with_added_extension("bak")
}

/// Takes the rights from the backup that the config does not give, because it holds the same secrets.
fn restrict_backup(spec: &TemplateSpec) {
    // The write of the file reports a group that does not exist.
    let group = Owner::find(&spec.attributes).ok().and_then(|owner| owner.group);
    let path = backup_path(spec);
    if let Err(error) = old_text::restrict(&path, spec.attributes.mode, group) {
        tracing::warn!(file = %path.display(), %error, "cannot restrict the mode of a backup");
    }
}

pub(super) fn commit(
    staged: StagedFile,
    spec: &TemplateSpec,
    pending_reload: Option<&PendingReload>,
    last_text: Option<&[u8]>,
) -> WriteOutcome {
    let prepare = || {
        if spec.backup {
            old_text::keep(&spec.destination, None, &backup_path(spec))?;
            restrict_backup(spec);
        }
        pending_reload.map_or(Ok(()), |reload| reload.mark(last_text))
    };
    let committed = prepare().and_then(|()| staged.commit());
    committed.map_or_else(|error| failed(&error), WriteOutcome::Committed)
}

/// Brings back the text of the last successful reload. Returns it, unless there is none or the
/// file still has it.
fn restore(
    spec: &TemplateSpec,
    former: Option<Access>,
    pending_reload: &PendingReload,
) -> Result<Option<Bytes>, WriteError> {
    let Some(old) = pending_reload.old_text() else { return Ok(None) };
    let staged = stage(spec, &old, former, None)?;
    // The old text is kept until a reload has succeeded: the next text may fail before that.
    Ok(staged.map(StagedFile::commit).transpose()?.map(|_| old.into()))
}

fn too_small(old: u64, new: u64, limit: ShrinkLimit) -> Message {
    Message::public(format!(
        "the new text has {new} bytes, the old one {old}: the old file stays until this has lasted \
         {}, or until you remove it",
        humantime::format_duration(limit.wait)
    ))
}

fn write_result(method: WriteMethod) -> RunResult {
    match method {
        WriteMethod::Renamed => RunResult::Done,
        WriteMethod::InPlace(why) => RunResult::Warned(Message::public(format!(
            "written in place, not replaced: {why}; a crash during the write can corrupt the file"
        ))),
    }
}

/// Describes the missing keys. A name that the template has computed is only in the detail.
pub(super) fn missing(template: &Template, keys: &BTreeSet<String>) -> Message {
    let public = list_missing(keys, |key| template.has_literal(key));
    Message::public(public).with_detail(list_missing(keys, |_| true))
}

/// Lists those of the first few missing keys that `may_show` accepts, and counts the others.
fn list_missing(keys: &BTreeSet<String>, may_show: impl Fn(&str) -> bool) -> String {
    const SHOWN: usize = 8;
    let shown = keys.iter().take(SHOWN).filter(|key| may_show(key.as_str()));
    let shown: Vec<String> = shown.map(|key| format!("{key:?}")).collect();
    if shown.is_empty() {
        return "waiting for a key".to_owned();
    }
    let listed = lists::and_more(shown.join(", "), keys.len() - shown.len());
    let noun = if keys.len() == 1 { "the key" } else { "the keys" };
    format!("waiting for {noun} {listed}")
}

pub(super) fn topics(read: Dependency) -> Vec<Topic> {
    let topic = match read {
        Dependency::Key(key) => Topic::Key(key.into()),
        Dependency::Prefix(prefix) => Topic::Prefix(prefix.into()),
        Dependency::Service(name) => Topic::Service(name),
        Dependency::Services => Topic::Services,
        Dependency::Nodes => Topic::Nodes,
        Dependency::Datacenters => Topic::Links,
        Dependency::Linked(name, read) => {
            return topics(*read)
                .into_iter()
                .flat_map(|it| it.in_datacenter(Some(&name)))
                .collect();
        }
    };
    vec![topic]
}
