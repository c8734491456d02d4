//! `remora snapshot`: saves a backup, restores one, or verifies one without an agent.

mod access;
mod clock;
mod directory;
mod etcd;
mod target;
mod user_data;

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::num::NonZeroUsize;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, anyhow};
use serde_json::json;

use remora_admin_api::{ImportParams, RestoreResponse};
use remora_client::{Client, Probe, Reason};
use remora_cluster::{TrailerStripper, Unpacker};
use remora_import::etcd::{MAGIC_END, Snapshot, has_magic};
use remora_lifecycle::disk::in_memory;
use remora_state::{BackupHead, BackupReader, ImportSummary, State};
use remora_text::units::{Unit, count};

use crate::agent::Signals;
use crate::cli::connection::ApiArgs;
use crate::cli::console::advice::AgentFlags;
use crate::cli::console::output::{self, OutputArgs};
use crate::cli::console::progress::Progress;
use crate::cli::console::signals::interrupted;
use crate::cli::polling::retry;
use crate::cli::{CliError, Result};
use target::{Target, is_stdio};

const LACKS_CA: &str = "the backup has all data, but lacks the agents' CA. After the loss of all \
                        servers, it can only fill a new cluster, which agents must join again. To \
                        include the CA, set cluster.backup_key_file on the servers (Helm: \
                        backup.keySecret)";

#[derive(clap::Subcommand)]
pub(in crate::cli) enum Command {
    /// Save everything in the cluster to a file
    Save {
        /// File to write, `-` for standard output
        #[arg(required_unless_present = "dir", conflicts_with_all = ["dir", "keep"])]
        file: Option<PathBuf>,
        /// Write DIR/remora-YYYYMMDDTHHMMSSZ.snap instead of a file
        #[arg(long)]
        dir: Option<PathBuf>,
        /// Afterwards delete all but the newest N such files in DIR
        #[arg(long, value_name = "N", requires = "dir")]
        keep: Option<NonZeroUsize>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Replace everything in the cluster with the content of a backup
    ///
    /// A snapshot of etcd is loaded as by `remora import etcd --force`, but at a far higher
    /// revision.
    Restore(RestoreArgs),
    /// Check a backup or a snapshot of etcd and show what is in it, without an agent
    Inspect {
        /// Backup to read, `-` for standard input
        file: PathBuf,
        #[command(flatten)]
        output: OutputArgs,
    },
}

#[derive(clap::Args)]
pub(in crate::cli) struct RestoreArgs {
    /// Backup to read, `-` for standard input, or a directory for its newest dated backup
    file: PathBuf,
    /// Succeed without restoring if the cluster has user data
    #[arg(long)]
    if_empty: bool,
    /// Wait until the cluster has a quorum, but no longer than this
    #[arg(long, value_name = "TIME", value_parser = crate::cli::flags::duration)]
    wait: Option<Duration>,
    /// Add N to the revision of etcd's snapshot, by default 1000000000 or more. Use 0 only if
    /// etcd took no write after the snapshot: its watchers can then continue
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(i64).range(0..=etcd::MAX_BUMP))]
    bump_revision: Option<i64>,
    /// Let the backup disable ACLs or etcd's authentication, or loosen the default policy
    #[arg(long)]
    allow_open: bool,
    #[command(flatten)]
    api: ApiArgs,
}

pub(super) async fn run(command: Command) -> Result {
    match command {
        Command::Save { dir: Some(dir), keep, api, .. } => save_dated(&dir, keep, &api).await,
        Command::Save { file, api, .. } => save(&file.unwrap_or_default(), &api).await,
        Command::Restore(args) => restore(&args).await,
        Command::Inspect { file, output } => inspect(&file, output),
    }
}

async fn save_dated(dir: &Path, keep: Option<NonZeroUsize>, api: &ApiArgs) -> Result {
    remora_lifecycle::disk::create_dir_durably(dir, 0o777)
        .with_context(|| format!("cannot create {}", dir.display()))?;
    let name = directory::file_name(SystemTime::now());
    save(&dir.join(&name), api).await?;
    keep.map_or(Ok(()), |keep| directory::delete_old(dir, &name, keep.get(), SystemTime::now()))
}

