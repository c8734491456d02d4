//! Persists services that were registered by API.
//!
//! While the catalog has the node, it is the authority for what is registered. The file then only
//! tells which of the checks there this agent was asked to run (`approved_checks`), and which rows
//! are still pending.
//!
//! A new probe must be on disk before it is in the catalog. A busy agent does not rewrite the whole
//! file for that: it writes what was registered since to a second one, which the next regular write
//! removes. That one starts with the digest of the first.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use remora_identity::{DataDir, IdentityError, checksum, digest_of};
use remora_lifecycle::disk::RealDisk;
use remora_lifecycle::{Backoff, Level, StatusBoard, TaskContext, run_blocking};
use remora_model::{CheckDef, CheckKind, Digest, Index, ServiceDef, Source};
use remora_state::{HistoryMark, State};

use super::approved_checks::ApprovedChecks;
use super::author::Permission;
use super::local_state::{Check, Edit, LocalState, Service, UnsentResult};
use super::pending_rows::{Change, Changes, Row};
use super::plan::runs_program;
use super::scope::{RowIds, Scope};
use super::sync::adopted_check;

const WRITE_SUBJECT: &str = "data_dir/registrations";
const DAMAGE_SUBJECT: &str = "data_dir/registrations.damaged";
const VERSION: u8 = 1;
/// The pause before a write, so that a burst of changes is written once.
const WRITE_DELAY: Duration = Duration::from_secs(1);
/// How long a disk that hangs can delay a registration.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest pause before a failed write is retried.
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// Up to this many instances and checks, the whole file costs no more than the second one.
const FEW_ROWS: usize = 128;

/// The content of the registrations file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PersistedServices {
    /// The create index of the node's row. If it differs now, or the row is missing, the node was
    /// removed from the catalog meanwhile.
    pub(super) node_create: Option<Index>,
    services: Vec<ServiceDef>,
    checks: Vec<CheckDef>,
    /// As in [`LocalState`]. Earlier releases neither write nor read this and what follows.
    #[serde(deserialize_with = "remora_cluster::if_sent")]
    pub(super) history: Option<HistoryMark>,
    #[serde(deserialize_with = "remora_cluster::if_sent")]
    results: Vec<UnsentResult>,
    /// Those that are not among the services and checks were removed.
    #[serde(deserialize_with = "remora_cluster::if_sent")]
    pub(super) pending: BTreeSet<Row>,
    /// A pending row was accepted without authentication. Files of 0.4.0 do not say which one.
    #[serde(deserialize_with = "remora_cluster::if_sent")]
    is_unauthenticated: bool,
    #[serde(deserialize_with = "remora_cluster::if_sent")]
    changes: Changes,
}

/// Schedules the writes of the registrations file, and holds its content from the previous run.
#[derive(Default)]
pub(super) struct PersistedState {
    /// The services of the previous run, until it is known whether they have to be restored.
    previous: Option<PersistedServices>,
    /// The previous run could not write its last changes, as on a full disk.
    was_unsaved: bool,
    /// The time of the next write; `None` if nothing has changed.
    due: Option<Instant>,
    /// True if the file is ahead of the local state, because it has the edits of a command in
    /// flight.
    ahead: bool,
    /// The rows that were edited since the whole file was last drafted.
    unsaved: RowIds,
    disk: Option<Writer>,
}

/// The handle to the task that writes the file.
struct Writer {
    newest: watch::Sender<Draft>,
    /// The number of the last draft that was written, or could not be written.
    tried: watch::Receiver<u64>,
}

#[derive(Clone)]
struct Draft {
    number: u64,
    kept: Arc<PersistedServices>,
    /// The content of the second file.
    added: Option<PersistedServices>,
}

impl PersistedState {
    pub(super) fn open(dir: Option<PathBuf>, context: &TaskContext) -> PersistedState {
        let mut persisted = PersistedState::default();
        let Some(dir) = dir else { return persisted };
        let dir = DataDir::new(Arc::new(RealDisk), dir);
        persisted.previous = load(&dir, &context.status_board);
        persisted.was_unsaved = dir.has_unsaved_mark();
        let kept = Arc::new(persisted.previous.clone().unwrap_or_default());
        let (newest, changes) = watch::channel(Draft { number: 0, kept, added: None });
        let (done, tried) = watch::channel(0);
        context
            .tasks
            .spawn("registrations", write(dir, changes, done, context.status_board.clone()));
        persisted.disk = Some(Writer { newest, tried });
        persisted
    }

