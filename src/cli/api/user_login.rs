//! Logs in as a user of etcd. That happens at the first request, so that a command can wait for its
//! agent, or do without one.

use std::time::{Duration, Instant};

use anyhow::anyhow;
use http::Method;
use parking_lot::Mutex;
use reqwest::RequestBuilder;
use serde::Deserialize;
use serde_json::json;
use zeroize::Zeroizing;

use remora_model::without_line_end;

use super::args::env_var;
use super::rejection::body_message;
use super::{Api, Reply};
use crate::cli::{CliError, Result};

/// How long a login is used. Every agent accepts its token for longer than that.
const REUSE: Duration = Duration::from_secs(60);
const NOT_ENABLED: &str = "authentication is not enabled";

/// The user in `REMORA_USER` and `REMORA_PASSWORD`.
pub(super) struct UserLogin {
    name: String,
    password: Zeroizing<String>,
    /// The last login token, and when it was requested.
    token: Mutex<Option<(String, Instant)>>,
}

#[derive(Deserialize)]
struct LoginResponse {
    token: String,
}

impl UserLogin {
    pub(super) fn from_environment() -> Result<Option<UserLogin>> {
        let Some(name) = env_var("REMORA_USER") else { return Ok(None) };
        let password = std::env::var("REMORA_PASSWORD").map(Zeroizing::new);
        let password =
            password.map_err(|_| CliError::usage(anyhow!("REMORA_USER needs REMORA_PASSWORD")))?;
        let password = Zeroizing::new(without_line_end(&password).to_owned());
        Ok(Some(UserLogin { name, password, token: Mutex::default() }))
    }
}

impl Api {
    pub(in crate::cli) fn has_credentials(&self) -> bool {
        self.has_token
    }

    /// Makes further requests as this user of etcd, if the cluster's authentication is enabled.
    pub(in crate::cli) fn use_login(&mut self, name: String, password: Zeroizing<String>) {
        self.user = Some(UserLogin { name, password, token: Mutex::default() });
        self.has_token = true;
    }

    /// Begins a request with the client's credentials. `path` is already percent-encoded.
    pub(super) async fn request(&self, method: Method, path: &str) -> Result<RequestBuilder> {
        let request = self.client.request(method, format!("{}{path}", self.endpoint.base));
        Ok(match self.login_token().await? {
            Some(token) => request.bearer_auth(token),
            None => request,
        })
    }

    /// Makes the next request log in again.
    pub(super) fn forget_login(&self) {
        if let Some(user) = &self.user {
            *user.token.lock() = None;
        }
    }

    /// Returns `None` without a user, or while the cluster's authentication is disabled.
    async fn login_token(&self) -> Result<Option<String>> {
        let Some(user) = &self.user else { return Ok(None) };
        let known = user.token.lock().clone().filter(|(_, since)| since.elapsed() < REUSE);
        if let Some((token, _)) = known {
            return Ok(Some(token));
        }
        let since = Instant::now();
        let reply = self.log_in(user).await?;
        if !reply.status.is_success() && body_message(&reply.body).contains(NOT_ENABLED) {
            return Ok(None);
        }
        let LoginResponse { token } = reply.success()?.json()?;
        *user.token.lock() = Some((token.clone(), since));
        Ok(Some(token))
    }

    async fn log_in(&self, user: &UserLogin) -> Result<Reply> {
        let body = json!({ "name": user.name, "password": user.password.as_str() });
        let request = self.client.post(format!("{}/v3/auth/authenticate", self.endpoint.base));
        self.exchange(request.json(&body)).await
    }
}
