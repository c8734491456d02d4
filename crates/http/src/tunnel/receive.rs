//! Receives the whole response to a forwarded request, if this agent has the memory for it.
//!
//! [`ReadAhead`] bounds the bytes that it keeps, by moving them to a file. But each response also fills
//! a flow-control window and some buffers, until its client has read it. Thousands may be open.

use std::sync::LazyLock;

use axum::body::Body;
use bytes::Bytes;
use futures::channel::mpsc;
use futures::{StreamExt as _, TryStreamExt as _, future, stream};
use http_body::{Body as _, Frame};
use http_body_util::{BodyStream, StreamBody};

use remora_lifecycle::memory::{self, Pool};
use remora_model::limits;

use super::BoxError;
use crate::read_ahead::ReadAhead;
use crate::response::warn_deduplicated;

/// The most that a response takes beside its budgeted bytes: its window, its first bytes, and what the
/// client's connection buffers.
const BUFFERS: usize = limits::TUNNEL_STREAM_WINDOW as usize + 2 * limits::RESPONSE_SMALL;

/// The buffers that responses get however short the memory is. Nothing evicts a stalled client from this
/// pool, so further responses are admitted for as long as the agent has room.
static MINIMUM: LazyLock<&Pool> = LazyLock::new(|| Pool::fixed(memory::budget().pool_minimum()));
/// The buffers of those further responses, until they have arrived and count as resident memory.
static ARRIVING: LazyLock<&Pool> = LazyLock::new(|| Pool::fixed(usize::MAX));

/// Returns the same body, once it has arrived. `None`: there is no memory for it.
pub(super) async fn receive(body: Body) -> Result<Option<Body>, BoxError> {
    let buffers = body.size_hint().upper().map_or(BUFFERS, |len| len.min(BUFFERS as u64) as usize);
    let (mut sender, trailers) = mpsc::channel(1);
    let chunks = BodyStream::new(body).err_into::<BoxError>().try_filter_map(move |frame| {
        future::ok(frame.into_data().map_err(|trailers| sender.try_send(trailers)).ok())
    });
    // A small response is never refused, and gRPC announces no length.
    let (mut chunks, mut start, mut len) = (chunks.boxed().fuse(), Vec::<Bytes>::new(), 0);
    while len <= limits::RESPONSE_CHUNK
        && let Some(chunk) = chunks.try_next().await?
    {
        len += chunk.len();
        start.push(chunk);
    }
    let buffers = if len <= limits::RESPONSE_CHUNK { 0 } else { buffers };
    let reservation = MINIMUM.try_reserve(buffers);
    let arriving = reservation.is_none().then(|| ARRIVING.reserve(buffers));
    if arriving.is_some() && !memory::budget().has_room_for(ARRIVING.used()) {
        warn_deduplicated("forwarded responses exceed their memory: large ones are refused");
        return Ok(None);
    }
    let chunks = stream::iter(start).map(Ok).chain(chunks);
    let data = ReadAhead::read(chunks.boxed()).await?.into_stream().map_ok(move |chunk| {
        // The body owns the reservation.
        let _ = &reservation;
        Frame::data(chunk)
    });
    Ok(Some(Body::new(StreamBody::new(data.chain(trailers.map(Ok))))))
}
