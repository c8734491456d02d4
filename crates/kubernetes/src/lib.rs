//! Requests to the API server of this pod's Kubernetes cluster, with the pod's service account.
//!
//! Callers choose only the path. The address and the authority come from the pod, and no redirect
//! is followed, so the account's token reaches no other server.

use std::net::Ipv6Addr;
use std::path::PathBuf;
use std::time::Duration;

use http::{Method, StatusCode};
use tokio::time::Instant;

use remora_http::client::{Downgrade, FetchError, fetch};
use remora_model::{HttpTarget, limits};
use remora_net::dial::Dialer;
use remora_text::errors::os_error_text;

/// Where Kubernetes mounts `token`, `ca.crt` and `namespace`.
const DIRECTORY: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const DIRECTORY_VARIABLE: &str = "REMORA_SERVICE_ACCOUNT_DIR";

/// Why a request to the API server has no response. It never contains the token.
#[derive(Debug, thiserror::Error)]
pub enum ApiServerError {
    #[error("{0} is not set: this process does not run in a pod of Kubernetes")]
    NoPod(&'static str),
    #[error(
        "cannot read {}: {why}; the pod needs automountServiceAccountToken: true",
        path.display()
    )]
    Unreadable { path: PathBuf, why: String },
    #[error("{}: the content is invalid", .0.display())]
    Invalid(PathBuf),
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error("the API server's response has more than {} bytes", limits::PEM_FILE)]
    TooLarge,
}

/// The API server of this pod.
#[derive(Debug)]
pub struct ApiServer {
    /// `https://HOST:PORT`.
    origin: String,
    directory: PathBuf,
}

impl ApiServer {
    /// Finds the API server by the variables that Kubernetes sets in every container.
    pub fn of_this_pod() -> Result<ApiServer, ApiServerError> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let required = |name| variable(name).ok_or(ApiServerError::NoPod(name));
        let host = required("KUBERNETES_SERVICE_HOST")?;
        let port = required("KUBERNETES_SERVICE_PORT")?;
        let directory = variable(DIRECTORY_VARIABLE).unwrap_or_else(|| DIRECTORY.to_owned());
        Ok(ApiServer { origin: origin(&host, &port), directory: directory.into() })
    }

    /// Returns the pod's namespace.
    pub async fn namespace(&self) -> Result<String, ApiServerError> {
        self.read_word("namespace").await
    }

    /// Returns the status and the body of a resource.
    pub async fn get(
        &self,
        path: &str,
        within: Duration,
    ) -> Result<(StatusCode, String), ApiServerError> {
        self.request(Method::GET, path, String::new(), within).await
    }

    /// Sends JSON. Returns the status and the body of the response.
    pub async fn post(
        &self,
        path: &str,
        body: String,
        within: Duration,
    ) -> Result<(StatusCode, String), ApiServerError> {
        self.request(Method::POST, path, body, within).await
    }

    /// Reads the token and the authority each time, because the kubelet replaces them.
    async fn request(
        &self,
        method: Method,
        path: &str,
        body: String,
        within: Duration,
    ) -> Result<(StatusCode, String), ApiServerError> {
        let dialer = Dialer::with_authorities(&self.read("ca.crt").await?);
        let dialer = dialer.map_err(|_| ApiServerError::Invalid(self.directory.join("ca.crt")))?;
        let bearer = format!("Bearer {}", self.read_word("token").await?);
        let headers = [
            ("User-Agent", "remora"),
            ("Accept", remora_http::ACCEPT_JSON),
            ("Content-Type", "application/json"),
            ("Authorization", bearer.as_str()),
        ];
        let target = HttpTarget {
            method: method.to_string(),
            headers: headers.map(|(name, value)| (name.to_owned(), vec![value.to_owned()])).into(),
            body,
            redirects: false,
            ..HttpTarget::get(&format!("{}/{}", self.origin, path.trim_start_matches('/')))
        };
        let until = Instant::now() + within;
        match fetch(&dialer, &target, limits::PEM_FILE + 1, until, Downgrade::Refused).await? {
            (_, body) if body.len() > limits::PEM_FILE => Err(ApiServerError::TooLarge),
            response => Ok(response),
        }
    }

    async fn read(&self, name: &str) -> Result<String, ApiServerError> {
        let path = self.directory.join(name);
        let text = tokio::fs::read_to_string(&path).await;
        text.map_err(|error| ApiServerError::Unreadable { path, why: os_error_text(&error) })
    }

    /// Reads a file with one word. Anything else would be quoted in the error about its header.
    async fn read_word(&self, name: &str) -> Result<String, ApiServerError> {
        let text = self.read(name).await?;
        let word = text.trim();
        if word.is_empty() || !word.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(ApiServerError::Invalid(self.directory.join(name)));
        }
        Ok(word.to_owned())
    }
}

fn origin(host: &str, port: &str) -> String {
    if host.parse::<Ipv6Addr>().is_ok() {
        format!("https://[{host}]:{port}")
    } else {
        format!("https://{host}:{port}")
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_ipv6_address_gets_brackets() {
        assert_eq!(super::origin("fd00::1", "443"), "https://[fd00::1]:443");
        assert_eq!(super::origin("10.96.0.1", "443"), "https://10.96.0.1:443");
    }
}
