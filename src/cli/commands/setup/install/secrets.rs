//! Keeps the secrets in `/etc/remora` from the agent's group, and deletes replaced ones.
//!
//! The members of that group may use the control socket, which has far fewer rights than the secrets.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use super::super::CONFIG;
use super::{ETC, SECRETS, USER, system};

pub(super) const MODE: &str = "0400";

/// Gives the agent's user the secrets that its group can read, and deletes the numbered copies that
/// earlier installers have kept. This covers the secrets that an administrator has installed.
pub(super) fn protect() -> Result<()> {
    let mut secrets = BTreeSet::from(SECRETS.map(|name| Path::new(ETC).join(name)));
    let mut config = remora_config::load(Path::new(CONFIG))?;
    for (setting, path) in config.paths() {
        // A file elsewhere may also be another program's.
        if is_secret(setting) && path.starts_with(ETC) {
            secrets.insert(path.clone());
        }
    }
    let owner = system::unit_user()?;
    for secret in secrets.iter().filter(|secret| secret.exists()) {
        let Some(owner) = &owner else { break };
        // A file of another group is shared on purpose. `find` follows no link.
        let mut find = system::command("find", [secret]);
        find.args([
            "-maxdepth",
            "0",
            "-type",
            "f",
            "-user",
            "root",
            "-group",
            USER,
            "-perm",
            "/040",
        ]);
        find.args(["-exec", "chown", owner, "{}", "+", "-exec", "chmod", MODE, "{}", "+"]);
        system::check(&mut find)?;
    }
    let entries = fs::read_dir(ETC).into_iter().flatten().flatten();
    let files: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    for copy in files.iter().filter(|file| is_replaced_secret(file)) {
        fs::remove_file(copy).with_context(|| format!("cannot delete {}", copy.display()))?;
    }
    Ok(())
}

/// Returns whether a setting is the path of a secret.
fn is_secret(setting: &str) -> bool {
    ["token_file", "password_file", "key_file", "key"].iter().any(|end| setting.ends_with(end))
}

/// Recognizes `SECRET.~1~`.
fn is_replaced_secret(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let parts = name.strip_suffix('~').and_then(|rest| rest.rsplit_once(".~"));
    parts.is_some_and(|(name, number)| SECRETS.contains(&name) && number.parse::<u64>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_installers_copies_of_secrets_are_deleted() {
        for name in ["join-token.~1~", "management-token.~12~", "api-ca.key.~2~"] {
            assert!(is_replaced_secret(&Path::new(ETC).join(name)), "{name}");
        }
        for name in ["join-token", "remora.yaml.~1~", "api-ca.key.old", "api-ca.key.~mine~"] {
            assert!(!is_replaced_secret(&Path::new(ETC).join(name)), "{name}");
        }
    }

    #[test]
    fn tokens_and_keys_are_secrets_and_certificates_are_not() {
        for setting in ["cluster.backup_key_file", "http.tls.key", "datacenters.<name>.token_file"]
        {
            assert!(is_secret(setting), "{setting}");
        }
        for setting in ["http.tls.cert", "datacenters.<name>.ca_file", "templates[].destination"] {
            assert!(!is_secret(setting), "{setting}");
        }
    }
}
