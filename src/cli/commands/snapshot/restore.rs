//! `remora snapshot restore`: verifies a backup, prints what it changes, and sends it.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::anyhow;

use remora_admin_api::{ImportParams, RestoreResponse, RestoreSummary, RestoredKeys};
use remora_client::{Client, Probe, Reason, RestoreAccess};
use remora_model::Feature;
use remora_state::ImportSummary;
use remora_text::errors::error_message;
use remora_text::units::{Unit, count};

use super::source::{Checked, Source};
use super::target::is_stdio;
use super::{access, clock, directory, etcd, summary, user_data};
use crate::cli::connection::ApiArgs;
use crate::cli::console::advice::AgentFlags;
use crate::cli::console::output;
use crate::cli::console::progress::Progress;
use crate::cli::polling::retry;
use crate::cli::{CliError, Result};

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Backup to read, `-` for standard input, or a directory for its newest dated backup
    file: PathBuf,
    /// Print what would change, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Restore only the keys, by ordinary writes. The keys of locks and leases stay as they are
    #[arg(long, conflicts_with_all = ["bump_revision", "with_access", "allow_open"])]
    keys_only: bool,
    /// Like --keys-only, for the keys that start with this
    #[arg(long, conflicts_with_all = ["bump_revision", "with_access", "allow_open"])]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    prefix: Option<String>,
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
    /// Also restore this cluster's tokens, policies, roles and etcd users, even revoked ones
    #[arg(long)]
    with_access: bool,
    /// Like --with-access, and let the backup disable ACLs or etcd's authentication, or loosen the
    /// default policy
    #[arg(long)]
    allow_open: bool,
    #[command(flatten)]
    api: ApiArgs,
}

impl Args {
    fn access(&self) -> RestoreAccess {
        if self.allow_open {
            RestoreAccess::RestoreOpen
        } else if self.with_access {
            RestoreAccess::Restore
        } else {
            RestoreAccess::Keep
        }
    }

    /// Returns the prefix of a restore of keys alone.
    fn key_prefix(&self) -> Option<&str> {
        self.prefix.as_deref().or(self.keys_only.then_some(""))
    }
}

/// A verified file, ready to be sent.
pub(super) struct Upload {
    pub(super) body: File,
    /// `None` for a backup of Remora.
    pub(super) etcd: Option<etcd::Contents>,
}

impl Upload {
    /// Returns a handle of the file, and the callback of a progress bar for sending it.
    fn start(&self, verb: &'static str) -> io::Result<(File, impl Fn(usize) + Send + use<>)> {
        let body = self.body.try_clone()?;
        let progress = Progress::new(verb, Unit::Bytes, Some(body.metadata()?.len()));
        Ok((body, move |len| progress.add(len)))
    }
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
    Keys(RestoredKeys),
}

