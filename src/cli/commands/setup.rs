//! `remora init`, `servers add` and `app`, which write directories that are installed on hosts,
//! and the commands that install and maintain those.

pub(super) mod add_server;
pub(super) mod app;
mod app_plan;
mod cluster_dir;
mod config_edit;
pub(super) mod init;
pub(super) mod install;
pub(super) mod rotate_token;

use std::fs::Permissions;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Context as _, Result};
use tempfile::NamedTempFile;

use remora_lifecycle::disk::{create_dir_durably, sync_parent};
use remora_text::shell;

// The files in the directory of a host.
const CONFIG: &str = "remora.yaml";
const INSTALLER: &str = "install";
const JOIN_TOKEN: &str = "join-token";
const TEMPLATES: &str = "templates";
/// Only the directory of an app has this file.
const CLUSTER_ID: &str = "cluster-id";
/// Marks a directory that `remora app` may write to.
const APP_MARKER: &str = ".remora-app";
/// Unless empty, marks a directory whose agent can read keys, so that each of its files needs a mode.
/// Those of 0.4.0 lack it: their apps read files without a mode, also on new hosts.
const MODES_MARKER: &str = "needs-modes";
/// Lists the directories of an app's rendered files, one on each line.
const DIRECTORIES: &str = "directories";

fn create_dir(dir: &Path) -> Result<()> {
    create_dir_durably(dir, 0o700).with_context(|| format!("cannot create {}", dir.display()))
}

fn read(path: &Path) -> Result<String> {
    let bytes = std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(remora_config::decode(path, &bytes)?)
}

/// Writes a file that only its owner can read.
fn write(dir: &Path, name: &str, contents: impl AsRef<[u8]>) -> Result<()> {
    write_with_mode(dir, name, contents.as_ref(), 0o600)
}

fn write_installer(dir: &Path) -> Result<()> {
    write_with_mode(dir, INSTALLER, include_bytes!("setup/install.sh"), 0o700)
}

/// Has the installer require a mode for each file of the directory's config, or not.
fn set_needs_modes(dir: &Path, needs_modes: bool) -> Result<()> {
    if needs_modes {
        write(dir, MODES_MARKER, "This agent can read keys, so each of its files needs a mode.\n")?;
    } else if dir.join(MODES_MARKER).exists() {
        // A deletion would not reach a host that still has an earlier copy of the directory.
        write(dir, MODES_MARKER, "")?;
    }
    Ok(())
}

fn needs_modes(dir: &Path) -> bool {
    dir.join(MODES_MARKER).metadata().is_ok_and(|marker| marker.len() > 0)
}

fn write_with_mode(dir: &Path, name: &str, contents: &[u8], mode: u32) -> Result<()> {
    create_dir(dir)?;
    let path = dir.join(name);
    let written = NamedTempFile::new_in(dir).and_then(|mut file| {
        file.write_all(contents)?;
        file.as_file().set_permissions(Permissions::from_mode(mode))?;
        file.as_file().sync_all()?;
        file.persist(&path)?;
        sync_parent(&path)
    });
    written.with_context(|| format!("cannot write {}", path.display()))
}

/// Returns the commands that install a directory on a host, and delete the copy with its secrets.
fn install_commands(dir: &Path, host: &str) -> String {
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    let target = if host.contains(':') { format!("[{host}]:") } else { format!("{host}:") };
    let copy = shell::command(["scp", "-r", &dir.to_string_lossy(), &target]);
    // The remote shell splits words again.
    let install = shell::command(["sudo", &format!("{name}/{INSTALLER}")]);
    let script = format!("{install} && rm -r {}", shell::quote(&name));
    format!("  {copy} && {}", shell::command(["ssh", "-t", host, &script]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_needs_modes_only_while_its_marker_has_content() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!needs_modes(dir.path()), "the directory of an earlier release");
        for expected in [true, false] {
            set_needs_modes(dir.path(), expected).unwrap();
            assert_eq!(needs_modes(dir.path()), expected);
            assert!(dir.path().join(MODES_MARKER).exists(), "it must overwrite a host's copy");
        }
    }

    #[test]
    fn the_copy_is_deleted_after_a_successful_installation() {
        assert_eq!(
            install_commands(Path::new("cluster/s1"), "host"),
            "  scp -r cluster/s1 host: && ssh -t host 'sudo s1/install && rm -r s1'"
        );
        let spaced = install_commands(Path::new("a b"), "host");
        assert!(spaced.contains(r"&& rm -r '\''a b'\'"), "{spaced}");
    }
}
