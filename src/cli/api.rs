//! Client of an agent's public HTTP API. Its errors state the cause and the remedy.

mod args;
mod endpoint;
mod escape;
mod line_stream;
mod referral;
mod rejection;
mod reply;
mod transfer;
mod transport;
mod user_login;
mod visibility;

use std::time::Duration;

use anyhow::{Context as _, anyhow};
use http::Method;
use reqwest::{RequestBuilder, Response};

use remora_model::limits;
use remora_net::ClientFiles;
use remora_text::units::human_bytes;

use super::{CliError, Result};
use args::{Token, auth_headers};
use user_login::UserLogin;

pub(super) use args::{ApiArgs, env_var, is_true, read_token_file};
pub(super) use endpoint::{Endpoint, parse_endpoint};
pub(super) use escape::{escape, escape_path, fits_in_url};
pub(super) use line_stream::Lines;
pub(super) use reply::Reply;
pub(super) use transport::TransportFailure;
pub(super) use visibility::Visibility;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// TCP keepalive time, so that a stream detects that the agent's host is gone.
const KEEPALIVE: Duration = Duration::from_secs(15);
/// Timeout of a request. It is longer than an agent waits for a leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// HTTP client for one agent, with its own async runtime.
pub(super) struct Api {
    endpoint: Endpoint,
    client: reqwest::Client,
    runtime: tokio::runtime::Runtime,
    has_token: bool,
    user: Option<UserLogin>,
}

impl Api {
    /// Creates the client. If `ssl` is true, an address without a scheme means https.
    fn open(address: &str, ssl: bool, files: &ClientFiles, token: Option<&Token>) -> Result<Api> {
        let endpoint =
            parse_endpoint(address, ssl).map_err(|error| CliError::usage(anyhow!(error)))?;
        let mut builder = reqwest::Client::builder()
            .tls_backend_preconfigured(files.config().map_err(CliError::usage)?)
            .default_headers(auth_headers(token)?)
            .no_proxy()
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_keepalive(KEEPALIVE)
            .timeout(REQUEST_TIMEOUT);
        if let Some(socket) = &endpoint.socket {
            builder = builder.unix_socket(socket.clone());
        }
        let client = builder.build().context("cannot set up the HTTP client")?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Api { endpoint, client, runtime, has_token: token.is_some(), user: None })
    }

    /// Sends a GET request. `path` includes the query and is already percent-encoded.
    pub(super) fn get(&self, path: &str) -> Result<Reply> {
        self.send_blocking(Method::GET, path, Vec::new())
    }

    pub(super) fn put(&self, path: &str, body: Vec<u8>) -> Result<Reply> {
        self.send_blocking(Method::PUT, path, body)
    }

    pub(super) fn post(&self, path: &str, body: Vec<u8>) -> Result<Reply> {
        self.send_blocking(Method::POST, path, body)
    }

    pub(super) fn delete(&self, path: &str) -> Result<Reply> {
        self.send_blocking(Method::DELETE, path, Vec::new())
    }

    /// Runs a future on the client's runtime, for example to send concurrent requests.
    pub(super) fn block_on<T>(&self, requests: impl Future<Output = T>) -> T {
        self.runtime.block_on(requests)
    }

    fn send_blocking(&self, method: Method, path: &str, body: Vec<u8>) -> Result<Reply> {
        self.runtime.block_on(self.send(method, path, body))
    }

    pub(super) async fn send(&self, method: Method, path: &str, body: Vec<u8>) -> Result<Reply> {
        self.exchange(self.request(method, path).await?.body(body)).await
    }

    /// Sends a GET request for all data of a kind, whose size only the cluster's quota bounds.
    pub(super) async fn get_all(&self, path: &str, timeout: Duration) -> Result<Reply> {
        let request = self.request(Method::GET, path).await?.timeout(timeout);
        let response = request.send().await.map_err(|error| self.failure(&error))?;
        self.read_up_to(response, usize::MAX).await
    }

    /// Sends a request and reads the response, whatever its status.
    async fn exchange(&self, request: RequestBuilder) -> Result<Reply> {
        self.read(request.send().await.map_err(|error| self.failure(&error))?).await
    }

    /// Sends a request whose response is streamed. A status other than 2xx is an error.
    async fn start(&self, request: RequestBuilder) -> Result<Response> {
        let response = request.send().await.map_err(|error| self.failure(&error))?;
        if response.status().is_success() {
            return Ok(response);
        }
        Err(self.read(response).await?.error())
    }

    async fn read(&self, response: Response) -> Result<Reply> {
        self.read_up_to(response, limits::CLI_RESPONSE).await
    }

    async fn read_up_to(&self, mut response: Response, max: usize) -> Result<Reply> {
        let label = &self.endpoint.label;
        let mut reply = Reply::from_head(&response, label, self.has_token);
        while let Some(chunk) = response.chunk().await.map_err(|error| self.failure(&error))? {
            reply.body.extend_from_slice(&chunk);
            if reply.body.len() > max {
                let max = human_bytes(max as u64);
                let why = anyhow!("the response of {label} exceeds {max}: narrow the request");
                return Err(why.into());
            }
        }
        Ok(reply)
    }

    fn failure(&self, error: &reqwest::Error) -> CliError {
        anyhow!(TransportFailure::classify(error).explain(&self.endpoint.label)).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_connection_is_an_error_with_advice() {
        let address = remora_net::reserve_port().expect("a port").to_string();
        let api = Api::open(&address, false, &ClientFiles::default(), None)
            .unwrap_or_else(|_| panic!("it opens"));
        let failure = api.get("/v1/status/leader").expect_err("nobody is there");
        let message = failure.error.to_string();
        assert!(
            message.starts_with(&format!("cannot connect to the agent at http://{address}: ")),
            "{message}"
        );
        assert!(message.to_lowercase().contains("connection refused"), "{message}");
        assert!(message.contains("`remora dev`"), "{message}");
    }
}
