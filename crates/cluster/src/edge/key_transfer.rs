//! Fetches the whole state of a starting edge that has only the catalog so far.
//!
//! A snapshot holds back all changes on its stream, and one with many keys may take minutes. So it
//! gets a stream of its own, while the first one keeps lookups and registrations current.
//!
//! A snapshot cannot be resumed. So the transfer outlasts a short break of the network, although the
//! stream of the catalog does not, and may continue at another source.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;

use remora_rpc::{RpcChannel, StreamReceiver};
use remora_state::State;

use super::selector::Contact;
use super::source_search::{Offer, SourceError, Sources, next_frame};
use crate::replication::apply_stream::StreamApplier;

/// How much longer than any other stream this one may be silent. A source gives up after 10 s.
const PATIENCE: Duration = Duration::from_secs(10);

/// How a transfer has ended, if it has not failed.
pub enum Fetched {
    /// This stream of the whole state can replace the stream of the catalog.
    All(Box<Offer>, StreamApplier),
    /// The snapshot is complete, but the catalog comes from another source by now, which the first one
    /// may never catch up with. A transfer from the current source continues with this applier.
    Snapshot(StreamApplier),
}

/// A transfer in progress.
pub struct KeyTransfer {
    pub source: SocketAddr,
    is_stalled: Arc<AtomicBool>,
    fetched: BoxFuture<'static, Result<Fetched, SourceError>>,
}

impl KeyTransfer {
    /// `connect_time` is that of the source's first stream.
    pub fn start(
        sources: Arc<Sources>,
        source: Contact,
        connect_time: Duration,
        applier: StreamApplier,
    ) -> KeyTransfer {
        let is_stalled = Arc::new(AtomicBool::new(false));
        let fetched = fetch(sources, source, connect_time, applier, is_stalled.clone()).boxed();
        KeyTransfer { source: source.addr, is_stalled, fetched }
    }

    /// Returns whether keys are arriving from this agent. It then works, even if they fill a slow link
    /// and silence its other stream.
    pub fn is_moving_from(&self, source: SocketAddr) -> bool {
        self.source == source && !self.is_stalled.load(Ordering::Relaxed)
    }

    /// Cancel safe. It must not be called again once it has returned.
    pub async fn finish(&mut self) -> Result<Fetched, SourceError> {
        self.fetched.as_mut().await
    }
}

/// Applies a stream of the source, until it has all that this agent's readers have seen.
async fn fetch(
    sources: Arc<Sources>,
    source: Contact,
    connect_time: Duration,
    mut applier: StreamApplier,
    is_stalled: Arc<AtomicBool>,
) -> Result<Fetched, SourceError> {
    let request = applier.options.request_after(applier.state()).encode();
    let opened = sources.streams.open_stream(source.addr, RpcChannel::Replication, request);
    let mut stream = opened.await?;
    let mut status = sources.read_status(&mut stream).await?;
    let is_former =
        || sources.selector.upstream.borrow().as_ref().is_some_and(|now| now.addr != source.addr);
    applier.begin();
    loop {
        if includes(applier.state(), &sources.replica.snapshot()) {
            if is_former() {
                return Ok(Fetched::Snapshot(applier));
            }
            let offer = Offer { source, stream, status, connect_time };
            return Ok(Fetched::All(Box::new(offer), applier));
        }
        let frame = next_frame_patiently(&mut stream, applier.silence(), &is_stalled).await?;
        let Some(heartbeat) = applier.take(frame)? else { continue };
        status = heartbeat;
        // The current source may no longer have the changes since the snapshot, and would send all
        // keys again. So the transfer leaves a former source only once it has caught up with it.
        let state = applier.state();
        if is_former() && state.is_bootstrapped() && state.applied() >= status.applied {
            return Ok(Fetched::Snapshot(applier));
        }
    }
}

async fn next_frame_patiently(
    stream: &mut StreamReceiver,
    silence: Duration,
    is_stalled: &AtomicBool,
) -> Result<Bytes, SourceError> {
    let mut frame = next_frame(stream, silence).await;
    if matches!(frame, Err(SourceError::Silent(_))) {
        is_stalled.store(true, Ordering::Relaxed);
        frame = next_frame(stream, silence + PATIENCE).await;
        is_stalled.store(false, Ordering::Relaxed);
    }
    frame
}

fn includes(state: &State, other: &State) -> bool {
    state.is_bootstrapped()
        && state.identity().lineage == other.identity().lineage
        && state.applied() >= other.applied()
}
