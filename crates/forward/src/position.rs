//! Keeps an edge's clients from going back in time between its own state and that of a server.
//!
//! A server that is cut off does not know what it has missed, so each request states how far the
//! edge is. The edge, in turn, may have to answer the next stale read from its own keys, so it does
//! not show those keys from after a restore that it has not followed yet.

use std::time::Duration;

use axum::body::Body;
use axum::response::IntoResponse as _;
use http::{HeaderMap, HeaderName, Response, StatusCode};
use tokio::time::timeout;

use remora_cluster::Cluster;
use remora_model::Revision;

/// In a request: the last log entry that the edge has applied. Older servers ignore it.
const APPLIED: HeaderName = HeaderName::from_static("x-remora-applied");
/// The revision at which the sender's history began, unless it is the first one.
const RESTORED: HeaderName = HeaderName::from_static("x-remora-restored");
/// Marks the refusal of a server that is behind the edge. It has not run the request.
const BEHIND: HeaderName = HeaderName::from_static("x-remora-behind");

/// A healthy follower learns of a commit within this time. The edge decides how often to try.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(250);

/// The history of an agent, by the revision at which it began. Later ones are greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct History(Revision);

impl History {
    pub fn of(cluster: &Cluster) -> History {
        History(cluster.snapshot().identity().restored)
    }

    pub fn write(self, headers: &mut HeaderMap) {
        if self.0 > 0 {
            headers.insert(RESTORED, self.0.into());
        }
    }

    pub fn take(headers: &mut HeaderMap) -> History {
        let stated = headers.remove(RESTORED).and_then(|value| value.to_str().ok()?.parse().ok());
        History(stated.unwrap_or(0))
    }
}

/// How far an edge is.
#[derive(Debug, Clone, Copy)]
pub struct Position {
    history: History,
    applied: u64,
}

impl Position {
    /// States this agent's position in a request, in place of any that its client has sent.
    pub fn write(cluster: &Cluster, headers: &mut HeaderMap) {
        let state = cluster.snapshot();
        headers.remove(RESTORED);
        History(state.identity().restored).write(headers);
        headers.insert(APPLIED, state.applied().index.into());
    }

    /// Returns `None` for the request of an older edge.
    pub fn take(headers: &mut HeaderMap) -> Option<Position> {
        let applied = headers.remove(APPLIED)?.to_str().ok()?.parse().ok()?;
        Some(Position { history: History::take(headers), applied })
    }

    /// Returns whether a server is as far, at the latest after a short wait.
    pub async fn is_reached_by(self, server: &Cluster) -> bool {
        // A recovery by an older release starts a later history from a log that may be shorter.
        History::of(server) > self.history
            || timeout(CATCH_UP_TIMEOUT, server.until_applied(self.applied)).await.is_ok()
                && History::of(server) >= self.history
    }
}

pub fn refusal() -> Response<Body> {
    (StatusCode::SERVICE_UNAVAILABLE, [(BEHIND, "true")]).into_response()
}

pub fn is_refusal<B>(response: &Response<B>) -> bool {
    response.headers().contains_key(BEHIND)
}
