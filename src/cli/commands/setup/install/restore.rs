//! `install --restore`: fills the empty data directory of a server from a backup.

use std::path::Path;

use anyhow::{Context as _, anyhow};

use remora_identity::digest_of_secret;
use remora_model::bare;
use remora_state::State;
use remora_text::errors::error_message;

use super::super::cluster_dir::CA_KEY;
use super::super::init::MANAGEMENT_TOKEN;
use super::super::read;
use super::config::HostConfig;
use super::{DATA, USER, system};
use crate::cli::Result;
use crate::cli::commands::recover::{self, Backup};
use crate::cli::commands::snapshot::read_backup;

const NOT_RESTORED: &str = "the backup was not restored, and nothing was installed";

pub(super) async fn run(backup: &Path, config: &HostConfig) -> Result {
    let (head, state) = read_backup(backup).map_err(|it| it.error).context(NOT_RESTORED)?;
    let node = config.node().context("--restore needs the setting `node` in the config")?;
    system::run("install", ["-d", "-o", USER, "-g", USER, "-m", "0700", DATA])?;

    let keys = [Some(Path::new("authority")), config.backup_key_file(), Some(Path::new(CA_KEY))];
    let mut failures = Vec::new();
    for key in keys.into_iter().flatten().filter(|key| key.exists()) {
        let backup = Backup { head: &head, state: state.clone(), key, node: &node };
        match backup.open(Path::new(DATA), &config.join()).await {
            Ok(server) => {
                recover::complete(server, Path::new(DATA)).await?;
                warn_of_rotation(&state);
                return Ok(());
            }
            Err(failure) => failures.push(format!("\n  {}", error_message(&failure.error))),
        }
    }
    failures.dedup();
    Err(anyhow!("{NOT_RESTORED}:{}", failures.concat()).into())
}

fn warn_of_rotation(backup: &State) {
    let Ok(secret) = read(Path::new(MANAGEMENT_TOKEN)) else { return };
    let digest = digest_of_secret(bare(&secret));
    if backup.acl().enabled() && backup.acl().held(&digest, backup.stamp()).is_none() {
        note!(
            "remora: warning: the backup lacks this directory's management token, so that is invalid \
             now. If you have rotated it since the backup, the former one is valid again. Get a token \
             from `remora acl reset --data-dir {DATA}`, run `remora acl rotate` with it, and delete the \
             tokens that it lists"
        );
    }
}