/// Saves a backup. A file is written only if the backup is complete and verified. With a pipe, only
/// the exit code reveals a truncated backup.
async fn save(file: &Path, api: &ApiArgs) -> Result {
    let api = api.open()?;
    let mut target = Target::open(file)?;
    let mut reader = BackupReader::default();
    let mut len = 0;
    let progress = Progress::new("saving", Unit::Bytes, None);
    let download = async {
        let mut backup = api.download_backup().await?;
        while let Some(chunk) = backup.next_chunk().await? {
            progress.add(chunk.len());
            len += chunk.len() as u64;
            let written = target.file().write_all(&chunk);
            written.with_context(|| format!("cannot write {}", target_name(file)))?;
            reader.push(&chunk)?;
        }
        Result::Ok(())
    };
    // A signal must not leave a partial file behind.
    let mut signals = Signals::listen()?;
    tokio::select! {
        done = download => done?,
        signal = signals.next() => return Err(interrupted(signal, "receiving the response")),
    }
    drop(progress);
    let (BackupHead { revision, keys, instances, sealed_authority, .. }, state) =
        reader.finish()?;
    if !state.is_restorable(len) {
        note!("remora: warning: only larger servers can restore this much data");
    }
    let is_stream = matches!(target, Target::Stream(_));
    target.finish()?;
    if sealed_authority.is_empty() && state.identity().root.is_some() {
        note!("remora: warning: {LACKS_CA}");
    }
    let contents = [count(keys, "key"), count(instances, "instance")].join(", ");
    let message = format!("{}: revision {revision}, {contents}", target_name(file));
    if is_stream {
        note!("{message}");
        return Ok(());
    }
    output::print(&message)
}

fn target_name(file: &Path) -> String {
    if is_stdio(file) { "standard output".to_owned() } else { file.display().to_string() }
}

/// A verified file, ready to be sent.
struct Upload {
    body: File,
    /// `None` for a backup of Remora.
    etcd: Option<etcd::Contents>,
}

/// The end of an attempt to restore that must not be repeated.
enum Attempt {
    /// The cluster has this kind of user data.
    Skipped(&'static str),
    /// The access control before the attempt, and the agent's final reply or the lack of one.
    Answered(Option<access::Access>, Box<remora_client::Result<Restored>>),
}

enum Restored {
    Backup(RestoreResponse),
    Etcd(ImportSummary),
}

async fn restore(args: &RestoreArgs) -> Result {
    let wait = args.wait.unwrap_or_default();
    // A cluster that has its data needs no backup, so a missing one is not an error then.
    if let (_, Some(kind)) =
        retry(&args.api, wait, async |api| check_cluster(api, args).await).await?
    {
        return report_skipped(kind);
    }
    let path = &args.file;
    let is_dir = !is_stdio(path) && path.is_dir();
    let file = if is_dir { directory::find_newest(path, SystemTime::now())? } else { path.clone() };
    // Verifies the backup first, so that a damaged file never reaches the cluster.
    let mut source = Source::open(&file)?;
    // A backup contains no date, and a pipe may have none either.
    let modified = source.file.metadata().and_then(|metadata| metadata.modified());
    let date = modified.unwrap_or_else(|_| SystemTime::now());
    let (upload, cluster_of_edges) = match source.check()? {
        Checked::Backup(..) if args.bump_revision.is_some() => {
            let name = &source.name;
            let error = anyhow!("{name} is not a snapshot of etcd: remove --bump-revision");
            return Err(CliError::usage(error));
        }
        Checked::Backup(body, cluster) => (Upload { body, etcd: None }, cluster),
        Checked::Etcd(snapshot) => {
            (etcd::prepare(snapshot, args.bump_revision, &source.name)?, None)
        }
    };
    let (api, attempt) =
        retry(&args.api, wait, async |api| attempt_restore(api, args, &upload).await).await?;
    let (before, restored) = match attempt {
        Attempt::Skipped(kind) => return report_skipped(kind),
        Attempt::Answered(before, restored) => (before, (*restored)?),
    };
    let RestoreResponse { revision, keys } = match restored {
        Restored::Backup(response) => response,
        Restored::Etcd(summary) => {
            return etcd::report(upload.etcd.unwrap_or_default(), &summary, &source.name);
        }
    };
    if clock::is_behind(revision, date) {
        note!("remora: warning: {}", clock::WARNING);
    }
    if let Some(cluster) = cluster_of_edges
        && api.status().await.is_ok_and(|status| status.cluster_id != format!("{cluster:032x}"))
    {
        note!(
            "remora: warning: the backup's edges cannot join this other cluster. To keep them, use `install --restore` or `remora recover --backup` instead"
        );
    }
    if let Some(before) = before {
        let after = access::fetch(&api).await;
        for warning in access::warnings(before, after, &AgentFlags::of(&args.api)) {
            note!("remora: warning: {warning}");
        }
    }
    let keys = count(keys, "key");
    output::print(&format!("restored {}: {keys}, now at revision {revision}", source.name))
}

fn report_skipped(kind: &str) -> Result {
    output::print(&format!("nothing was restored: the cluster has {kind}"))
}

/// Fails if the restore has to wait. Returns the kind of user data that prevents it, if any.
async fn check_cluster(api: &Client, args: &RestoreArgs) -> Result<Option<&'static str>> {
    if args.if_empty {
        return user_data::fetch(api).await;
    }
    if args.wait.is_some() {
        api.probe(Probe::LinearizableRead).await?;
    }
    Ok(None)
}

