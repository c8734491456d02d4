//! Restores and inspects etcd's snapshot files.

use std::io::{self, Read as _};
use std::path::Path;

use anyhow::{Context as _, anyhow};
use serde_json::{Value, json};

use remora_import::etcd::{Snapshot, encode, notes, spool_file};
use remora_model::limits;
use remora_state::ImportSummary;
use remora_text::units::{count, human_bytes};

use super::restore::Upload;
use super::source::Source;
use crate::cli::Result;
use crate::cli::console::output;

/// More writes than etcd is likely to have taken after a snapshot: a week at 1,500 per second.
const DEFAULT_BUMP: i64 = 1_000_000_000;
/// Keeps revisions exact for clients that read them as floating-point numbers.
pub(super) const MAX_BUMP: i64 = 1_000_000_000_000_000;

pub(super) fn read(source: &Source) -> Result<Snapshot> {
    let name = &source.name;
    if !source.is_stream {
        return Ok(Snapshot::read(&source.file).with_context(|| name.clone())?);
    }
    // The pages of a snapshot are not in order, so a pipe is copied first.
    let max = limits::BACKUP as u64;
    let mut copy = spool_file()?;
    let mut stream = source.start.as_slice().chain(&source.file).take(max + 1);
    let copied = io::copy(&mut stream, &mut copy);
    if copied.with_context(|| format!("cannot copy {name} to TMPDIR"))? > max {
        let max = human_bytes(max);
        return Err(anyhow!("{name} exceeds {max}: compact and defragment etcd").into());
    }
    Ok(Snapshot::read(&copy).with_context(|| name.clone())?)
}

/// Returns the upload that restores the snapshot `bump` revisions ahead. A file cannot tell how far
/// etcd went, and a revision that is used twice makes watchers miss writes and fencing tokens
/// decrease. Without `bump`, the server also applies the floor of its own backups.
pub(super) fn prepare(mut snapshot: Snapshot, bump: Option<i64>, name: &str) -> Result<Upload> {
    if !snapshot.has_checksum {
        note!(
            "remora: warning: {name} has no checksum, and lacks the last writes unless etcd was \
             stopped cleanly; prefer a file of `etcdctl snapshot save`"
        );
    }
    let bump = bump.unwrap_or(DEFAULT_BUMP);
    let contents = Contents { keys: snapshot.keys.len(), revision: snapshot.revision, bump };
    snapshot.revision = snapshot.revision.saturating_add(bump);
    Ok(Upload { body: encode(snapshot)?, etcd: Some(contents) })
}

/// What the report of a restore says about the file.
#[derive(Default)]
pub(super) struct Contents {
    keys: usize,
    revision: i64,
    bump: i64,
}

pub(super) fn report(contents: Contents, summary: &ImportSummary, name: &str) -> Result {
    let Contents { keys, revision, bump } = contents;
    if bump > 0 {
        note!(
            "The file's revision {revision} was advanced by {bump} or more (--bump-revision), \
             because etcd may have gone further. etcd's watchers get ErrCompacted and must read \
             again."
        );
    }
    for text in notes(summary) {
        note!("{text}");
    }
    let keys = count(keys, "key");
    output::print(&format!("restored {name}: {keys}, now at revision {}", summary.revision))
}

pub(super) fn summarize(file: &Path, snapshot: &Snapshot) -> Value {
    json!({
        "file": file.to_string_lossy(),
        "format": "etcd",
        "revision": snapshot.revision,
        "keys": snapshot.keys.len(),
        "leases": snapshot.leases.len(),
        "users": snapshot.users.len(),
        "roles": snapshot.roles.len(),
        "auth_enabled": snapshot.auth_enabled,
        "checksum": if snapshot.has_checksum { "ok" } else { "none" },
    })
}
