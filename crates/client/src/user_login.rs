//! Logs in as a user of etcd. That happens at the first request, so that a command can wait for its
//! agent, or do without one.

use std::time::{Duration, Instant};

use http::Method;
use parking_lot::Mutex;
use reqwest::RequestBuilder;
use serde_json::json;
use zeroize::Zeroizing;

use remora_etcd_proto::{AuthenticateRequest, AuthenticateResponse};

use crate::{Call as _, Client, Error, Reason, Result};

/// How long a login is used. Every agent accepts its token for longer than that.
const REUSE: Duration = Duration::from_secs(60);

pub struct UserLogin {
    name: String,
    password: Zeroizing<String>,
    /// The last login token, and when it was requested.
    token: Mutex<Option<(String, Instant)>>,
}

impl UserLogin {
    pub fn new(name: String, password: Zeroizing<String>) -> UserLogin {
        UserLogin { name, password, token: Mutex::default() }
    }
}

impl Client {
    /// Makes further requests as this user, if the cluster's authentication is enabled.
    pub fn use_login(&mut self, user: UserLogin) {
        self.user = Some(user);
    }

    /// Begins a request with the client's credentials. `path` is already percent-encoded.
    pub(crate) async fn request(&self, method: Method, path: &str) -> Result<RequestBuilder> {
        let path = self.in_datacenter(path)?;
        let agent = self.agents.choose(&self.http).await;
        let request = self.http.request(method, format!("{}{path}", agent.base));
        Ok(match self.login_token().await.map_err(|error| Error::Login(error.into()))? {
            Some(token) => request.bearer_auth(token),
            None => request,
        })
    }

    /// Makes the next request log in again.
    pub(crate) fn forget_login(&self) {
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
        let body = json!({ "name": user.name, "password": user.password.as_str() });
        let request =
            self.http.post(format!("{}{}", self.agents.current().base, AuthenticateRequest::PATH));
        let AuthenticateResponse { token, .. } =
            match self.exchange(request.json(&body)).await?.json() {
                Err(error) if error.has_reason(Reason::AuthDisabled) => return Ok(None),
                response => response?,
            };
        *user.token.lock() = Some((token.clone(), since));
        Ok(Some(token))
    }
}
