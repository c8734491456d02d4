//! A typed client of an agent, with one method per route.
//!
//! It neither prints nor handles signals. Its errors state the cause and the remedy.

mod acl;
mod admin;
mod agent;
mod agents;
mod catalog;
mod cluster_view;
mod document;
mod endpoint;
mod error;
mod escape;
mod etcd;
mod health;
mod kv;
pub mod registration;
mod rejection;
mod reply;
mod status;
mod stream;
mod transport;
mod user_login;
mod visibility;

use std::time::Duration;

use futures::future::BoxFuture;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Method};
use reqwest::redirect::{Action, Attempt, Policy};
use reqwest::{RequestBuilder, Response};
use serde::Serialize;
use serde::de::DeserializeOwned;

use remora_admin_api::Referral;
use remora_model::limits;

use agents::Agents;
use reply::Reply;

pub use acl::{NewToken, Object, ObjectKind};
pub use admin::RestoreAccess;
pub use agent::{Definitions, Delivery, TemplateSubject};
pub use catalog::{CatalogNode, Consistency};
pub use cluster_view::FileQuery;
pub use document::Document;
pub use endpoint::{Endpoint, EndpointError, parse_endpoint};
pub use error::{Error, Result};
pub use escape::{escape, fits_in_url};
pub use etcd::{Call, WatchStream, prefix_range};
pub use health::{Check, ServiceEntry, is_maintenance};
pub use kv::{KeyEntry, check_key, check_prefix};
pub use rejection::Reason;
pub use reply::Listing;
pub use status::{Placement, Probe};
pub use stream::BodyStream;
pub use transport::TransportFailure;
pub use user_login::UserLogin;
pub use visibility::Visibility;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// TCP keepalive time, so that a stream detects that the agent's host is gone.
const KEEPALIVE: Duration = Duration::from_secs(15);
/// Timeout of a request. It is longer than an agent waits for a leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The routes of the commands that work in another datacenter.
const LINKED_ROUTES: [&str; 4] = ["/v1/kv/", "/v1/health/", "/v1/catalog/", "/v1/acl/"];

/// Returns the message for a request that an edge or relay, at this address, has referred to a
/// server.
pub type ExplainReferral = fn(&str, &Referral) -> String;

/// Returns the pauses between the attempts of a request, 25 s in all.
pub fn retry_delays() -> impl Iterator<Item = Duration> {
    (0..8).map(|attempt| Duration::from_millis(100 << attempt))
}

/// A redirect repeats the body, which may hold a password or the secret of a token.
fn follow_within_agent(attempt: Attempt<'_>) -> Action {
    let stays = attempt.previous().iter().all(|url| url.origin() == attempt.url().origin());
    if stays { Policy::default().redirect(attempt) } else { attempt.stop() }
}

pub struct Config {
    pub endpoint: Endpoint,
    /// Other agents over TCP, for the case that the first is down or has no quorum.
    pub fallbacks: Vec<Endpoint>,
    pub tls: rustls::ClientConfig,
    /// The header that carries the caller's token.
    pub authorization: Option<HeaderValue>,
    pub user: Option<UserLogin>,
    /// The datacenter that requests are for. None: the agent's own.
    pub datacenter: Option<String>,
    pub explain_referral: ExplainReferral,
}

pub struct Client {
    agents: Agents,
    http: reqwest::Client,
    has_token: bool,
    /// True if requests that meet an overload or an election are repeated.
    pub retries: bool,
    user: Option<UserLogin>,
    datacenter: Option<String>,
    explain_referral: ExplainReferral,
}

impl Client {
    pub fn new(config: Config) -> reqwest::Result<Client> {
        let Config { endpoint, fallbacks, tls, authorization, user, datacenter, explain_referral } =
            config;
        // Agents treat the anonymous token as none, and do not tell it about hidden rows.
        let has_token = authorization.as_ref().is_some_and(|value| value != "Bearer anonymous");
        let headers = HeaderMap::from_iter(authorization.map(|value| (AUTHORIZATION, value)));
        let mut builder = remora_http::client_builder(tls)
            .default_headers(headers)
            .redirect(Policy::custom(follow_within_agent))
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_keepalive(KEEPALIVE)
            .timeout(REQUEST_TIMEOUT);
        if let Some(socket) = &endpoint.socket {
            builder = builder.unix_socket(socket.clone());
        }
        let http = builder.build()?;
        let agents = Agents::new(endpoint, fallbacks);
        Ok(Client { agents, http, has_token, retries: false, user, datacenter, explain_referral })
    }

