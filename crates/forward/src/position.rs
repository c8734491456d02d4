//! Keeps an edge's clients from going back in time between its own state and that of a server.
//!
//! A server that is cut off does not know what it has missed, so each read states how far the edge
//! is. The edge, in turn, may have to answer the next read from its own keys, so it passes on no
//! response from after a restore that it has not followed yet.

use std::time::Duration;

use axum::body::Body;
use axum::response::IntoResponse as _;
use http::{HeaderMap, HeaderName, Response, StatusCode};
use tokio::time::timeout;

use remora_cluster::Cluster;
use remora_model::{CallError, Revision, limits};
use remora_state::Topic;

/// In a read: the last log entry that the edge has applied. Older servers ignore it.
const APPLIED: HeaderName = HeaderName::from_static("x-remora-applied");
/// Marks the refusal of a server that lacks this entry.
const BEHIND: HeaderName = HeaderName::from_static("x-remora-behind");
/// In a response: the revision at which the server's history began, unless it is the first one.
const RESTORED: HeaderName = HeaderName::from_static("x-remora-restored");

/// The attempts of one read together outlast the time in which an edge leaves such a server.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// On the edge: states its position in a read.
pub fn stamp_read(cluster: &Cluster, headers: &mut HeaderMap) {
    headers.insert(APPLIED, cluster.snapshot().applied().index.into());
}

/// On the server: waits until it has what the edge has. Returns the refusal if that takes too long.
pub async fn catch_up(cluster: &Cluster, index: Option<u64>) -> Option<Response<Body>> {
    let is_behind = timeout(CATCH_UP_TIMEOUT, cluster.until_applied(index?)).await.is_err();
    is_behind.then(|| (StatusCode::SERVICE_UNAVAILABLE, [(BEHIND, "true")]).into_response())
}

/// On the server: returns the position that a request states.
pub fn of_request(headers: &HeaderMap) -> Option<u64> {
    headers.get(APPLIED)?.to_str().ok()?.parse().ok()
}

/// On the server: states its history in a response.
pub fn stamp_response(cluster: &Cluster, headers: &mut HeaderMap) {
    let restored = cluster.snapshot().identity().restored;
    if restored > 0 {
        headers.insert(RESTORED, restored.into());
    }
}

/// On the edge: returns once its client may see a response.
pub async fn accept_response(cluster: &Cluster, headers: &mut HeaderMap) -> Result<(), CallError> {
    if headers.contains_key(BEHIND) {
        return Err(CallError::Lost("the server is behind this agent".to_owned()));
    }
    let restored = headers.remove(RESTORED).and_then(|value| value.to_str().ok()?.parse().ok());
    match restored {
        Some(restored) if !has_followed(cluster, restored) => {
            let followed = timeout(limits::LEADER_TIMEOUT, until_followed(cluster, restored)).await;
            followed.map_err(|_| CallError::Lost("this agent lacks the last restore".to_owned()))
        }
        _ => Ok(()),
    }
}

fn has_followed(cluster: &Cluster, restored: Revision) -> bool {
    cluster.snapshot().identity().restored >= restored
}

async fn until_followed(cluster: &Cluster, restored: Revision) {
    let mut watch = cluster.watch([Topic::Members]);
    while !has_followed(cluster, restored) {
        watch.changed().await;
    }
}
