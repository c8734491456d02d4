//! Forwards TCP connections.

use tokio::io::copy_bidirectional_with_sizes;

use super::attempts::Attempts;
use super::connect::ClientAddr;
use super::endpoint::EndpointTarget;
use super::hash_key;
use super::idle_timeout::{ActivityStream, IdleTimeout, Timer};
use super::retry::Repeatable;
use super::stream::Stream;
use super::upstream::{Preference, Upstream};

/// The size of the buffer for each direction, in bytes.
const BUFFER: usize = 16 * 1024;

/// Serves one client. If no instance can be reached, the client gets a reset instead of an orderly
/// close, which it could take for an empty response.
pub(super) async fn serve(upstream: &Upstream, client: Stream, addr: &ClientAddr) {
    let key = Some(hash_key::source(addr.client.ip(), &upstream.via));
    let preference = Preference { key, repeatable: Repeatable::Safe };
    match Attempts::new(upstream, addr, preference).connection().await {
        Ok((picked, server)) => join(upstream, &picked.target, client, server).await,
        Err(failure) => {
            tracing::warn!(service = %upstream.label, %failure, "TCP connection not forwarded");
            client.reset_at_end();
        }
    }
}

/// Copies bytes until both ends have closed, the connection has been idle for too long, the
/// instance has left the set, or the upstream has ended.
pub(super) async fn join(
    upstream: &Upstream,
    target: &EndpointTarget,
    client: Stream,
    mut server: Stream,
) {
    let activity = IdleTimeout::new();
    let mut timer = Timer::new();
    let mut client = ActivityStream { stream: client, activity: &activity };
    let copying = copy_bidirectional_with_sizes(&mut client, &mut server, BUFFER, BUFFER);
    tokio::select! {
        // An error concerns only the two ends. Both connections are closed now.
        _ = copying => {}
        () = timer.past(|| activity.touched() + upstream.config.timeouts.idle) => {
            tracing::debug!(service = %upstream.label, "an idle connection was closed");
        }
        () = upstream.has_left(target) => {
            let (service, instance) = (&upstream.label, target.address());
            tracing::info!(%service, %instance, "connection closed: the instance has left");
        }
        () = upstream.until_cut_off() => {}
    }
}