    pub fn datacenter(&self) -> Option<&str> {
        self.datacenter.as_deref()
    }

    /// Adds the datacenter to a path. A route that would ignore it is an error, because the request
    /// would read or change the agent's own datacenter instead.
    fn in_datacenter(&self, path: &str) -> Result<String> {
        // The local ACLs also apply to linked catalogs.
        let Some(name) = self.datacenter().filter(|_| path != "/status/caller") else {
            return Ok(path.to_owned());
        };
        if !LINKED_ROUTES.iter().any(|route| path.starts_with(route)) {
            return Err(Error::OnlyLocal);
        }
        let separator = if path.contains('?') { '&' } else { '?' };
        Ok(format!("{path}{separator}dc={}", escape(name)))
    }

    pub fn has_credentials(&self) -> bool {
        self.has_token || self.user.is_some()
    }

    /// Returns whether the error is about this client's credentials or rights, so that it must not
    /// be treated as an outage.
    pub fn is_denial(&self, error: &Error) -> bool {
        error.is_denial(self.user.is_some())
    }

    /// Returns the error for a response that no agent would send.
    pub fn unexpected_response(&self) -> Error {
        Error::Unexpected { agent: self.agents.current().label.clone() }
    }

    /// Sends a GET request, and decodes a successful response.
    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.fetch(path).await?.json()
    }

    /// Sends a GET request, and returns the response whatever its status.
    async fn fetch(&self, path: &str) -> Result<Reply<'_>> {
        self.send(Method::GET, path, Vec::new()).await
    }

    async fn send_json(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<Reply<'_>> {
        self.exchange(self.request(method, path).await?.json(body)).await
    }

    /// Returns the response whatever its status. `path` includes the query, and is percent-encoded.
    async fn send(&self, method: Method, path: &str, body: Vec<u8>) -> Result<Reply<'_>> {
        self.exchange(self.request(method, path).await?.body(body)).await
    }

    /// Boxed, so that the crates that await a route do not each compile it.
    fn exchange(&self, request: RequestBuilder) -> BoxFuture<'_, Result<Reply<'_>>> {
        Box::pin(async move {
            for delay in retry_delays().filter(|_| self.retries) {
                let Some(attempt) = request.try_clone() else { break };
                let reply = self.read(self.start(attempt).await?, limits::CLI_RESPONSE).await?;
                if reply.status.is_success()
                    || !Reason::Unavailable
                        .matches(reply.status, &String::from_utf8_lossy(&reply.body))
                {
                    return Ok(reply);
                }
                tokio::time::sleep(delay).await;
            }
            self.read(self.start(request).await?, limits::CLI_RESPONSE).await
        })
    }

    async fn start(&self, request: RequestBuilder) -> Result<Response> {
        request.send().await.map_err(|error| self.failure(&error))
    }

    async fn read(&self, mut response: Response, max: usize) -> Result<Reply<'_>> {
        let mut reply = Reply::from_head(self, &response);
        while let Some(chunk) = response.chunk().await.map_err(|error| self.failure(&error))? {
            reply.body.extend_from_slice(&chunk);
            if reply.body.len() > max {
                return Err(Error::TooLarge { agent: self.agents.current().label.clone() });
            }
        }
        Ok(reply)
    }

    fn failure(&self, error: &reqwest::Error) -> Error {
        let failure = TransportFailure::classify(error);
        Error::Transport { agent: self.agents.current().label.clone(), failure }
    }
}

#[cfg(test)]
mod tests {
    use remora_tls::ClientFiles;

    use super::*;

    #[tokio::test]
    async fn a_refused_connection_is_an_error_with_advice() {
        let address = remora_net::reserve_port().unwrap().to_string();
        let config = Config {
            endpoint: parse_endpoint(&address, false).unwrap(),
            fallbacks: Vec::new(),
            tls: ClientFiles::default().config().unwrap(),
            authorization: None,
            user: None,
            datacenter: None,
            explain_referral: |_, _| String::new(),
        };
        let error = Client::new(config).unwrap().status().await.unwrap_err();
        assert_eq!(error.status(), None);
        let message = error.to_string();
        let cause = format!("cannot connect to the agent at http://{address}: connection refused");
        assert!(message.starts_with(&cause) && message.contains("`remora dev`"), "{message}");
    }
}
