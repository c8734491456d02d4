//! Opens a directory of `remora init` for a command that also calls a cluster.
//!
//! The directory may be another cluster's, so none of its secrets is sent. Names prove nothing, because
//! two clusters may both have an `s1`. Nor do join tokens, which may have been retired.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, ensure};
use serde_json::Value;

use remora_admin_api::Server;
use remora_client::{Client, ObjectKind};
use remora_identity::Key;
use remora_model::bare;
use remora_tls::{certified_keys, read_private_key};

use super::init::{ADMIN, MANAGEMENT_TOKEN};
use super::{CONFIG, read};
use crate::cli::Result;

pub(super) const CA_KEY: &str = "api-ca.key";

/// A directory of `remora init` that belongs to the cluster which the command calls.
pub(super) struct ClusterDir {
    /// The directory and the config of each server, in the order of their names.
    pub configs: Vec<(PathBuf, Value)>,
    /// The first of them that is a member. That of a removed server may have outdated secrets.
    pub member: (PathBuf, Value),
}

impl ClusterDir {
    /// Fails unless the directory belongs to the cluster of `api`, whose servers are `members`.
    pub(super) async fn open(dir: &Path, api: &Client, members: &[Server]) -> Result<ClusterDir> {
        let configs = read_configs(dir)?;
        let member =
            configs.iter().find(|(_, it)| members.iter().any(|member| it["node"] == *member.name));
        let member = member
            .cloned()
            .with_context(|| format!("{} has no server of this cluster", dir.display()))?;
        if let Some(why) = find_mismatch(api, &dir.join(ADMIN), &member.0, &member.1).await? {
            let dir = dir.display();
            return Err(anyhow!(
                "{dir} belongs to another cluster, or is outdated: {why}. Check --dir"
            )
            .into());
        }
        Ok(ClusterDir { configs, member })
    }
}

/// Returns why a server's directory is not the cluster's. One of its two secrets may differ, during
/// a rotation or after the restore of an older backup.
async fn find_mismatch(
    api: &Client,
    admin: &Path,
    server: &Path,
    config: &Value,
) -> Result<Option<String>> {
    // An organisation may give all its datacenters the same secrets.
    let datacenter = api.status().await?.value.datacenter;
    if config["datacenter"].as_str().is_some_and(|it| !it.eq_ignore_ascii_case(&datacenter)) {
        return Ok(Some(format!("its servers are not in the datacenter {datacenter}")));
    }
    if let Some(authority) = fetch_authority_key(api).await? {
        if read_authority_key(server).is_some_and(|key| key == authority) {
            return Ok(None);
        }
        // A valid token does not suffice: a restore gives a cluster the tokens of another.
        let trusted = read(&admin.join("ca.crt")).unwrap_or_default();
        if !certified_keys(&trusted).contains(&authority) {
            return Ok(Some(format!("neither {CA_KEY} nor ca.crt is that of the cluster's API")));
        }
    }
    let is_valid = has_valid_token(api, [server, admin]).await?;
    Ok((!is_valid).then(|| format!("its {MANAGEMENT_TOKEN} is not valid in the cluster")))
}

/// Returns the public key of the API's CA, or `None` if the server issues no certificates.
async fn fetch_authority_key(api: &Client) -> Result<Option<Vec<u8>>> {
    match api.api_authority().await {
        Ok(pem) => Ok(certified_keys(&String::from_utf8_lossy(&pem)).pop()),
        Err(error) if error.is_transient() => Err(error.into()),
        Err(_) => Ok(None),
    }
}

fn read_authority_key(server: &Path) -> Option<Vec<u8>> {
    let key = read_private_key(CA_KEY, &server.join(CA_KEY)).ok()?;
    Key::from_pkcs8(&key).ok().map(|key| key.spki())
}

async fn has_valid_token(api: &Client, dirs: [&Path; 2]) -> Result<bool> {
    // The list has the secrets, because the caller is an operator.
    let tokens = api.objects(ObjectKind::Token).await?;
    let secrets: Vec<&str> = tokens.iter().filter_map(|it| it.get("SecretID")?.as_str()).collect();
    let mut stored = dirs.into_iter().filter_map(|dir| read(&dir.join(MANAGEMENT_TOKEN)).ok());
    Ok(stored.any(|text| secrets.iter().any(|secret| *secret == bare(&text))))
}

fn read_configs(dir: &Path) -> anyhow::Result<Vec<(PathBuf, Value)>> {
    let mut configs = Vec::new();
    for entry in
        fs::read_dir(dir).with_context(|| format!("--dir: cannot read {}", dir.display()))?
    {
        let server = entry?.path();
        let path = server.join(CONFIG);
        if path.exists() {
            let config: Value = remora_config::parse_as(&path, &read(&path)?)?;
            ensure!(config["http"].is_object(), "{} is no config of `remora init`", path.display());
            configs.push((server, config));
        }
    }
    configs.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    Ok(configs)
}