/// Sends the upload. Fails only if it is certain that nothing has changed, so that a failure may be
/// retried.
async fn attempt_restore(api: &Client, args: &RestoreArgs, upload: &Upload) -> Result<Attempt> {
    // Verifying a large backup takes minutes, in which clients may have written.
    if let Some(kind) = check_cluster(api, args).await? {
        return Ok(Attempt::Skipped(kind));
    }
    // A forming cluster confirms reads before its servers accept requests.
    match api.servers().await {
        Err(error) if error.is_refusal() => return Ok(Attempt::Answered(None, Err(error).into())),
        servers => servers?,
    };
    let before = access::fetch(api).await;
    let stale = upload.etcd.is_some() && args.bump_revision.is_none();
    let mut restored = send(api, upload, args.allow_open, stale).await?;
    // Earlier releases reject the parameter.
    if stale && restored.as_ref().is_err_and(|it| it.has_reason(Reason::UnknownParameter)) {
        restored = send(api, upload, args.allow_open, false).await?;
    }
    // The status alone may be a proxy's, which cannot know the outcome.
    if restored.as_ref().is_err_and(|it| it.has_reason(Reason::NothingRestored)) {
        restored = Ok(restored?);
    }
    Ok(Attempt::Answered(before, restored.into()))
}

/// Fails only if the upload cannot be read. The inner result is that of the request.
async fn send(
    api: &Client,
    upload: &Upload,
    allow_open: bool,
    stale: bool,
) -> io::Result<remora_client::Result<Restored>> {
    let body = upload.body.try_clone()?;
    let progress = Progress::new("restoring", Unit::Bytes, Some(body.metadata()?.len()));
    let on_progress = move |len| progress.add(len);
    Ok(if upload.etcd.is_some() {
        let params = ImportParams { force: true, stale, ..ImportParams::default() };
        api.import_etcd(body, params, on_progress).await.map(Restored::Etcd)
    } else {
        api.restore(body, allow_open, on_progress).await.map(Restored::Backup)
    })
}

pub(super) fn read_backup(file: &Path) -> Result<(BackupHead, State)> {
    Source::open(file)?.read(None)
}