    /// Returns the services of the previous run, if the node was removed or recovered since.
    /// Has to be called once: from then on the local state is complete.
    pub(super) fn take_previous(
        &mut self,
        node_create: Option<Index>,
        state: &State,
    ) -> Option<PersistedServices> {
        self.previous.take().filter(|kept| kept.node_create.is_some()).filter(|kept| {
            kept.node_create != node_create
                || kept.history.is_some_and(|it| state.is_recovered_since(it))
        })
    }

    /// Returns the rows that were pending when the previous run ended.
    pub(super) fn previous_pending(&self) -> PersistedServices {
        let Some(kept) = self.previous.as_ref().filter(|kept| !kept.pending.is_empty()) else {
            return PersistedServices::default();
        };
        let mut kept = kept.clone();
        kept.services.retain(|def| kept.pending.contains(&Row::Service(def.id.clone())));
        kept.checks.retain(|def| kept.pending.contains(&Row::of_check(def)));
        kept
    }

    pub(super) fn previous_results(&self) -> Vec<UnsentResult> {
        self.previous.iter().flat_map(|kept| kept.results.clone()).collect()
    }

    /// Returns the checks that the previous run was asked for. A new disk has no such list, like an
    /// agent without a disk, and that of a full one may be incomplete.
    pub(super) fn approved_checks(&self) -> ApprovedChecks {
        let Some(kept) = &self.previous else { return ApprovedChecks::default() };
        let mut approved = ApprovedChecks::restore(&kept.checks);
        approved.complete = !self.was_unsaved;
        approved
    }

    pub(super) fn has_previous(&self) -> bool {
        self.previous.is_some()
    }

    pub(super) fn has_disk(&self) -> bool {
        self.disk.is_some()
    }

    /// Schedules a write, because the local state has changed.
    pub(super) fn touch(&mut self) {
        if self.disk.is_some() && self.due.is_none() {
            self.due = Some(Instant::now() + WRITE_DELAY);
        }
    }

    /// Schedules a write for an edit of the local state.
    pub(super) fn note(&mut self, edit: &Edit) {
        if self.disk.is_some() {
            self.unsaved.note(edit);
        }
        self.touch();
    }

    pub(super) fn due(&self) -> Option<Instant> {
        self.due.filter(|_| !self.ahead)
    }

    /// Writes the current local state, unless a newer one has been written for a command in flight.
    pub(super) fn save(&mut self, local: &LocalState) {
        if !self.ahead {
            self.put_all(local, &[]);
        }
    }

    /// Returns the writer. There is none before the previous run's rows are taken, because the local
    /// state is incomplete until then.
    fn writer(&self) -> Option<&Writer> {
        self.disk.as_ref().filter(|_| self.previous.is_none())
    }

    /// Passes the whole local state, with what the edits register, to the writer task.
    fn put_all(&mut self, local: &LocalState, edits: &[Edit]) {
        self.due = None;
        self.unsaved = RowIds::default();
        let Some(writer) = self.writer() else { return };
        let kept = PersistedServices::of(local, &Scope::Everything).with(edits);
        writer.newest.send_if_modified(|draft| {
            let changed = *draft.kept != kept || draft.added.is_some();
            if changed {
                *draft = Draft { number: draft.number + 1, kept: Arc::new(kept), added: None };
            }
            changed
        });
    }

    /// Like `put_all`, but only with the rows that the whole file may lack.
    fn put_added(&mut self, local: &LocalState, edits: &[Edit]) {
        edits.iter().for_each(|edit| self.unsaved.note(edit));
        let Some(writer) = self.writer() else { return };
        let added = PersistedServices::of(local, &Scope::Only(self.unsaved.clone())).with(edits);
        writer.newest.send_modify(|draft| {
            draft.number += 1;
            draft.added = Some(added);
        });
    }

    /// Returns whether the second file should take the next write. While commands follow each other
    /// without a pause, no regular write happens, so one that is due is made now.
    fn may_add(&self, local: &LocalState) -> bool {
        let has_node =
            |writer: &Writer| writer.newest.borrow().kept.node_create == local.node_create;
        local.service_count() + local.check_count() > FEW_ROWS
            && self.due.is_none_or(|due| due > Instant::now())
            && self.writer().is_some_and(has_node)
    }

    /// Persists the checks in these edits before their command is sent. Returns once they are on
    /// disk. The agent may crash as soon as the catalog has them, and apps do not register twice.
    pub(super) fn persist_first(
        &mut self,
        local: &LocalState,
        edits: &[Edit],
    ) -> impl Future<Output = ()> + Send + use<> {
        self.ahead = self.disk.is_some() && edits.iter().any(|edit| is_new_probe(local, edit));
        if self.ahead && self.may_add(local) {
            self.put_added(local, edits);
        } else if self.ahead {
            self.put_all(local, edits);
        }
        self.until_written(self.ahead)
    }

