//! Asks a server about the credentials of this agent's clients.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use remora_lifecycle::Backoff;
use remora_model::limits;

use super::Edge;
use crate::peer::messages::{PeerRequest, PeerResponse};

/// Minimum and maximum backoff before the upstream is asked again.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(200));

impl Edge {
    /// Sends a request that contains a secret, without retries. An agent with policies sends the
    /// request to a server, so that no relay can read it.
    pub async fn ask_upstream(&self, request: &PeerRequest) -> Option<PeerResponse> {
        match self.has_policies() {
            true => self.ask_server(request, limits::LEADER_TIMEOUT).await,
            false => self.call_upstream(request, limits::LEADER_TIMEOUT).await,
        }
    }
}

/// Sends a request to the upstream, and retries with backoff until a timeout. Each of these
/// requests is safe to repeat, because it changes nothing.
pub async fn call_with_retry<T>(
    edge: &Edge,
    request: impl Fn() -> PeerRequest,
    read: impl Fn(PeerResponse) -> Option<T>,
) -> Option<T> {
    let deadline = Instant::now() + limits::LEADER_TIMEOUT;
    let mut pauses = Backoff::new(BACKOFF.0, BACKOFF.1);
    loop {
        let reply = timeout_at(deadline, edge.ask_upstream(&request())).await.ok()?;
        if let Some(read) = reply.and_then(&read) {
            return Some(read);
        }
        if Instant::now() >= deadline {
            return None;
        }
        sleep(pauses.next_delay()).await;
    }
}
