//! `GET /v1/watch`: changes of services and keys as one stream of server-sent events.

mod cursor;
mod events;
mod subscription;

use std::future::ready;

use axum::body::{Body, BodyDataStream};
use futures::stream::once;
use futures::{FutureExt as _, StreamExt as _};
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderName, HeaderValue, Response};

use remora_access::Resource;

use crate::blocking::rights::RightsWatch;
use crate::blocking::{self, Class, cached_query};
use crate::http::error::ConsulError;
use crate::http::params::{self, Options};
use crate::http::response;
use crate::request::forward::ForwardedRequest;
use crate::request::{ConsulRequest, HttpResult};
use cursor::Cursor;
use events::EventStream;

pub use subscription::{key_ranges, subject};

/// The id of the last event that a reconnecting client received.
const LAST_EVENT: HeaderName = HeaderName::from_static("last-event-id");
/// Tells proxies such as nginx not to buffer the stream.
const UNBUFFERED: HeaderName = HeaderName::from_static("x-accel-buffering");

pub async fn answer(call: ConsulRequest<'_>) -> HttpResult {
    let (mode, max_stale) = params::consistency(&call.params)?;
    call.check_scope()?;
    let until = call.stream_end()?;
    let resume_from = resume_position(&call)?;
    let mut subscriptions = subscription::all(&call)?;
    let count = subscriptions.len();
    let permit =
        call.frontend.cluster.admit_waiter(&call.requester.caller, &Resource::ALL, count)?;
    let permit = permit.map_or_else(|| cached_query::admit_waiters(count), Ok)?;
    // Subscribes before reading, so that no change in between is missed.
    let topics = subscriptions.iter().flat_map(|subscription| subscription.entry.topics());
    let watch = call.frontend.cluster.watch(topics);
    let rights = RightsWatch::new(&call.frontend.cluster, &call.requester.caller);
    let options = Options { mode, max_stale, index: 0, wait: Default::default() };
    let (state, _) = blocking::fresh(&call.frontend.cluster, Class::Catalog, &options).await?;
    for subscription in &mut subscriptions {
        subscription.entry.admit(&state)?;
        subscription.resume(resume_from, &state);
    }
    let frontend = call.frontend.clone();
    let resume_from = resume_from.unwrap_or(Cursor::BEGINNING);
    let events =
        EventStream::new(frontend, subscriptions, watch, rights, resume_from, until, permit);
    let request = call.frontend.cluster.may_forward().then(|| ForwardedRequest::new(&call));
    let mut response = response::with_body(to_body(events, request));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(UNBUFFERED, HeaderValue::from_static("no"));
    Ok(response)
}

/// Returns the events. If the agent's policies withdraw a subject, a server sends the rest.
fn to_body(events: EventStream, mut request: Option<ForwardedRequest>) -> Body {
    Body::from_stream(events.stream().flat_map(move |chunk| match chunk {
        Ok(chunk) => once(ready(Ok(chunk))).left_stream(),
        Err(position) => resume_on_server(request.take(), position).flatten_stream().right_stream(),
    }))
}

async fn resume_on_server(request: Option<ForwardedRequest>, position: Cursor) -> BodyDataStream {
    let resumed = async {
        let mut request = request?;
        request.headers.insert(LAST_EVENT, HeaderValue::from_str(&position.to_string()).ok()?);
        request.send(Body::empty()).await.ok().filter(|response| response.status().is_success())
    };
    // Otherwise the stream ends, and the client gets the error when it reconnects.
    resumed.await.map(Response::into_body).unwrap_or_default().into_data_stream()
}

/// Returns the position to resume from. The header takes precedence, because a reconnecting browser
/// repeats its first URL.
fn resume_position(call: &ConsulRequest<'_>) -> Result<Option<Cursor>, ConsulError> {
    let header = call.headers.get(LAST_EVENT).and_then(|value| value.to_str().ok());
    let given = header.or_else(|| call.params.get("index")).filter(|text| !text.is_empty());
    let parse = |text: &str| {
        let unknown = || ConsulError::bad(format!("Invalid index: {text:?} is not an event id"));
        Cursor::parse(text).ok_or_else(unknown)
    };
    given.map(parse).transpose()
}