    /// Writes the current local state now. Returns once it is on disk.
    pub(super) fn save_now(
        &mut self,
        local: &LocalState,
    ) -> impl Future<Output = ()> + Send + use<> {
        self.put_all(local, &[]);
        self.until_written(true)
    }

    fn until_written(&self, is_needed: bool) -> impl Future<Output = ()> + Send + use<> {
        let disk = self.disk.as_ref().filter(|_| is_needed);
        let written = disk.map(|disk| (disk.newest.borrow().number, disk.tried.clone()));
        async move {
            if let Some((number, mut tried)) = written {
                let known = tried.wait_for(|tried| *tried >= number);
                let _ = tokio::time::timeout(WRITE_TIMEOUT, known).await;
            }
        }
    }

    /// Allows regular writes again. Must be called when the command was applied or has failed.
    pub(super) fn command_done(&mut self) {
        self.ahead = false;
    }
}

/// Returns whether an edit registers a probe that the agent has not run before.
fn is_new_probe(local: &LocalState, edit: &Edit) -> bool {
    let Edit::PutCheck(Check { def, source: Source::Api, .. }) = edit else { return false };
    let known = local.check(&def.id);
    matches!(def.kind, CheckKind::Probe { .. })
        && known.is_none_or(|known| known.def != *def || known.source != Source::Api)
}

impl PersistedServices {
    fn of(local: &LocalState, scope: &Scope) -> PersistedServices {
        let services =
            scope.services(local).into_iter().filter(|service| service.source == Source::Api);
        let checks = scope.checks(local).into_iter().filter(|check| check.source == Source::Api);
        let pending_results = local.pending.rows().iter().filter_map(|row| {
            let Row::Result(id) = row else { return None };
            let Check { status, output, .. } = local.check(id)?;
            // It holds whatever the catalog has, so it needs no index.
            Some(UnsentResult {
                check: id.clone(),
                status: *status,
                output: output.clone(),
                after: 0,
            })
        });
        let changes = local.pending.changes().clone();
        PersistedServices {
            node_create: local.node_create,
            history: local.history,
            results: local.unsent_results.iter().cloned().chain(pending_results).collect(),
            pending: local.pending.rows().clone(),
            is_unauthenticated: changes
                .values()
                .any(|change| change.permissions == [Permission::UNAUTHENTICATED]),
            changes,
            services: services.map(|service| service.def.clone()).collect(),
            checks: checks.map(|check| check.def.clone()).collect(),
        }
    }

    /// Returns the changes behind the pending rows.
    pub(super) fn changes(&self) -> Changes {
        if !self.changes.is_empty() {
            return self.changes.clone();
        }
        let permission = self.is_unauthenticated.then_some(Permission::UNAUTHENTICATED);
        let rows = self.pending.iter().filter(|row| !matches!(row, Row::Result(_)));
        rows.map(|row| (row.clone(), Change::new(row.clone(), permission.clone()))).collect()
    }

    /// Adds what the edits register. A changed definition is kept in both forms, the newer one
    /// last, because the catalog may have either.
    fn with(mut self, edits: &[Edit]) -> PersistedServices {
        for edit in edits {
            match edit {
                Edit::PutService(Service { def, source: Source::Api }) => {
                    self.services.push(def.clone());
                }
                Edit::PutCheck(Check { def, source: Source::Api, .. }) => {
                    self.checks.push(def.clone());
                }
                _ => {}
            }
        }
        // The order is that of the local state, so that the same content is not written again
        // later.
        self.services.sort_by(|a, b| a.id.cmp(&b.id));
        self.services.dedup();
        self.checks.sort_by(|a, b| a.id.cmp(&b.id));
        self.checks.dedup();
        self
    }

    /// Returns the edits that add what the local state lacks.
    pub(super) fn edits(self, local: &LocalState, state: &State) -> Vec<Edit> {
        let missing = |def: &ServiceDef| local.service(&def.id).is_none();
        let services = self.services.into_iter().filter(missing);
        let mut edits: Vec<Edit> =
            services.map(|def| Edit::PutService(Service { def, source: Source::Api })).collect();
        let allowed = |def: &CheckDef| local.exec_checks || !runs_program(def);
        let checks = self.checks.into_iter().filter(|def| local.check(&def.id).is_none());
        let checks = checks.filter(allowed).map(|def| match state.check(&local.folded, &def.id) {
            Some(row) if row.source == Source::Api => adopted_check(local, def, row, state),
            _ => Check::new(def, Source::Api),
        });
        edits.extend(checks.map(Edit::PutCheck));
        edits
    }
}

fn encode(kept: &PersistedServices) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    bytes.extend(postcard::to_vec(kept).unwrap_or_default());
    bytes
}

