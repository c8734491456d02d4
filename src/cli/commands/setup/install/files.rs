//! Copies the directory's files to `/etc/remora`, and keeps the previous ones for a rollback.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use super::super::{CONFIG, DIRECTORIES, TEMPLATES, read};
use super::access::FileAccess;
use super::config::HostConfig;
use super::{ETC, SECRETS, USER, secrets, system};

/// Exists from a change of a secret or of the agent's groups until the restart. A reload applies neither.
const RESTART_MARK: &str = "/etc/remora/.restart";
/// The copy that a rollback returns to. It outlasts an interrupted run, whose files may be broken.
const PREVIOUS: &str = "/etc/remora.previous";
/// A copy that no later run uses: it is incomplete, or the new files are in effect.
const SCRATCH: &str = "/etc/remora.previous.partial";
/// In the copy: the destinations of new templates that did not exist, one on each line.
const NEW_DESTINATIONS: &str = ".new-destinations";
/// In the copy: the files that new templates replace.
const REPLACED: &str = ".replaced.tar";
/// In the copy: the [`FileAccess`] of each destination that existed, in JSON.
const ACCESS: &str = ".access";

/// Returns the files to install. The config is last, so that it never refers to a missing file.
fn sources() -> Result<Vec<PathBuf>> {
    let mut files = Vec::from(SECRETS.map(PathBuf::from));
    if Path::new(TEMPLATES).is_dir() {
        for entry in fs::read_dir(TEMPLATES).context("cannot read the templates")? {
            files.push(entry?.path());
        }
    }
    files.push(CONFIG.into());
    // Editors leave hidden files beside the templates.
    let is_hidden =
        |file: &Path| file.file_name().is_some_and(|it| it.as_encoded_bytes().starts_with(b"."));
    files.retain(|file| file.is_file() && !is_hidden(file));
    Ok(files)
}

/// Returns whether a file of the directory is installed with the same content.
pub(super) fn is_installed(file: &Path) -> bool {
    matches!((fs::read(file), fs::read(Path::new(ETC).join(file))), (Ok(new), Ok(old)) if new == old)
}

pub(super) fn any_differs() -> Result<bool> {
    Ok(!sources()?.iter().all(|file| is_installed(file)))
}

pub(super) fn needs_restart() -> bool {
    Path::new(RESTART_MARK).exists()
}

pub(super) fn require_restart() -> Result<()> {
    system::run("install", ["-D", "/dev/null", RESTART_MARK])
}

pub(super) fn record_restart() -> Result<()> {
    remove(Path::new(RESTART_MARK))
}

/// Removes a file or a directory, if it exists.
fn remove(path: &Path) -> Result<()> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("cannot delete {}", path.display())),
    }
}

/// Creates the directories of rendered files that `remora app` has listed.
pub(super) fn create_directories() -> Result<()> {
    let user = system::agent_user();
    for dir in read(Path::new(DIRECTORIES)).unwrap_or_default().lines() {
        if !Path::new(dir).exists() {
            system::run("install", ["-d", "-o", user, "-g", USER, "--", dir])?;
        }
        system::check(&mut system::as_agent(["test", "-w", dir])).ok().with_context(|| {
            format!(
                "the user {user} cannot write rendered files to {dir}: allow that, or choose another directory"
            )
        })?;
    }
    Ok(())
}

pub(super) fn copy() -> Result<()> {
    if SECRETS.iter().map(Path::new).any(|secret| secret.exists() && !is_installed(secret)) {
        require_restart()?;
    }
    let owner = system::unit_user()?;
    for file in sources()? {
        let mut install = system::command("install", ["-D", "--compare", "-g", USER]);
        let is_secret = SECRETS.iter().any(|secret| Path::new(secret) == file.as_path());
        match &owner {
            Some(owner) if is_secret => install.args(["-o", owner, "-m", secrets::MODE]),
            None if is_secret => install.args(["-m", "0640"]),
            _ => install.args(["--backup=numbered", "-m", "0640"]),
        };
        let target = Path::new(ETC).join(&file);
        system::check(install.arg("--").args([&file, &target]))?;
        // The secrets must survive a power loss once the agent has used them.
        let synced = target.ancestors().try_for_each(|path| File::open(path)?.sync_all());
        synced.with_context(|| format!("cannot write {}", target.display()))?;
    }
    Ok(())
}