pub(super) async fn run(args: &Args) -> Result {
    let wait = args.wait.unwrap_or_default();
    // A cluster that has its data needs no backup, so a missing one is not an error then.
    let (api, existing) =
        retry(&args.api, wait, async |api| check_cluster(api, args).await).await?;
    if let Some(kind) = existing {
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
    if args.dry_run {
        let (_, changes) =
            retry(&args.api, wait, async |api| preview(api, args, &upload).await).await?;
        clock::check(changes.server_time_s, date)?;
        let changes = summary::format(&changes);
        return output::print(&format!("{changes}\n\nDry run: nothing was changed."));
    }
    // The backup's tokens may replace the caller's, and the agent then denies its status.
    let earlier_status = api.status().await;
    let (api, attempt) =
        retry(&args.api, wait, async |api| attempt_restore(api, args, &upload, date).await).await?;
    let (before, restored) = match attempt {
        Attempt::Skipped(kind) => return report_skipped(kind),
        Attempt::Answered(before, restored) => (before, (*restored)?),
    };
    let RestoreResponse { revision, keys } = match restored {
        Restored::Backup(response) => response,
        Restored::Keys(keys) => return report_keys(keys, &source.name),
        Restored::Etcd(summary) => {
            return etcd::report(upload.etcd.unwrap_or_default(), &summary, &source.name);
        }
    };
    if clock::is_behind(revision, date) {
        note!("remora: warning: {}", clock::WARNING);
    }
    if let Some(cluster) = cluster_of_edges
        && let Ok(status) = api.status().await.or(earlier_status)
        && status.cluster_id != format!("{cluster:032x}")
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

fn report_keys(RestoredKeys { written, deleted, skipped }: RestoredKeys, name: &str) -> Result {
    if skipped > 0 {
        note!("kept the newer state of {}, changed since the summary", count(skipped, "key"));
    }
    output::print(&format!("restored the keys of {name}: {written} written, {deleted} deleted"))
}

/// Asks the server what the restore would change.
async fn preview(api: &Client, args: &Args, upload: &Upload) -> Result<RestoreSummary> {
    api.check_may_restore().await?;
    let (body, on_progress) = upload.start("comparing")?;
    if upload.etcd.is_some() && args.key_prefix().is_none() {
        let params = ImportParams { dry_run: true, ..import_params(args.access()) };
        let import = api.import_etcd(body, params, on_progress).await?;
        return Ok(summary::of_import(&import, api.caller().await?.users));
    }
    let access = match args.access() {
        // Below that level every restore has this effect, and an older server rejects the parameter.
        RestoreAccess::Restore if !api.supports(Feature::RestoreKeepsAccess).await? => {
            RestoreAccess::Keep
        }
        access => access,
    };
    let changes = api.preview_restore(body, args.key_prefix(), access, on_progress).await?;
    let why =
        "the server runs an older release: upgrade it for --dry-run, --keys-only and --prefix";
    changes.ok_or_else(|| CliError::usage(anyhow!(why)))
}

/// Returns the parameters with which a snapshot of etcd is loaded.
fn import_params(access: RestoreAccess) -> ImportParams {
    let with_access = access != RestoreAccess::Keep;
    ImportParams { force: true, with_access, ..ImportParams::default() }
}

fn report_skipped(kind: &str) -> Result {
    output::print(&format!("nothing was restored: the cluster has {kind}"))
}

/// Fails if the restore has to wait. Returns the kind of user data that prevents it, if any.
async fn check_cluster(api: &Client, args: &Args) -> Result<Option<&'static str>> {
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
async fn attempt_restore(
    api: &Client,
    args: &Args,
    upload: &Upload,
    date: SystemTime,
) -> Result<Attempt> {
    // A forming cluster confirms reads before its servers accept requests.
    match api.servers().await {
        Err(error) if error.is_refusal() => return Ok(Attempt::Answered(None, Err(error).into())),
        servers => servers?,
    };
    let changes = match preview(api, args, upload).await {
        // In a disaster, the lack of a summary must not prevent the restore of everything.
        Err(failure) if args.key_prefix().is_none() => {
            let why = error_message(&failure.error);
            note!("remora: warning: cannot show what the restore changes: {why}");
            None
        }
        changes => Some(changes?),
    };
    if let Some(changes) = &changes {
        clock::check(changes.server_time_s, date)?;
        // Standard output keeps its one line, which scripts read.
        note!("{}\n", summary::format(changes));
        // A server of an earlier release would not refuse.
        if !changes.revived.is_empty() && args.access() == RestoreAccess::Keep {
            let why = "nothing was restored: this restore cannot keep the cluster's access control, \
                       and would bring back the rights above. Add --with-access to accept that";
            return Err(CliError::usage(anyhow!(why)));
        }
    }
    // Verifying and comparing a large backup takes minutes, in which clients may have written.
    if let Some(kind) = check_cluster(api, args).await? {
        return Ok(Attempt::Skipped(kind));
    }
    if let Some((prefix, changes)) = args.key_prefix().zip(changes) {
        let (body, on_progress) = upload.start("restoring")?;
        let restored = api.restore_keys(body, prefix, changes.revision, on_progress).await;
        return Ok(Attempt::Answered(None, restored.map(Restored::Keys).into()));
    }
    let before = access::fetch(api).await;
    let stale = upload.etcd.is_some() && args.bump_revision.is_none();
    let mut restored = send(api, upload, args.access(), stale).await?;
    // Earlier releases always import etcd's users, and reject that parameter. Some reject both.
    for stale in [stale, false].into_iter().filter(|_| upload.etcd.is_some()) {
        if restored.as_ref().is_err_and(|it| it.has_reason(Reason::UnknownParameter)) {
            restored = send(api, upload, RestoreAccess::Keep, stale).await?;
        }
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
    access: RestoreAccess,
    stale: bool,
) -> io::Result<remora_client::Result<Restored>> {
    let (body, on_progress) = upload.start("restoring")?;
    Ok(if upload.etcd.is_some() {
        let params = ImportParams { stale, ..import_params(access) };
        api.import_etcd(body, params, on_progress).await.map(Restored::Etcd)
    } else {
        api.restore(body, access, on_progress).await.map(Restored::Backup)
    })
}