fn decode(bytes: &[u8]) -> Option<PersistedServices> {
    match bytes.split_first() {
        Some((&VERSION, kept)) => postcard::from_bytes(kept).ok(),
        _ => None,
    }
}

/// Why a file of the previous run cannot be used.
#[derive(Debug, thiserror::Error)]
enum LoadError {
    #[error(transparent)]
    Read(#[from] IdentityError),
    #[error(transparent)]
    Checksum(#[from] checksum::Mismatch),
    #[error("it is damaged, or of a newer release")]
    Format,
}

/// Loads both files. One that cannot be read is moved aside, and the agent takes its services from
/// the catalog, as it does with a new disk.
fn load(dir: &DataDir, status_board: &StatusBoard) -> Option<PersistedServices> {
    let (mut kept, digest) = load_whole(dir).unwrap_or_else(|error| {
        report_damage(&dir.set_aside_registrations(), &error, status_board);
        None
    })?;
    match load_added(dir, digest) {
        Ok(added) => {
            kept.services.extend(added.services);
            kept.checks.extend(added.checks);
        }
        Err(error) => report_damage(&dir.set_aside_added_registrations(), &error, status_board),
    }
    Some(kept)
}

fn load_whole(dir: &DataDir) -> Result<Option<(PersistedServices, Digest)>, LoadError> {
    let Some(bytes) = dir.load_registrations()? else { return Ok(None) };
    let kept = decode(checksum::verify(&bytes)?).ok_or(LoadError::Format)?;
    Ok(Some((kept, digest_of(&bytes))))
}

fn load_added(dir: &DataDir, whole: Digest) -> Result<PersistedServices, LoadError> {
    let Some(bytes) = dir.load_added_registrations()? else {
        return Ok(PersistedServices::default());
    };
    let content = checksum::verify(&bytes)?;
    let (digest, added) = content.split_at_checked(whole.0.len()).ok_or(LoadError::Format)?;
    // After a crash or a rollback, it may belong to an older version of the first file.
    if digest != whole.0.as_slice() {
        return Ok(PersistedServices::default());
    }
    decode(added).ok_or(LoadError::Format)
}

fn report_damage(file: &Path, error: &LoadError, status_board: &StatusBoard) {
    let text = format!(
        "cannot use {}: {error}. If services or checks of this agent are missing, register them \
         again, or put the file back. A restart clears this warning",
        file.display()
    );
    tracing::warn!("{text}");
    status_board.set(DAMAGE_SUBJECT, Level::Warning, text);
}

/// A draft that is on disk, with the digest of its first file.
type Stored = (Draft, Digest);

/// Writes the files that differ from `before`, if that is known. The second file goes last: until the
/// first is replaced, it has registrations that the first lacks.
fn store(dir: &DataDir, draft: Draft, before: Option<Stored>) -> Result<Stored, IdentityError> {
    let whole = match before {
        Some((before, whole)) if Arc::ptr_eq(&before.kept, &draft.kept) => whole,
        _ => {
            let bytes = checksum::append(encode(&draft.kept));
            dir.store_registrations(&bytes)?;
            digest_of(&bytes)
        }
    };
    let added = draft.added.as_ref().map(|added| [&whole.0[..], &encode(added)].concat());
    dir.store_added_registrations(added.map(checksum::append).as_deref())?;
    Ok((draft, whole))
}

/// Writes each change to the file. Ends after the last change, once the sender is dropped.
async fn write(
    dir: DataDir,
    mut changes: watch::Receiver<Draft>,
    tried: watch::Sender<u64>,
    status_board: StatusBoard,
) {
    let mut backoff = Backoff::new(WRITE_DELAY, MAX_BACKOFF);
    let mut failed = false;
    let mut stored = None;
    loop {
        let again = async { tokio::time::sleep(backoff.next_delay()).await };
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = again, if failed => {}
        }
        let draft = changes.borrow_and_update().clone();
        let number = draft.number;
        let dir = dir.clone();
        let before = stored.take();
        let written = run_blocking(move || {
            let stored = store(&dir, draft, before);
            let marked = dir.store_unsaved_mark(stored.is_err());
            stored.and_then(|stored| marked.map(|()| stored))
        })
        .await;
        failed = matches!(written, Ok(Err(_)));
        match written {
            Ok(Ok(draft)) => stored = Some(draft),
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot save the registered services yet");
                let text = format!("cannot write {error}; continuing from memory, and retrying");
                status_board.set(WRITE_SUBJECT, Level::Warning, text);
            }
            Err(_) => {}
        }
        if !failed {
            backoff.reset();
            status_board.clear(WRITE_SUBJECT);
        }
        tried.send_replace(number);
    }
}