/// A copy of the files with which the agent was running.
pub(super) struct Previous(&'static Path);

impl Previous {
    /// Returns the copy of an interrupted run.
    pub(super) fn find() -> Option<Previous> {
        Some(Previous(Path::new(PREVIOUS))).filter(|copy| copy.0.is_dir())
    }

    pub(super) fn save(config: &HostConfig, installed: &HostConfig) -> Result<Previous> {
        let copy = Path::new(SCRATCH);
        remove(copy)?;
        system::run("cp", ["-aT", ETC, SCRATCH])?;
        let (existing, new): (BTreeSet<PathBuf>, _) =
            config.destinations().into_iter().partition(|file| file.exists());
        let new: String = new.iter().map(|file| format!("{}\n", file.display())).collect();
        fs::write(copy.join(NEW_DESTINATIONS), new).context(SCRATCH)?;
        let access: Vec<_> = existing.iter().filter_map(|file| FileAccess::of(file)).collect();
        fs::write(copy.join(ACCESS), serde_json::to_vec(&access)?).context(SCRATCH)?;

        // A template that stays renders its file again after a rollback. A new one does not.
        let replaced = &existing - &installed.destinations();
        let targets = replaced.iter().filter_map(|file| file.canonicalize().ok());
        let replaced: BTreeSet<PathBuf> = targets.chain(replaced.iter().cloned()).collect();
        let archive = File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(copy.join(REPLACED));
        // Without `-T`, tar refuses to create an empty archive.
        let mut tar = system::as_agent(["tar", "-cPf", "-", "-T", "/dev/null", "--"]);
        system::check(tar.args(replaced).stdout(archive.context(SCRATCH)?)).with_context(|| {
            format!(
                "the user {} cannot back up a file that a new template would replace; nothing was installed",
                system::agent_user()
            )
        })?;
        fs::rename(SCRATCH, PREVIOUS).context(PREVIOUS)?;
        Ok(Previous(Path::new(PREVIOUS)))
    }

    /// Hides the copy from later runs. The new files may come to work after this run has ended.
    pub(super) fn release(self) -> Result<Previous> {
        remove(Path::new(SCRATCH))?;
        fs::rename(self.0, SCRATCH).context(SCRATCH)?;
        Ok(Previous(Path::new(SCRATCH)))
    }

    pub(super) fn put_back(&self) -> Result<()> {
        let etc = Path::new(ETC);
        for file in sources()?.iter().filter(|file| !self.0.join(file).exists()) {
            remove(&etc.join(file))?;
        }
        remove(Path::new(RESTART_MARK))?;
        system::check(system::command("cp", ["-aT"]).args([self.0, etc]))?;
        [NEW_DESTINATIONS, REPLACED, ACCESS].iter().try_for_each(|name| remove(&etc.join(name)))?;
        self.revert_destinations();
        Ok(())
    }

    /// Undoes the writes of new templates: a broken file could keep its app from starting. A failure
    /// is printed, and must not stop the rest of the rollback.
    pub(super) fn revert_destinations(&self) {
        let access = self.access();
        let files = access.iter().map(|file| &file.path);
        let _ = system::as_agent(["chmod", "-f", "u+w", "--"]).args(files).output();
        // In place, because a new file would belong to the agent, and no longer to its app.
        let extract = |archive| {
            system::as_agent(["tar", "--overwrite", "-xPpf", "-"]).stdin(archive).status()
        };
        let _: io::Result<_> = File::open(self.0.join(REPLACED)).and_then(extract);
        let new = read(&self.0.join(NEW_DESTINATIONS)).unwrap_or_default();
        let _ = system::as_agent(["rm", "-f", "--"]).args(new.lines()).status();
        access.iter().for_each(|file| file.restore(false));
    }

    pub(super) fn access(&self) -> Vec<FileAccess> {
        let bytes = fs::read(self.0.join(ACCESS)).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    /// Deletes the copy that an interrupted run has left with replaced secrets.
    pub(super) fn discard_unused() -> Result<()> {
        remove(Path::new(SCRATCH))
    }

    pub(super) fn discard() -> Result<()> {
        remove(Path::new(PREVIOUS)).and_then(|()| remove(Path::new(SCRATCH)))
    }
}
