//! Connects clients of a TCP upstream, and those that send `CONNECT`, to an instance.

use std::pin::pin;
use std::sync::Arc;

use tokio::time::Instant;

use super::retry_state::Attempts;
use crate::exchange::tunnel::Tunnel;
use crate::exchange::turns::wait_for_early_close;
use crate::message::failure::Failure;
use crate::message::hash_key;
use crate::message::repeatable::Repeatable;
use crate::transport::connect::{Alpn, ClientAddr};
use crate::transport::socket::Socket;
use crate::transport::stream::Stream;
use crate::upstream::{Preference, Upstream};

/// Serves one client. If no instance can be reached, the client gets a reset instead of an orderly
/// close, which it could take for an empty response.
pub(crate) async fn serve(upstream: &Arc<Upstream>, client: Stream, addr: &ClientAddr) {
    let mut client = Socket::new(client);
    let connected = Box::pin(connect_and_watch(upstream, addr, &mut client)).await;
    match connected {
        Ok(tunnel) => tunnel.run(client).await,
        Err(failure) => {
            tracing::warn!(service = %upstream.label, %failure, "TCP connection not forwarded");
            upstream.record_failure(&failure);
            client.stream.reset_at_end();
        }
    }
}

/// Connects even if the client leaves meanwhile: it may have sent bytes that need no answer.
async fn connect_and_watch(
    upstream: &Arc<Upstream>,
    addr: &ClientAddr,
    client: &mut Socket,
) -> Result<Tunnel, Failure> {
    let key = hash_key::source(addr.client.ip(), &upstream.via.name);
    let mut connecting = pin!(connect(upstream, addr, key));
    let waited = tokio::select! {
        biased;
        connected = &mut connecting => return connected,
        waited = wait_for_early_close(client) => waited,
    };
    let mut tunnel = connecting.await?;
    tunnel.client_left_after = waited;
    Ok(tunnel)
}

/// Connects to one of the instances. The time that this takes is the instance's latency.
pub(crate) async fn connect(
    upstream: &Arc<Upstream>,
    addr: &ClientAddr,
    key: u64,
) -> Result<Tunnel, Failure> {
    let preference = Preference { key: Some(key), repeatable: Repeatable::Safe };
    let (mut attempts, arrived) = (Attempts::new(upstream, preference), Instant::now());
    loop {
        let picked = attempts.next().await?;
        let begun = Instant::now();
        // The kernel of a frozen app accepts a connection, but only the app answers a handshake. That
        // answer is no sign of life, because an app that is deadlocked may still give it.
        let handshake = upstream.config.tls.is_some().then(|| &picked.target.load.silence);
        handshake.inspect(|silence| silence.record_call(picked.at));
        let connected = upstream.connect(&picked.target, addr, Alpn::None).await;
        handshake.inspect(|silence| silence.withdraw_call());
        match connected {
            Ok(stream) => {
                upstream.record_connection(&picked.target, begun.elapsed());
                upstream.meter.recent.responded(upstream.now(), arrived.elapsed());
                return Ok(Tunnel::unproven(upstream.clone(), picked, Socket::new(stream)));
            }
            Err(error) => attempts.give_up(&picked.target, error.reason),
        }
    }
}
