//! `remora kubernetes secrets`: generates the credentials of a cluster, and stores them as Secrets.
//!
//! Helm cannot derive a join token, and Argo CD cannot look Secrets up, so a hook Job runs this
//! command. No release owns the Secrets, which therefore survive upgrades and a reinstallation.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, anyhow};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::{Method, StatusCode};
use rand::distr::{Alphanumeric, SampleString as _};
use serde::Deserialize;
use serde_json::json;
use uuid::Uuid;

use remora_identity::{JoinToken, OfflineTokens};
use remora_kubernetes::{ApiServer, ApiServerError, parse_name};

use super::parse_qualified_name;
use crate::cli::console::output;
use crate::cli::{CliError, Result};

const TOKEN_KEY: &str = "token";
const PASSWORD_KEY: &str = "password";
/// In letters and digits, which no shell, URL or YAML file has to quote.
const PASSWORD_LENGTH: usize = 32;

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Secret for the servers' join token (key: token)
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    server: String,
    /// Secret for the edges' join token, which is derived from the servers' (key: token)
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    edge: String,
    /// Secret for the first management token (key: token)
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    management: Option<String>,
    /// Secret for the password of etcd's user root (key: password)
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    root_password: Option<String>,
    /// ConfigMap to set to the public digest of the cluster (key: root); may be repeated
    #[arg(long, value_name = "NAMESPACE/NAME", value_parser = parse_qualified_name)]
    root: Vec<(String, String)>,
    /// Label of the created Secrets; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_label)]
    labels: Vec<(String, String)>,
}

fn parse_label(text: &str) -> std::result::Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

pub(super) async fn run(args: &Args) -> Result {
    check_distinct(args)?;
    let api_server = ApiServer::of_this_pod()?;
    let path = format!("/api/v1/namespaces/{}/secrets", api_server.namespace().await?);
    let secrets = Secrets { api_server, path, labels: args.labels.iter().cloned().collect() };
    // Read first: a concurrent run creates it after the servers' Secret.
    let has_edge = secrets.get(&args.edge).await?.is_some();
    let server = secrets.ensure(&args.server, TOKEN_KEY, || {
        if has_edge {
            return Err(anyhow!(
                "the Secret {} exists, but {} does not, and a new server token would not match it: \
                 restore the one, or delete the other",
                args.edge,
                args.server
            ));
        }
        Ok(OfflineTokens::generate()?.server.reveal().to_string())
    });
    let server = server.await?;
    let edge = || {
        let cannot = || format!("cannot derive {} from the Secret {}", args.edge, args.server);
        derive_edge_token(&server).with_context(cannot)
    };
    secrets.ensure(&args.edge, TOKEN_KEY, edge).await?;
    if let Some(name) = &args.management {
        secrets.ensure(name, TOKEN_KEY, || Ok(Uuid::new_v4().to_string())).await?;
    }
    if let Some(name) = &args.root_password {
        let password = || Ok(Alphanumeric.sample_string(&mut rand::rng(), PASSWORD_LENGTH));
        secrets.ensure(name, PASSWORD_KEY, password).await?;
    }
    for (namespace, name) in &args.root {
        let token = server.join_token().with_context(|| format!("the Secret {}", args.server))?;
        let config_map = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": { "name": name, "labels": secrets.labels },
            "data": { "root": token.digest() },
        });
        let path = format!(
            "/api/v1/namespaces/{namespace}/configmaps/{name}?fieldManager=remora&force=true"
        );
        let (status, body) =
            secrets.api_server.send(Method::PATCH, &path, config_map.to_string()).await?;
        if !status.is_success() {
            return Err(rejection("write a ConfigMap in the namespace", namespace, status, &body));
        }
        output::print(&format!("configmap/{name} written in {namespace}"))?;
    }
    Ok(())
}

/// One Secret for two purposes would give sidecars the servers' token, or lack a key.
fn check_distinct(args: &Args) -> Result {
    let names = [&args.server, &args.edge].into_iter();
    let mut names = names.chain(&args.management).chain(&args.root_password);
    let mut seen = BTreeSet::new();
    match names.find(|name| !seen.insert(*name)) {
        Some(name) => Err(CliError::usage(anyhow!("the Secret {name} is specified twice"))),
        None => Ok(()),
    }
}

fn derive_edge_token(server: &Secret) -> anyhow::Result<String> {
    let tokens = server.join_token()?.offline_tokens()?;
    let tokens = tokens.context("it has no server token of `remora join-token --offline`")?;
    Ok(tokens.edge.reveal().to_string())
}

#[derive(Deserialize)]
struct Secret {
    /// The values are in Base64.
    #[serde(default)]
    data: BTreeMap<String, String>,
}

impl Secret {
    fn join_token(&self) -> anyhow::Result<JoinToken> {
        let encoded = self.data.get(TOKEN_KEY).context("it has no key `token`")?;
        Ok(JoinToken::parse(&String::from_utf8_lossy(&BASE64.decode(encoded)?))?)
    }
}

/// The Secrets of this pod's namespace.
struct Secrets {
    api_server: ApiServer,
    path: String,
    labels: BTreeMap<String, String>,
}

impl Secrets {
    /// Returns a Secret, which is created with a generated value if it does not exist.
    async fn ensure(
        &self,
        name: &str,
        key: &str,
        generate: impl FnOnce() -> anyhow::Result<String>,
    ) -> Result<Secret> {
        let mut existing = self.get(name).await?;
        if existing.is_none() {
            let data = BTreeMap::from([(key.to_owned(), BASE64.encode(generate()?))]);
            if self.create(name, &data).await? {
                output::print(&format!("secret/{name} created"))?;
                return Ok(Secret { data });
            }
            existing = self.get(name).await?;
        }
        let secret = existing.ok_or_else(|| anyhow!("the Secret {name} has just been deleted"))?;
        output::print(&format!("secret/{name} exists"))?;
        Ok(secret)
    }

    async fn get(&self, name: &str) -> Result<Option<Secret>> {
        let path = format!("{}/{name}", self.path);
        match self.api_server.send(Method::GET, &path, String::new()).await? {
            // The parser's error could quote a value.
            (StatusCode::OK, body) => match serde_json::from_str(&body) {
                Ok(secret) => Ok(Some(secret)),
                Err(_) => Err(anyhow!("cannot parse the Secret {name}").into()),
            },
            (StatusCode::NOT_FOUND, _) => Ok(None),
            (status, body) => Err(rejection("get the Secret", name, status, &body)),
        }
    }

    /// Returns false if another client has created the Secret first.
    async fn create(&self, name: &str, data: &BTreeMap<String, String>) -> Result<bool> {
        let secret = json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "type": "Opaque",
            "metadata": { "name": name, "labels": self.labels },
            "data": data,
        });
        match self.api_server.send(Method::POST, &self.path, secret.to_string()).await? {
            (status, _) if status.is_success() => Ok(true),
            (StatusCode::CONFLICT, _) => Ok(false),
            (status, body) => Err(rejection("create the Secret", name, status, &body)),
        }
    }
}

fn rejection(action: &str, name: &str, status: StatusCode, body: &str) -> CliError {
    anyhow!("cannot {action} {name}: {}", ApiServerError::rejected(status, body)).into()
}
