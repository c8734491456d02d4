//! `/v1/agent/monitor`: streams the agent's log.

use axum::body::Body;
use bytes::Bytes;
use futures::stream::{self, StreamExt as _};

use remora_access::{Level, RequiredPermission, Resource};
use remora_telemetry::LogLine;

use crate::http::error::ConsulError;
use crate::http::response;
use crate::request::{ConsulRequest, HttpResult};

/// Parses a log level as Consul does: case is ignored, and the default is `info`.
fn verbosity(word: &str) -> Option<tracing::Level> {
    Some(match word.to_ascii_lowercase().as_str() {
        "trace" => tracing::Level::TRACE,
        "debug" => tracing::Level::DEBUG,
        "" | "info" => tracing::Level::INFO,
        "warn" => tracing::Level::WARN,
        "err" | "error" => tracing::Level::ERROR,
        _ => return None,
    })
}

/// Streams the log until the client disconnects or loses its permission, or the agent stops.
pub fn answer(call: &ConsulRequest<'_>) -> HttpResult {
    let asked = call.params.get("loglevel").unwrap_or_default();
    let wanted = verbosity(asked)
        .ok_or_else(|| ConsulError::bad(format!("Bad request: Unknown log level: {asked}")))?;
    let write = if call.params.has("logjson") { LogLine::json } else { LogLine::text };
    let logs = &call.frontend.telemetry.logs;
    let watch =
        if call.params.has("recent") { logs.watch_with_recent(wanted) } else { logs.watch(wanted) };
    let watch =
        watch.ok_or_else(|| ConsulError::busy("Too many clients watch this agent's log"))?;
    let shutdown = call.frontend.shutdown.clone();
    let lines = stream::unfold((watch, shutdown), move |(mut watch, shutdown)| async move {
        let line = shutdown.or(watch.next()).await.flatten()?;
        Some((Ok::<_, !>(Bytes::from(write(&line) + "\n")), (watch, shutdown)))
    });
    let denied = call.frontend.cluster.until_denied(&call.requester.caller, |rights| {
        rights.may(RequiredPermission::Rule(Resource::Operator, "", Level::Read))
    });
    Ok(response::with_body(Body::from_stream(lines.take_until(denied))))
}
