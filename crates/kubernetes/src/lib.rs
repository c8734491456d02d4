//! Requests to the API server of this pod's Kubernetes cluster, with the pod's service account.
//!
//! Callers choose only the path. The address and the authority come from the pod, and no redirect
//! is followed, so the account's token reaches no other server.

mod endpoint_slice;
mod watch;

use std::error::Error as _;
use std::net::Ipv6Addr;
use std::path::PathBuf;
use std::time::Duration;

use http::header::{ACCEPT, CONTENT_TYPE, RETRY_AFTER};
use http::{Method, StatusCode};
use reqwest::{RequestBuilder, Response};
use serde_json::Value;

use remora_lifecycle::Backoff;
use remora_model::{JsonTooLarge, check_json_tree, limits};
use remora_text::errors::os_error_text;
use remora_text::printable;
use remora_tls::{Trust, client_tls};

pub use endpoint_slice::{Instance, Instances};
pub use watch::SliceWatch;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RETRIES: usize = 10;
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15);

/// Where Kubernetes mounts `token`, `ca.crt` and `namespace`.
const DIRECTORY: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const DIRECTORY_VARIABLE: &str = "REMORA_SERVICE_ACCOUNT_DIR";

/// Why a request to the API server failed. It never contains the token.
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
    #[error("cannot reach the API server: {0}")]
    Unreachable(String),
    #[error("the API server answers {0}{1}")]
    Rejected(StatusCode, String),
    #[error("cannot parse the API server's response: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error("the API server's response has more than {0} bytes")]
    TooLarge(usize),
    #[error("the API server's response is too large: {0}")]
    TooComplex(#[from] JsonTooLarge),
    #[error("the endpoints of the labelled Services take more than {0} bytes")]
    TooManyEndpoints(usize),
}

type Result<T, E = ApiServerError> = std::result::Result<T, E>;

impl From<reqwest::Error> for ApiServerError {
    fn from(error: reqwest::Error) -> ApiServerError {
        let causes = std::iter::successors(error.source(), |&cause| cause.source());
        ApiServerError::Unreachable(causes.last().unwrap_or(&error).to_string())
    }
}

impl ApiServerError {
    /// Returns the error for a response whose body may be a `Status` object.
    pub fn rejected(status: StatusCode, body: &str) -> ApiServerError {
        let body: Value = serde_json::from_str(body).unwrap_or_default();
        let message = body.get("message").and_then(Value::as_str);
        let message = message.map(|text| format!(": {}", printable(text)));
        ApiServerError::Rejected(status, message.unwrap_or_default())
    }
}

/// Accepts only a name that can be one segment of a path. The API server checks the rest.
pub fn parse_name(text: &str) -> Result<String, &'static str> {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    if text.starts_with(is_plain) && text.chars().all(|c| is_plain(c) || matches!(c, '-' | '.')) {
        return Ok(text.to_owned());
    }
    Err("a name in Kubernetes has lower-case letters, digits, '-' and '.'")
}

pub const ALL_NAMESPACES: &str = "*";

/// Like [`parse_name`], but also accepts [`ALL_NAMESPACES`].
pub fn parse_namespace(text: &str) -> Result<String, &'static str> {
    if text == ALL_NAMESPACES { Ok(text.to_owned()) } else { parse_name(text) }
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
    pub fn of_this_pod() -> Result<ApiServer> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let required = |name| variable(name).ok_or(ApiServerError::NoPod(name));
        let host = required("KUBERNETES_SERVICE_HOST")?;
        let port = required("KUBERNETES_SERVICE_PORT")?;
        let directory = variable(DIRECTORY_VARIABLE).unwrap_or_else(|| DIRECTORY.to_owned());
        Ok(ApiServer { origin: origin(&host, &port), directory: directory.into() })
    }

    /// Returns the pod's namespace.
    pub async fn namespace(&self) -> Result<String> {
        self.read_word("namespace").await
    }

    /// Returns the status and the body of a resource.
    pub async fn get(&self, path: &str, within: Duration) -> Result<(StatusCode, String)> {
        let response = self.request(Method::GET, path, within).await?.send().await?;
        read_body(response).await
    }

    /// Sends a request that is safe to repeat, and retries while the API server is unavailable.
    /// A PATCH is a server-side apply. Returns the status and the body of the last response.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        json: String,
    ) -> Result<(StatusCode, String)> {
        let kind = if method == Method::PATCH {
            "application/apply-patch+yaml"
        } else {
            "application/json"
        };
        let mut backoff = Backoff::new(Duration::from_millis(200), MAX_RETRY_DELAY);
        let mut retries = 0;
        loop {
            let request = self.request(method.clone(), path, REQUEST_TIMEOUT).await?;
            let response = request.header(CONTENT_TYPE, kind).body(json.clone()).send().await;
            let is_final = |it: &Response| {
                it.status() != StatusCode::TOO_MANY_REQUESTS && !it.status().is_server_error()
            };
            if retries == MAX_RETRIES || response.as_ref().is_ok_and(is_final) {
                return read_body(response?).await;
            }
            retries += 1;
            let seconds = response
                .ok()
                .and_then(|it| it.headers().get(RETRY_AFTER)?.to_str().ok()?.parse().ok());
            let requested = Duration::from_secs(seconds.unwrap_or(0)).min(MAX_RETRY_DELAY);
            tokio::time::sleep(backoff.next_delay().max(requested)).await;
        }
    }

    /// Reads the token and the authority each time, because the kubelet replaces them.
    async fn request(
        &self,
        method: Method,
        path: &str,
        timeout: Duration,
    ) -> Result<RequestBuilder> {
        let tls = client_tls(Trust::Only(&self.read("ca.crt").await?));
        let tls = tls.map_err(|_| ApiServerError::Invalid(self.directory.join("ca.crt")))?;
        let client = remora_http::client_builder(tls).user_agent("remora").build()?;
        Ok(client
            .request(method, format!("{}/{}", self.origin, path.trim_start_matches('/')))
            .header(ACCEPT, remora_http::ACCEPT_JSON)
            .bearer_auth(self.read_word("token").await?)
            .timeout(timeout))
    }

    async fn read(&self, name: &str) -> Result<String> {
        let path = self.directory.join(name);
        let text = tokio::fs::read_to_string(&path).await;
        text.map_err(|error| ApiServerError::Unreadable { path, why: os_error_text(&error) })
    }

    /// Reads a file with one word. Anything else would be quoted in the error about its header.
    async fn read_word(&self, name: &str) -> Result<String> {
        let text = self.read(name).await?;
        let word = text.trim();
        if word.is_empty() || !word.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(ApiServerError::Invalid(self.directory.join(name)));
        }
        Ok(word.to_owned())
    }
}

async fn read_body(mut response: Response) -> Result<(StatusCode, String)> {
    let mut body = Vec::new();
    while append_chunk(&mut response, &mut body, limits::PEM_FILE).await? {}
    check_json_tree(&body)?;
    Ok((response.status(), String::from_utf8_lossy(&body).into_owned()))
}

/// Returns false at the end of the body.
async fn append_chunk(response: &mut Response, buffer: &mut Vec<u8>, max: usize) -> Result<bool> {
    let Some(chunk) = response.chunk().await? else { return Ok(false) };
    buffer.extend_from_slice(&chunk);
    if buffer.len() > max { Err(ApiServerError::TooLarge(max)) } else { Ok(true) }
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
