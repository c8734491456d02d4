//! Reads and writes the files in which an import records what it has copied.

use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Returns none if the file does not exist.
pub(super) fn load<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    let bytes = match std::fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.with_context(|| format!("cannot read {}", path.display()))?,
    };
    Ok(Some(serde_json::from_slice(&bytes).map_err(|_| foreign(path))?))
}

pub(super) fn foreign(path: &Path) -> anyhow::Error {
    anyhow!("{} is not a state file of this release: specify another with --state", path.display())
}

/// Replaces the file atomically.
pub(super) fn save(path: &Path, content: &impl Serialize) -> Result<()> {
    let write = || -> Result<()> {
        let mut file = tempfile::NamedTempFile::new_in(directory_of(path)?)?;
        file.write_all(&serde_json::to_vec(content)?)?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        Ok(())
    };
    write().with_context(|| unwritable(path))
}

/// Fails if the file cannot be saved.
pub(super) fn check_writable(path: &Path) -> Result<()> {
    directory_of(path).and_then(tempfile::tempfile_in).with_context(|| unwritable(path))?;
    Ok(())
}

fn directory_of(path: &Path) -> std::io::Result<PathBuf> {
    let mut directory = std::path::absolute(path)?;
    directory.pop();
    Ok(directory)
}

fn unwritable(path: &Path) -> String {
    format!("cannot write {}; specify another file with --state", path.display())
}
