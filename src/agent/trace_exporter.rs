//! Exports this agent's spans to an OpenTelemetry collector.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::future::{BoxFuture, FutureExt as _};
use opentelemetry::trace::TracerProvider as _;
use opentelemetry::{Context, KeyValue};
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _, WithHttpConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracerProvider, Span, SpanData,
    SpanExporter as Exporter, SpanProcessor,
};
use tokio::runtime::Handle;

use crate::lifecycle::run_blocking;
use crate::model::limits;
use crate::net::{ClientFiles, tls_error_text};
use crate::telemetry::{Counter, Metrics, Tracer};

/// How long one request to the collector may take.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for flushing the remaining spans at shutdown.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The config of the trace export.
#[derive(Debug, Clone, PartialEq)]
pub struct TracesConfig {
    /// The URL to which spans are sent, with its path.
    pub endpoint: String,
    /// The fraction of the traces that begin on this agent and are sampled, from 0 to 1.
    pub sample_ratio: f64,
    /// The name of this agent.
    pub node: String,
}

/// Exporter of the spans that the agent's tracer records. Empty if tracing is off.
pub(super) struct TraceExporter(Option<SdkTracerProvider>);

impl TraceExporter {
    /// Returns the exporter, and the tracer whose spans it sends.
    pub(super) fn start(
        config: Option<TracesConfig>,
        metrics: &Metrics,
    ) -> Result<(TraceExporter, Tracer)> {
        let Some(config) = config else { return Ok((TraceExporter(None), Tracer::default())) };
        let help = "Spans dropped because their export failed or the queue was full";
        let dropped = metrics.register("trace_spans_dropped", help, Counter::default());
        let exporter = SpanExporter::builder()
            .with_http()
            .with_http_client(Collector::new(&config.endpoint)?)
            .with_endpoint(config.endpoint)
            .with_timeout(TIMEOUT)
            .build()
            .context("traces")?;
        let waiting = Arc::new(AtomicUsize::new(0));
        let exporter =
            CountingExporter { exporter, waiting: waiting.clone(), dropped: dropped.clone() };
        let batches = BatchConfigBuilder::default().with_max_queue_size(limits::SPANS).build();
        let batches = BatchSpanProcessor::builder(exporter).with_batch_config(batches).build();
        let resource = Resource::builder_empty()
            .with_service_name("remora")
            .with_attributes([
                KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
                KeyValue::new("service.instance.id", config.node.clone()),
                KeyValue::new("host.name", config.node),
            ])
            .build();
        let sampler = Sampler::TraceIdRatioBased(config.sample_ratio);
        let provider = SdkTracerProvider::builder()
            .with_span_processor(Queue { batches, waiting, dropped })
            .with_sampler(Sampler::ParentBased(Box::new(sampler)))
            .with_resource(resource)
            .build();
        let tracer = Tracer::new(provider.tracer("remora"), TraceContextPropagator::new());
        Ok((TraceExporter(Some(provider)), tracer))
    }

    /// Flushes the queued spans, and shuts the exporter down.
    pub(super) async fn stop(self) {
        let Some(provider) = self.0 else { return };
        let stopped = run_blocking(move || provider.shutdown_with_timeout(FLUSH_TIMEOUT)).await;
        if !matches!(stopped, Ok(Ok(()))) {
            tracing::warn!(
                "cannot flush the remaining spans to the collector within {FLUSH_TIMEOUT:?}"
            );
        }
    }
}

/// The bounded queue in front of the exporter. Spans that do not fit are dropped and counted,
/// because the SDK does not report its own drops.
#[derive(Debug)]
struct Queue {
    batches: BatchSpanProcessor,
    /// Spans that the exporter has not taken yet.
    waiting: Arc<AtomicUsize>,
    dropped: Counter,
}

impl SpanProcessor for Queue {
    fn on_start(&self, _: &mut Span, _: &Context) {}

    fn on_end(&self, span: SpanData) {
        if self.waiting.fetch_add(1, Ordering::Relaxed) < limits::SPANS {
            self.batches.on_end(span);
        } else {
            self.waiting.fetch_sub(1, Ordering::Relaxed);
            self.dropped.inc();
        }
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.batches.force_flush()
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.batches.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.batches.set_resource(resource);
    }
}

/// An exporter that counts the spans whose export fails.
#[derive(Debug)]
struct CountingExporter {
    exporter: SpanExporter,
    waiting: Arc<AtomicUsize>,
    dropped: Counter,
}

impl Exporter for CountingExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let count = batch.len();
        self.waiting.fetch_sub(count, Ordering::Relaxed);
        let sent = self.exporter.export(batch).await;
        if sent.is_err() {
            self.dropped.inc_by(count as u64);
        }
        sent
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

/// The HTTP client for the collector. It logs once when exports begin to fail, and once when they
/// recover.
#[derive(Debug)]
struct Collector {
    endpoint: String,
    client: reqwest::Client,
    /// The SDK sends from a thread of its own.
    runtime: Handle,
    is_down: AtomicBool,
}

impl Collector {
    fn new(endpoint: &str) -> Result<Collector> {
        let client = reqwest::Client::builder()
            .tls_backend_preconfigured(ClientFiles::default().config()?)
            .no_proxy()
            .timeout(TIMEOUT)
            .build()
            .context("cannot set up the HTTP client for traces")?;
        let endpoint = endpoint.to_owned();
        Ok(Collector {
            endpoint,
            client,
            runtime: Handle::current(),
            is_down: AtomicBool::new(false),
        })
    }

    async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let client = self.client.clone();
        let response = self.runtime.spawn(async move { client.send_bytes(request).await }).await?;
        let problem = match &response {
            Ok(response) if response.status().is_success() => None,
            Ok(response) => Some(format!("it answers {}", response.status())),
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
    let mut cause = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    let cause = cause.to_string();
    let words = || cause.split(" (os error").next().unwrap_or_default().to_owned();
    tls_error_text(error).unwrap_or_else(words)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::telemetry::SpanKind;

    #[tokio::test]
    async fn the_span_queue_is_bounded_while_the_collector_is_down() {
        let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let config = TracesConfig {
            endpoint: format!("http://{closed}/v1/traces"),
            sample_ratio: 1.0,
            node: "n1".to_owned(),
        };
        let metrics = Metrics::default();
        let (exporter, tracer) = TraceExporter::start(Some(config), &metrics).unwrap();
        // The exporter takes some of them, and tries for a while to send them.
        for _ in 0..2 * limits::SPANS {
            assert!(tracer.begin(SpanKind::Server, None, "GET").is_some());
        }
        let text = metrics.encode();
        let name = "remora_trace_spans_dropped_total ";
        let dropped = text.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        let dropped: usize = dropped.parse().unwrap();
        assert!((1..=limits::SPANS).contains(&dropped), "{dropped}");
        exporter.stop().await;
    }
}
