//! The HTTP client for the collector.

use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result};
use futures::future::{BoxFuture, FutureExt as _};
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceResponse;
use prometheus_client::metrics::counter::Counter;
use prost::Message as _;
use tokio::runtime::Handle;

use remora_http::is_not_http;
use remora_text::errors::without_errno;
use remora_tls::tls_error_text;

use super::settings::Settings;

/// The characters of a collector's message that the log shows.
const MAX_MESSAGE: usize = 500;

/// The HTTP client for the collector. It logs once when exports begin to fail, and once when they
/// recover.
#[derive(Debug)]
pub(super) struct Collector {
    /// For the log: without the query, which may hold an API key.
    endpoint: String,
    client: reqwest::Client,
    /// The SDK sends from a thread of its own.
    runtime: Handle,
    is_down: AtomicBool,
    is_rejecting: AtomicBool,
    dropped: Counter,
}

impl Collector {
    pub(super) fn new(settings: &Settings, dropped: Counter) -> Result<Collector> {
        let client = remora_http::client_builder(settings.tls.config()?)
            .redirect(reqwest::redirect::Policy::default())
            .timeout(settings.timeout)
            .build()
            .context("cannot set up the HTTP client for traces")?;
        Ok(Collector {
            endpoint: settings.endpoint.split('?').next().unwrap_or_default().to_owned(),
            client,
            runtime: Handle::current(),
            is_down: AtomicBool::new(false),
            is_rejecting: AtomicBool::new(false),
            dropped,
        })
    }

    async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let client = self.client.clone();
        let response = self.runtime.spawn(async move { client.send_bytes(request).await }).await?;
        let problem = match &response {
            Ok(response) if response.status().is_success() => {
                self.count_rejected(response.body());
                None
            }
            Ok(response) => Some(format!("it returned {}", response.status())),
            Err(error) => Some(reason(&**error)),
        };
        let was_down = self.is_down.swap(problem.is_some(), Ordering::Relaxed);
        let endpoint = &self.endpoint;
        match problem {
            Some(error) if !was_down => {
                tracing::warn!(%endpoint, %error, "cannot export spans to the collector");
            }
            None if was_down => tracing::info!(%endpoint, "the collector accepts spans again"),
            _ => {}
        }
        response
    }

    /// Counts the spans that a successful response rejects (OTLP's partial success). The log has
    /// the first of a series of such responses.
    fn count_rejected(&self, body: &[u8]) {
        let response = ExportTraceServiceResponse::decode(body).unwrap_or_default();
        let partial = response.partial_success.unwrap_or_default();
        let rejected = u64::try_from(partial.rejected_spans).unwrap_or(0);
        let is_rejecting = rejected > 0 || !partial.error_message.is_empty();
        let was_rejecting = self.is_rejecting.swap(is_rejecting, Ordering::Relaxed);
        if is_rejecting && !was_rejecting {
            let endpoint = &self.endpoint;
            let reason: String = partial.error_message.chars().take(MAX_MESSAGE).collect();
            tracing::warn!(%endpoint, rejected, ?reason, "the collector reports a partial success");
        }
        self.dropped.inc_by(rejected);
    }
}

impl HttpClient for Collector {
    fn send_bytes<'c, 'f>(
        &'c self,
        request: Request<Bytes>,
    ) -> BoxFuture<'f, Result<Response<Bytes>, HttpError>>
    where
        'c: 'f,
        Self: 'f,
    {
        self.send(request).boxed()
    }
}

/// Returns the innermost cause: the errors around it only name the steps of a request.
fn reason(error: &(dyn Error + 'static)) -> String {
    if is_not_http(error) {
        return "the response is not HTTP/1: the port may be for TLS or gRPC".to_owned();
    }
    let cause = std::iter::successors(Some(error), |&cause| cause.source()).last().unwrap_or(error);
    tls_error_text(error).unwrap_or_else(|| without_errno(cause.to_string()))
}
