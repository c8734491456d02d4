//! Exports this agent's spans to an OpenTelemetry collector.

mod collector;
mod settings;
#[cfg(test)]
mod tests;
mod variables;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result};
use opentelemetry::trace::TracerProvider as _;
use opentelemetry::{Context, KeyValue, Value};
use opentelemetry_otlp::{
    Compression, Protocol, SpanExporter, WithExportConfig as _, WithHttpConfig as _,
};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, SdkTracerProvider, Span, SpanData,
    SpanExporter as Exporter, SpanProcessor,
};
use prometheus_client::metrics::counter::Counter;

use remora_config::TracesConfig;
use remora_lifecycle::run_blocking;
use remora_telemetry::{Metrics, Tracer};
use remora_tls::ClientFiles;

use collector::Collector;
use settings::Settings;
use variables::Variables;

/// Timeout for flushing the remaining spans at shutdown, whatever the timeout of an export is.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Exporter of the spans that the agent's tracer records. Empty if tracing is off.
pub struct TraceExporter(Option<SdkTracerProvider>);

impl TraceExporter {
    /// Returns the exporter, and the tracer whose spans it sends.
    pub fn start(config: TracesConfig, metrics: &Metrics) -> Result<(TraceExporter, Tracer)> {
        let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
        let environment = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
        let (settings, warnings) = settings::resolve(&config, Variables::new(environment));
        for warning in warnings {
            tracing::warn!("traces: {warning}");
        }
        let off = || (TraceExporter(None), Tracer::default());
        let Some(settings) = settings else { return Ok(off()) };
        // The variables may be meant for an app beside the agent, whose files it cannot read.
        if settings.tls != ClientFiles::default()
            && let Err(error) = settings.tls.config()
        {
            tracing::warn!("traces: tracing is off: {error}");
            return Ok(off());
        }
        TraceExporter::with(settings, metrics)
    }

    fn with(settings: Settings, metrics: &Metrics) -> Result<(TraceExporter, Tracer)> {
        let help = "Spans dropped because their export failed, the collector rejected them or the \
                    queue was full";
        let dropped = metrics.counter("trace_spans_dropped", help);
        let mut exporter = SpanExporter::builder()
            .with_http()
            .with_http_client(Collector::new(&settings, dropped.clone())?)
            .with_protocol(Protocol::HttpBinary)
            .with_endpoint(settings.endpoint)
            .with_headers(settings.headers)
            .with_timeout(settings.timeout);
        if settings.gzip {
            exporter = exporter.with_compression(Compression::Gzip);
        }
        let exporter = exporter.build().context("traces")?;
        let waiting = Arc::new(AtomicUsize::new(0));
        let exporter =
            CountingExporter { exporter, waiting: waiting.clone(), dropped: dropped.clone() };
        let capacity = settings.batches.queue_size;
        let batches = BatchConfigBuilder::default()
            .with_max_queue_size(capacity)
            .with_max_export_batch_size(settings.batches.size)
            .with_scheduled_delay(settings.batches.delay)
            .build();
        let batches = BatchSpanProcessor::builder(exporter).with_batch_config(batches).build();
        let attributes =
            settings.resource.into_iter().map(|(key, value)| KeyValue::new(key, value));
        let max_value_length = settings.max_value_length;
        let provider = SdkTracerProvider::builder()
            .with_span_processor(Queue { batches, capacity, max_value_length, waiting, dropped })
            .with_sampler(settings.sampler)
            .with_max_attributes_per_span(settings.max_attributes)
            .with_resource(Resource::builder_empty().with_attributes(attributes).build())
            .build();
        let tracer = Tracer::new(provider.tracer("remora"), TraceContextPropagator::new());
        Ok((TraceExporter(Some(provider)), tracer))
    }

    /// Flushes the queued spans, and shuts the exporter down.
    pub async fn stop(self) {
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
    capacity: usize,
    /// The characters to which attribute values are truncated. The SDK has no such limit.
    max_value_length: Option<usize>,
    /// Spans that the exporter has not taken yet.
    waiting: Arc<AtomicUsize>,
    dropped: Counter,
}

impl SpanProcessor for Queue {
    fn on_start(&self, _: &mut Span, _: &Context) {}

    fn on_end(&self, mut span: SpanData) {
        if let Some(max) = self.max_value_length {
            for attribute in &mut span.attributes {
                if let Value::String(text) = &attribute.value {
                    attribute.value = text.as_str().chars().take(max).collect::<String>().into();
                }
            }
        }
        if self.waiting.fetch_add(1, Ordering::Relaxed) < self.capacity {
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
