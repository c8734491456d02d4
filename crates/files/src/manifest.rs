//! The list of files that Remora wrote to a directory.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};
use std::{fmt, fs, io};

use serde::{Deserialize, Serialize};

use remora_identity::checksum;

use super::atomic_write::{self, RequiredAttributes};
use super::error::WriteError;

const NAME: &str = ".remora-files";
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct ManifestFile {
    version: u32,
    /// Older agents do not write this field, and ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
    files: BTreeSet<String>,
}

/// The files that Remora wrote to a directory. Only these are ever updated or removed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Manifest {
    /// The cluster that the files' keys are from, as `/status` shows it. `None` if it is unknown.
    pub(super) cluster: Option<String>,
    /// Paths relative to the directory.
    pub(super) files: BTreeSet<String>,
}

pub(super) fn path(directory: &Path) -> PathBuf {
    directory.join(NAME)
}

/// Loads the manifest of a directory. Returns an empty one if there is none.
pub(super) fn load(directory: &Path) -> Result<Manifest, WriteError> {
    let path = path(directory);
    let text = match fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Manifest::default()),
        Err(error) => return Err(WriteError::io("read", &path)(error)),
    };
    let text = checksum::verify(&text).map_err(|error| damaged(&path, error))?;
    let content: ManifestFile =
        serde_json::from_slice(text).map_err(|error| damaged(&path, error))?;
    if content.version != VERSION {
        let what = format!("version {} is not supported", content.version);
        return Err(WriteError::io("understand", &path)(io::Error::other(what)));
    }
    // A manipulated manifest must not make the agent remove files outside of the directory.
    let inside =
        |file: &String| Path::new(file).components().all(|c| matches!(c, Component::Normal(_)));
    let files = content.files.into_iter().filter(inside).collect();
    Ok(Manifest { cluster: content.cluster, files })
}

fn damaged(path: &Path, why: impl fmt::Display) -> WriteError {
    let what = format!("{why}; put the file back, or delete it and the files that it listed");
    WriteError::io("understand", path)(io::Error::other(what))
}

/// Stores the manifest. This happens before the first new file is written, so that a crash never
/// leaves a file that is not listed.
pub(super) fn store(directory: &Path, manifest: &Manifest) -> Result<(), WriteError> {
    let path = path(directory);
    let Manifest { cluster, files } = manifest.clone();
    let content = ManifestFile { version: VERSION, cluster, files };
    let text = serde_json::to_vec_pretty(&content)
        .map_err(|error| WriteError::io("write", &path)(error.into()))?;
    let text = checksum::append(text);
    let staged = atomic_write::stage(&path, &text, RequiredAttributes::default(), None)?;
    staged.map_or(Ok(()), |staged| staged.commit().map(drop))
}
