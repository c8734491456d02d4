//! Tracing of HTTP requests: a span for each forwarded request, and its `traceparent` header. The
//! header stays unchanged without tracing, and for a trace that the collector does not get.

use opentelemetry::trace::SpanKind;

use remora_http::known_method;
use remora_telemetry::{Span, TRACEPARENT, Tracer};

/// Begins the span of a request, and puts it into the request's head.
pub(crate) fn begin(tracer: &Tracer, service: &str, head: &mut Vec<u8>) -> Option<Span> {
    if !tracer.is_on() {
        return None;
    }
    let method = str::from_utf8(head.split(|byte| *byte == b' ').next()?).ok()?;
    let line = traceparent(head);
    let parent = line.and_then(|(begin, end)| str::from_utf8(head.get(begin..end)?).ok());
    let span = begin_span(tracer, service, method, parent)?;
    let own = span.traceparent();
    match line {
        Some((begin, end)) => drop(head.splice(begin..end, own.into_bytes())),
        None => {
            // The head ends with an empty line.
            head.truncate(head.len().saturating_sub(2));
            head.extend_from_slice(format!("{TRACEPARENT}: {own}\r\n\r\n").as_bytes());
        }
    }
    Some(span)
}

fn begin_span(tracer: &Tracer, service: &str, method: &str, parent: Option<&str>) -> Option<Span> {
    let method = known_method(method);
    let span = tracer.begin(SpanKind::Client, parent, method.unwrap_or("HTTP"))?;
    span.set("http.request.method", method.unwrap_or("_OTHER"));
    span.set("peer.service", service.to_owned());
    Some(span)
}

/// Returns the position of the `traceparent` value in a head, without the space before it.
fn traceparent(head: &[u8]) -> Option<(usize, usize)> {
    let mut at = 0;
    for line in head.split_inclusive(|byte| *byte == b'\n') {
        if let Some((name, value)) = line.split_at_checked(TRACEPARENT.len())
            && name.eq_ignore_ascii_case(TRACEPARENT.as_bytes())
            && value.starts_with(b": ")
        {
            let end = line.strip_suffix(b"\r\n").unwrap_or(line).len();
            return Some((at + name.len() + 2, at + end));
        }
        at += line.len();
    }
    None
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
    fn the_header_is_found_wherever_it_stands() {
        for (head, expected) in [
            ("GET / HTTP/1.1\r\nHost: a\r\n\r\n", None),
            ("GET /traceparent: HTTP/1.1\r\nX-Traceparent: a\r\n\r\n", None),
            ("GET / HTTP/1.1\r\nTraceParent: 00-a\r\nHost: b\r\n\r\n", Some("00-a")),
            ("GET / HTTP/1.1\r\nHost: b\r\ntraceparent: \r\n\r\n", Some("")),
        ] {
            let found = traceparent(head.as_bytes()).map(|(begin, end)| &head[begin..end]);
            assert_eq!(found, expected, "{head}");
        }
    }
}
