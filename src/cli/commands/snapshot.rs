//! `remora snapshot`: saves a backup, restores one, or verifies one without an agent.

mod access;
mod clock;
mod directory;
mod etcd;
mod restore;
mod source;
mod summary;
mod target;
mod user_data;

use std::io::Write as _;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::Context as _;
use serde_json::json;

use remora_import::etcd::has_magic;
use remora_state::{BackupHead, BackupReader, BackupSummary, State};
use remora_text::units::{Unit, count};

use crate::agent::Signals;
use crate::cli::Result;
use crate::cli::connection::ApiArgs;
use crate::cli::console::output::{self, OutputArgs};
use crate::cli::console::progress::Progress;
use crate::cli::console::signals::interrupted;
use source::Source;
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
    /// Replace the cluster's data, or only its keys, with the content of a backup
    ///
    /// It first prints what will change. A snapshot of etcd is loaded at a far higher revision, but otherwise like
    /// an import with `--force`.
    Restore(restore::Args),
    /// Check a backup or a snapshot of etcd and show what is in it, without an agent
    Inspect {
        /// Backup to read, `-` for standard input
        file: PathBuf,
        #[command(flatten)]
        output: OutputArgs,
    },
}

pub(super) async fn run(command: Command) -> Result {
    match command {
        Command::Save { dir: Some(dir), keep, api, .. } => save_dated(&dir, keep, &api).await,
        Command::Save { file, api, .. } => save(&file.unwrap_or_default(), &api).await,
        Command::Restore(args) => restore::run(&args).await,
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
    let mut reader = BackupReader::verifier();
    let progress = Progress::new("saving", Unit::Bytes, None);
    let download = async {
        let mut backup = api.download_backup().await?;
        while let Some(chunk) = backup.next_chunk().await? {
            progress.add(chunk.len());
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
    let BackupSummary { head, has_root, is_restorable, .. } = reader.summarize()?;
    let BackupHead { revision, keys, instances, sealed_authority, .. } = head;
    if !is_restorable {
        note!("remora: warning: only larger servers can restore this much data");
    }
    let is_stream = matches!(target, Target::Stream(_));
    target.finish()?;
    if let Err(error) = api.confirm_backup().await {
        note!(
            "remora: warning: the backup is saved, but the cluster has not recorded that: {error}"
        );
    }
    if sealed_authority.is_empty() && has_root {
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

pub(super) fn read_backup(file: &Path) -> Result<(BackupHead, State)> {
    let mut source = Source::open(file)?;
    Ok(source.read(BackupReader::default(), None)?.finish().context(source.name)?)
}

fn inspect(file: &Path, output: OutputArgs) -> Result {
    let mut source = Source::open(file)?;
    if has_magic(&source.start) {
        return print_summary(&etcd::summarize(file, &etcd::read(&source)?), output);
    }
    let head = source.verify(None)?.head;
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
