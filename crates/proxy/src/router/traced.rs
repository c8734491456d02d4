//! Tracing of HTTP requests: a span for each forwarded request, and its `traceparent` header. The
//! header stays unchanged without tracing, and for a trace that the collector does not get.

use opentelemetry::trace::SpanKind;

use remora_http::known_method;
use remora_telemetry::{Span, TRACEPARENT, Tracer};

use crate::message::head::Head;

/// Begins the span of a request, and puts it into the request's head.
pub(crate) fn begin(tracer: &Tracer, service: &str, head: &mut Head) -> Option<Span> {
    if !tracer.is_on() {
        return None;
    }
    let method = known_method(str::from_utf8(head.method_and_target().0).ok()?);
    let parent = head.get(TRACEPARENT).and_then(|value| str::from_utf8(value).ok());
    let span = tracer.begin(SpanKind::Client, parent, method.unwrap_or("HTTP"))?;
    span.set("http.request.method", method.unwrap_or("_OTHER"));
    span.set("peer.service", service.to_owned());
    head.set(TRACEPARENT, span.traceparent().as_bytes());
    Some(span)
}

/// Records the response, and the address of the instance that it came from; none if the proxy
/// responds itself.
pub(crate) fn record(span: &Span, status: u16, instance: Option<&str>) {
    if let Some(instance) = instance {
        span.set("http.response.status_code", i64::from(status));
        match instance.rsplit_once(':') {
            Some(("unix", path)) => span.set("server.address", path.to_owned()),
            Some((host, port)) => {
                span.set("server.address", host.trim_matches(['[', ']']).to_owned());
                span.set("server.port", port.parse::<i64>().unwrap_or_default());
            }
            None => {}
        }
    }
    if status >= 400 {
        span.fail(status.to_string());
    }
}

/// Records the status at the end of a gRPC call.
pub(crate) fn record_grpc(span: &Span, status: &'static str) {
    span.set("rpc.response.status_code", status);
    if status != "OK" {
        span.fail(status);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_is_replaced_wherever_it_stands() {
        for (before, after) in [
            (
                "GET /traceparent: HTTP/1.1|X-Traceparent: a||",
                "GET /traceparent: HTTP/1.1|X-Traceparent: a|traceparent: new||",
            ),
            (
                "GET / HTTP/1.1|TraceParent: 00-a|Host: b||",
                "GET / HTTP/1.1|TraceParent: new|Host: b||",
            ),
            ("GET / HTTP/1.1|Host: b|traceparent: ||", "GET / HTTP/1.1|Host: b|traceparent: new||"),
        ] {
            let text = |head: &str| Head::Text(head.replace('|', "\r\n").into());
            let mut head = text(before);
            head.set(TRACEPARENT, b"new");
            assert_eq!(head, text(after), "{before}");
        }
    }
}
