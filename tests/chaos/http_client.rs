//! An HTTP client that reports whether a failed request may have been applied.

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use serde_json::Value;

/// Range of client timeouts, in milliseconds. A client with a short timeout gives up before an
/// agent without a leader responds; one with a long timeout gets the agent's error.
const TIMEOUTS: std::ops::Range<u64> = 200..3000;

/// A connection pool for all agents. It never retries a request.
pub struct HttpClient {
    client: Client<HttpConnector, Full<Bytes>>,
}

/// An HTTP response.
#[derive(Debug, Clone)]
pub struct Answer {
    pub status: StatusCode,
    /// `X-Consul-Index`.
    pub index: Option<u64>,
    pub body: Bytes,
}

/// Reasons for a missing response.
#[derive(Debug, Clone, thiserror::Error)]
pub enum RequestError {
    #[error("the request was not sent: {0}")]
    NotSent(String),
    /// The request was sent, or may have been.
    #[error("no response: {0}")]
    Unknown(String),
}

impl HttpClient {
    pub fn new() -> HttpClient {
        let mut connector = HttpConnector::new();
        connector.set_connect_timeout(Some(Duration::from_millis(500)));
        let mut builder = Client::builder(TokioExecutor::new());
        // hyper must not retry by itself: a write that is sent twice could be applied twice.
        builder.retry_canceled_requests(false);
        HttpClient { client: builder.build(connector) }
    }

    pub async fn get(&self, authority: &str, path: &str) -> Result<Answer, RequestError> {
        self.send(Method::GET, authority, path, Bytes::new(), random_timeout()).await
    }

    pub async fn put(
        &self,
        authority: &str,
        path: &str,
        body: impl Into<Bytes>,
    ) -> Result<Answer, RequestError> {
        self.send(Method::PUT, authority, path, body.into(), random_timeout()).await
    }

    pub async fn post(
        &self,
        authority: &str,
        path: &str,
        body: &Value,
    ) -> Result<Answer, RequestError> {
        let body = body.to_string().into();
        self.send(Method::POST, authority, path, body, random_timeout()).await
    }

    /// Sends a request with the given timeout.
    pub async fn send_with_timeout(
        &self,
        method: Method,
        authority: &str,
        path: &str,
        body: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<Answer, RequestError> {
        self.send(method, authority, path, body.into(), timeout).await
    }

    async fn send(
        &self,
        method: Method,
        authority: &str,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Answer, RequestError> {
        let request = Request::builder()
            .method(method)
            .uri(format!("http://{authority}{path}"))
            .body(Full::new(body))
            .unwrap();
        let exchange = async {
            let response = self.client.request(request).await.map_err(|error| {
                let text = format!("{error:?}");
                if error.is_connect() {
                    RequestError::NotSent(text)
                } else {
                    RequestError::Unknown(text)
                }
            })?;
            let index = response.headers().get("X-Consul-Index");
            let index = index.and_then(|value| value.to_str().ok()?.parse().ok());
            let status = response.status();
            let body = response.into_body().collect().await;
            let body =
                body.map_err(|error| RequestError::Unknown(format!("{error:?}")))?.to_bytes();
            Ok(Answer { status, index, body })
        };
        match tokio::time::timeout(timeout, exchange).await {
            Ok(result) => result,
            Err(_) => Err(RequestError::Unknown(format!(
                "{authority}{path}: no response within {timeout:?}"
            ))),
        }
    }
}

fn random_timeout() -> Duration {
    Duration::from_millis(rand::random_range(TIMEOUTS))
}

impl Answer {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or(Value::Null)
    }

    /// Returns the body as JSON if the status is 200, otherwise the status and the text.
    pub fn ok_json(&self) -> Result<Value, String> {
        if self.status == StatusCode::OK {
            Ok(self.json())
        } else {
            Err(format!("{}: {}", self.status, self.text()))
        }
    }
}

pub fn encode(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

pub fn decode(value: &Value) -> Option<String> {
    String::from_utf8(BASE64_STANDARD.decode(value.as_str()?).ok()?).ok()
}

/// Reads a number from etcd's JSON, which writes 64-bit numbers as strings and omits zeros.
pub fn number(value: &Value) -> u64 {
    match value {
        Value::String(text) => text.parse().unwrap_or_default(),
        other => other.as_u64().unwrap_or_default(),
    }
}
