//! Spans of requests, in traces of OpenTelemetry.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use opentelemetry::global::{BoxedTracer, ObjectSafeTracer};
use opentelemetry::propagation::TextMapPropagator;
use opentelemetry::trace::{FutureExt as _, SpanBuilder, SpanKind, Status, TraceContextExt as _};
use opentelemetry::{Context, KeyValue, Value};

/// The header that joins the spans of one trace (W3C Trace Context).
pub const TRACEPARENT: &str = "traceparent";

/// A factory of spans. Clones share the exporter. The default tracer creates no spans.
#[derive(Clone, Default)]
pub struct Tracer(Option<Arc<Parts>>);

struct Parts {
    spans: BoxedTracer,
    /// Reads and writes `traceparent`.
    propagator: Box<dyn TextMapPropagator + Send + Sync>,
}

/// A sampled span. It ends when it is dropped, so a cancelled request has a span too.
pub struct Span {
    tracer: Arc<Parts>,
    context: Context,
}

impl fmt::Debug for Tracer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tracer({})", if self.is_on() { "on" } else { "off" })
    }
}

impl fmt::Debug for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Span({})", self.traceparent())
    }
}

impl Tracer {
    pub fn new(
        spans: impl ObjectSafeTracer + Send + Sync + 'static,
        propagator: impl TextMapPropagator + Send + Sync + 'static,
    ) -> Tracer {
        let spans = BoxedTracer::new(Box::new(spans));
        Tracer(Some(Arc::new(Parts { spans, propagator: Box::new(propagator) })))
    }

    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Starts a child of the span that `traceparent` names, or else a new trace. Returns `None` if
    /// the trace is not sampled.
    pub fn begin(
        &self,
        kind: SpanKind,
        traceparent: Option<&str>,
        name: impl Into<Cow<'static, str>>,
    ) -> Option<Span> {
        let tracer = self.0.as_ref()?;
        let sent = traceparent.map(|value| (TRACEPARENT.to_owned(), value.to_owned()));
        let sent: HashMap<String, String> = sent.into_iter().collect();
        let parent = tracer.propagator.extract_with_context(&Context::new(), &sent);
        tracer.begin(kind, &parent, name.into())
    }
}

impl Parts {
    fn begin(
        self: &Arc<Parts>,
        kind: SpanKind,
        parent: &Context,
        name: Cow<'static, str>,
    ) -> Option<Span> {
        let builder = SpanBuilder::from_name(name).with_kind(kind);
        let span = builder.start_with_context(&self.spans, parent);
        let context = Context::new().with_value(self.clone()).with_span(span);
        let is_sampled = context.span().span_context().is_sampled();
        is_sampled.then(|| Span { tracer: self.clone(), context })
    }
}

impl Span {
    /// Starts a child of the current span. Returns `None` if there is no current span.
    pub fn below_current(kind: SpanKind, name: impl FnOnce() -> String) -> Option<Span> {
        let (tracer, parent) = Context::map_current(|context| {
            Some((context.get::<Arc<Parts>>()?.clone(), context.clone()))
        })?;
        tracer.begin(kind, &parent, name().into())
    }

    /// Returns the value of the header for a request that belongs to this span.
    pub fn traceparent(&self) -> String {
        let mut sent = HashMap::new();
        self.tracer.propagator.inject_context(&self.context, &mut sent);
        sent.remove(TRACEPARENT).unwrap_or_default()
    }

    /// Sets an attribute, by its name in OpenTelemetry's conventions.
    pub fn set(&self, name: &'static str, value: impl Into<Value>) {
        self.context.span().set_attribute(KeyValue::new(name, value));
    }

    /// Marks the span as failed. `kind` has a low cardinality, such as a status code.
    pub fn fail(&self, kind: impl Into<Value>) {
        self.set("error.type", kind);
        self.context.span().set_status(Status::error(""));
    }

    /// Runs a future whose requests to other agents belong to this span.
    pub fn scope<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        future.with_context(self.context.clone())
    }
}

/// The tracing context of a future, with its current span if there is one. It carries the span to
/// another task.
#[derive(Clone, Default)]
pub struct Scope(Context);

impl Scope {
    pub fn current() -> Scope {
        Scope(Context::current())
    }

    /// Returns the first scope that has a span, for work that is batched for all the scopes.
    pub fn first<'s>(mut scopes: impl Iterator<Item = &'s Scope>) -> Scope {
        scopes.find(|scope| scope.0.has_active_span()).cloned().unwrap_or_default()
    }

    /// Runs a future within this scope.
    pub fn run<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        future.with_context(self.0)
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        // A future in its scope may still hold the context.
        self.context.span().end();
    }
}

/// Sets the route of the request that the running future answers, and names its span after it.
pub fn set_route(method: &str, route: impl FnOnce() -> String) {
    Context::map_current(|context| {
        if context.has_active_span() {
            let (span, route) = (context.span(), route());
            span.update_name(format!("{method} {route}"));
            span.set_attribute(KeyValue::new("http.route", route));
        }
    });
}
