//! `/status/stream`: the status once a second, as lines of JSON with the fields that changed.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::stream;
use http::header::CACHE_CONTROL;
use http::{HeaderName, HeaderValue, StatusCode};
use serde_json::{Map, Value};
use tokio::time::{Interval, MissedTickBehavior, interval};

use remora_access::{Denied, Resource};
use remora_cluster::{Credential, TooManyWaiters};

use super::credentials::Reader;
use super::error::Result;
use super::parts::{AdminParts, AdminState};
use super::response::build_response;
use super::status;

const INTERVAL: Duration = Duration::from_secs(1);
/// Tells proxies such as nginx not to buffer the stream.
const UNBUFFERED: HeaderName = HeaderName::from_static("x-accel-buffering");

struct StatusStream {
    parts: Arc<AdminParts>,
    credential: Credential,
    /// Without ACLs, etcd's authentication leaves the catalog open. A stream may then begin with an
    /// invalid token, and continues.
    was_valid: bool,
    ticks: Interval,
    /// The status as last sent to the client.
    sent: Map<String, Value>,
}

/// Streams until the client disconnects, its token becomes invalid, or the agent stops.
pub async fn stream(parts: AdminState, reader: Reader) -> Result<Response> {
    let caller = parts.caller(&reader.credential).await?;
    let Ok(waiter) = parts.cluster.admit_waiter(&caller, &Resource::ALL, 1) else {
        return Ok((StatusCode::TOO_MANY_REQUESTS, TooManyWaiters.to_string()).into_response());
    };
    let mut ticks = interval(INTERVAL);
    // A client that reads slowly gets fewer lines, not all of them at once.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let credential = reader.credential;
    let sent = Map::new();
    let status = StatusStream { parts: parts.0.clone(), credential, was_valid: false, ticks, sent };
    let lines = stream::unfold((status, waiter), |(mut status, waiter)| async move {
        let shutdown = status.parts.context.shutdown.clone();
        let line = shutdown.or(status.next()).await??;
        Some((Ok::<_, !>(line), (status, waiter)))
    });
    let kind = HeaderValue::from_static("application/x-ndjson");
    let mut response = build_response(StatusCode::OK, kind, Body::from_stream(lines));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response.headers_mut().insert(UNBUFFERED, HeaderValue::from_static("no"));
    Ok(response)
}

impl StatusStream {
    async fn next(&mut self) -> Option<Bytes> {
        self.ticks.tick().await;
        let caller = self.parts.caller(&self.credential).await.ok()?;
        match self.parts.cluster.snapshot().authorizer(&caller) {
            Err(Denied::Token) if self.was_valid => return None,
            verdict => self.was_valid |= verdict.is_ok(),
        }
        let status = status::read(&self.parts, &caller).await;
        let Ok(Value::Object(page)) = serde_json::to_value(status) else { return None };
        let line = Value::Object(difference(&self.sent, &page));
        self.sent = page;
        Some(Bytes::from(format!("{line}\n")))
    }
}

/// Returns the fields that are new or have another value. A field that is gone becomes null.
fn difference(old: &Map<String, Value>, new: &Map<String, Value>) -> Map<String, Value> {
    let gone = old.keys().filter(|name| !new.contains_key(*name));
    let gone = gone.map(|name| (name.clone(), Value::Null));
    let changed = new.iter().filter(|(name, value)| old.get(*name) != Some(value));
    gone.chain(changed.map(|(name, value)| (name.clone(), value.clone()))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn difference_has_only_changed_fields() {
        let (old, new) = (json!({ "a": 1, "b": [2], "c": 3 }), json!({ "a": 1, "b": [4], "d": 5 }));
        let (Value::Object(old), Value::Object(new)) = (old, new) else { panic!("objects") };
        let expected = json!({ "b": [4], "c": null, "d": 5 });
        assert_eq!(Value::Object(difference(&old, &new)), expected);
        assert!(difference(&new, &new).is_empty());
    }
}
