//! Fetches the whole state of a starting edge that has only the catalog so far.
//!
//! A snapshot holds back all changes on its stream, and one with many keys may take minutes. So it
//! gets a stream of its own, while the first one keeps lookups and registrations current.

use std::net::SocketAddr;

use remora_rpc::{RpcChannel, StreamReceiver};
use remora_state::State;

use super::source_search::{SourceError, Sources, next_frame};
use crate::replication::apply_stream::StreamApplier;
use crate::replication::messages::SourceStatus;

/// A stream of the whole state that can replace the stream of the catalog.
pub struct KeyTransfer {
    pub stream: StreamReceiver,
    pub applier: StreamApplier,
    /// The source's last heartbeat on this stream.
    pub status: SourceStatus,
}

/// Applies a stream of the source at `addr`, until it has all that this agent's readers have seen.
pub async fn run(
    sources: &Sources,
    addr: SocketAddr,
    mut applier: StreamApplier,
) -> Result<KeyTransfer, SourceError> {
    let request = applier.options.request_after(applier.state()).encode();
    let mut stream = sources.streams.open_stream(addr, RpcChannel::Replication, request).await?;
    let mut status = sources.read_status(&mut stream).await?;
    while !includes(applier.state(), &sources.replica.snapshot()) {
        let frame = next_frame(&mut stream, applier.silence()).await?;
        status = applier.take(frame)?.unwrap_or(status);
    }
    Ok(KeyTransfer { stream, applier, status })
}

fn includes(state: &State, other: &State) -> bool {
    state.is_bootstrapped()
        && state.identity().lineage == other.identity().lineage
        && state.applied() >= other.applied()
}