fn inspect(file: &Path, output: OutputArgs) -> Result {
    let mut source = Source::open(file)?;
    if has_magic(&source.start) {
        return print_summary(&etcd::summarize(file, &etcd::read(&source)?), output);
    }
    let (head, _) = source.read(None)?;
    let summary = json!({
        "file": serde_json::to_value(file)?,
        "cluster": format!("{:032x}", head.cluster),
        "lineage": format!("{:016x}", head.lineage),
        "release": head.release,
        "level": head.level,
        "index": head.index,
        "revision": head.revision,
        "members": head.members,
        "keys": head.keys,
        "leases": head.leases,
        "nodes": head.nodes,
        "instances": head.instances,
        "checks": head.checks,
        "has_authority": !head.sealed_authority.is_empty(),
        "checksum": "ok",
    });
    print_summary(&summary, output)
}

fn print_summary(value: &serde_json::Value, output: OutputArgs) -> Result {
    let rows = value.as_object().into_iter().flatten().map(|(name, value)| {
        let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        [name.clone(), value]
    });
    output.print(value, &output::table(["FIELD", "VALUE"], rows.collect()))
}

/// A backup that has been verified.
enum Checked {
    /// With the id of its cluster, if that had edges or relays.
    Backup(File, Option<u128>),
    Etcd(Snapshot),
}

/// The file or stream that a backup is read from.
struct Source {
    file: File,
    /// The first bytes, which have been read from `file` to detect the format.
    start: Vec<u8>,
    name: String,
    /// True if the source can be read only once, like a pipe.
    is_stream: bool,
}

impl Source {
    fn open(file: &Path) -> Result<Source> {
        if is_stdio(file) {
            let file = io::stdin().as_fd().try_clone_to_owned()?.into();
            return Source::new(file, "standard input".to_owned(), true);
        }
        let name = file.display().to_string();
        let opened = File::open(file).with_context(|| format!("cannot read {name}"));
        let file = opened.map_err(CliError::usage)?;
        let is_stream = !file.metadata()?.is_file();
        Source::new(file, name, is_stream)
    }

    fn new(file: File, name: String, is_stream: bool) -> Result<Source> {
        let mut start = Vec::new();
        let read = (&file).take(MAGIC_END).read_to_end(&mut start);
        read.with_context(|| format!("cannot read {name}"))?;
        Ok(Source { file, start, name, is_stream })
    }

    /// Reads and verifies the backup, which may also be a snapshot of etcd.
    fn check(&mut self) -> Result<Checked> {
        if has_magic(&self.start) {
            return etcd::read(self).map(Checked::Etcd);
        }
        // A pipe can be read only once, so its content is buffered in memory.
        let mut copy = if self.is_stream { Some(in_memory()?) } else { None };
        let (head, state) = self.read(copy.as_mut())?;
        let cluster = state.members().any(|it| it.role.follows()).then_some(head.cluster);
        Ok(Checked::Backup(copy.map_or_else(|| self.file.try_clone(), Ok)?, cluster))
    }

    /// Reads and verifies the whole backup. Also copies it into the given file, if any.
    fn read(&mut self, mut copy: Option<&mut File>) -> Result<(BackupHead, State)> {
        let progress = Progress::new("checking", Unit::Bytes, None);
        let (mut stripper, mut reader) = (TrailerStripper::default(), BackupReader::default());
        let mut input = self.start.as_slice().chain(&self.file);
        let mut unpacker = Unpacker::default();
        let mut chunk = vec![0; Unpacker::PIECE];
        loop {
            let len = match input.read(&mut chunk) {
                Ok(0) => break,
                Ok(len) => len,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(anyhow!("cannot read {}: {error}", self.name).into()),
            };
            progress.add(len);
            let chunk = &chunk[..len];
            if let Some(copy) = &mut copy {
                copy.write_all(chunk).context("cannot buffer the backup in memory")?;
            }
            let backup = unpacker.push(chunk).with_context(|| self.name.clone())?;
            reader.push(&stripper.push(&backup)).with_context(|| self.name.clone())?;
        }
        let backup = unpacker.finish().with_context(|| self.name.clone())?;
        reader.push(&stripper.push(&backup)).with_context(|| self.name.clone())?;
        let last = stripper.finish().with_context(|| self.name.clone())?;
        reader.push(&last).with_context(|| self.name.clone())?;
        Ok(reader.finish().with_context(|| self.name.clone())?)
    }
}
