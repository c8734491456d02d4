//! The config sections `cluster.login` and `kubernetes_sync`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde::Deserialize;

use remora_cluster::{ConfiguredRole, JoinLogin};
use remora_kubernetes::parse_namespace;
use remora_model::Digest;

use super::error::{ConfigError, Result};
use super::service::Service;

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoginSection {
    pub method: String,
    pub jwt_file: PathBuf,
    pub root: String,
}

impl LoginSection {
    pub(super) fn resolve(
        &self,
        services: &[Service],
        role: ConfiguredRole,
        has_token: bool,
    ) -> Result<JoinLogin> {
        if matches!(role, ConfiguredRole::Server | ConfiguredRole::Relay) {
            return Err(ConfigError::setting("cluster.login", "only an edge can join with a JWT"));
        }
        if has_token {
            return Err(ConfigError::setting(
                "cluster.login",
                "cannot be combined with a join token",
            ));
        }
        let root = Digest::parse(self.root.trim());
        let root = root.ok_or_else(|| {
            ConfigError::setting("cluster.login.root", "expected 64 hexadecimal digits")
        })?;
        let services = services.iter().map(|service| service.def.name.clone()).collect();
        Ok(JoinLogin {
            method: self.method.clone(),
            jwt_file: self.jwt_file.clone(),
            root,
            services,
        })
    }
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SyncSection {
    namespaces: Vec<String>,
}

impl SyncSection {
    /// Returns the namespaces.
    pub(super) fn resolve(&self) -> Result<BTreeSet<String>> {
        let parse = |(i, name): (usize, &String)| {
            parse_namespace(name).map_err(|why| {
                ConfigError::setting(format!("kubernetes_sync.namespaces[{i}]"), why)
            })
        };
        self.namespaces.iter().enumerate().map(parse).collect()
    }
}
