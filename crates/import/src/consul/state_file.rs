//! Reads and writes the files in which an import records what it has copied.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Returns none if the file does not exist.
pub(super) fn load<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    let Some(bytes) = read(path)? else { return Ok(None) };
    Ok(Some(serde_json::from_slice(&bytes).map_err(|_| foreign(path))?))
}

fn read(path: &Path) -> Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Returns the entries since the file was last saved. A crash may have cut off the last ones.
pub(super) fn load_journal<T: DeserializeOwned>(path: &Path) -> Result<Vec<T>> {
    let bytes = read(&journal_of(path))?.unwrap_or_default();
    let batches = serde_json::Deserializer::from_slice(&bytes).into_iter::<Vec<T>>();
    Ok(batches.map_while(Result::ok).flatten().collect())
}

/// Records entries without the cost of saving the whole file.
pub(super) fn append_to_journal(path: &Path, entries: &[impl Serialize]) -> Result<()> {
    if entries.is_empty() {
        return Ok(());
    }
    let (path, bytes) = (journal_of(path), serde_json::to_vec(entries)?);
    let file = File::options().append(true).create(true).open(&path);
    file.and_then(|mut file| file.write_all(&bytes).and_then(|()| file.sync_all()))
        .with_context(|| unwritable(&path))
}

fn journal_of(path: &Path) -> PathBuf {
    path.with_added_extension("journal")
}

pub(super) fn foreign(path: &Path) -> anyhow::Error {
    anyhow!("{} is not a state file of this release: specify another with --state", path.display())
}

/// Replaces the file atomically, and removes its journal.
pub(super) fn save(path: &Path, content: &impl Serialize) -> Result<()> {
    let write = || -> Result<()> {
        let mut file = tempfile::NamedTempFile::new_in(directory_of(path)?)?;
        file.write_all(&serde_json::to_vec(content)?)?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        if journal_of(path).exists() {
            File::open(directory_of(path)?)?.sync_all()?;
            fs::remove_file(journal_of(path))?;
        }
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
