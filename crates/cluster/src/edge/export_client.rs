//! Asks a server for an export, through this agent's upstream.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, StreamExt as _};

use remora_http::ReadAhead;
use remora_model::{CallError, limits};
use remora_rpc::{RpcChannel, StreamReceiver};
use remora_state::KeyHash;

use super::Edge;
use crate::peer::calls::RequestError;
use crate::peer::delivery::Delivery;
use crate::peer::error::ReadError;
use crate::peer::export::{Backup, ExportError, Frame, Request};
use crate::peer::messages;

pub async fn key_hash(edge: &Edge, request: &Request) -> Result<KeyHash, ExportError> {
    export(edge, request, receive_hash).await
}

pub async fn back_up(edge: &Edge, request: &Request) -> Result<Backup, ExportError> {
    export(edge, request, download).await
}

/// Sends an encoded request, and returns the stream of its frames.
pub async fn open(
    edge: &Edge,
    addr: SocketAddr,
    request: Bytes,
) -> Result<StreamReceiver, RequestError> {
    let opened = edge.pool.open_stream(addr, RpcChannel::Export, request).await;
    // An export changes nothing, so it does not matter whether the request has arrived.
    opened.map_err(|error| CallError::NotSent(error.to_string()).into())
}

/// Runs an export, and repeats it if its server or relay cannot complete it.
async fn export<T, F: Future<Output = Result<T, ExportError>>>(
    edge: &Edge,
    request: &Request,
    receive: impl Fn(StreamReceiver) -> F,
) -> Result<T, ExportError> {
    let receive = &receive;
    let attempt = |addr| async move {
        match receive(open(edge, addr, messages::encode(request)).await?).await {
            Err(ExportError::Broken(why)) => Err(CallError::Lost(why).into()),
            Err(ExportError::Read(_)) => Err(RequestError::Declined(addr)),
            completed_or_refused => Ok(completed_or_refused),
        }
    };
    match edge.selector.retry(Delivery::EXPORT, attempt).await {
        Ok(result) => result,
        Err(RequestError::Call(CallError::Lost(why))) => Err(ExportError::Broken(why)),
        Err(_) => Err(ReadError::NoLeader.into()),
    }
}

async fn receive_hash(mut frames: StreamReceiver) -> Result<KeyHash, ExportError> {
    match first(&mut frames).await? {
        Frame::KeyHash(hash) => Ok(hash),
        frame => Err(unexpected(frame)),
    }
}

async fn download(mut frames: StreamReceiver) -> Result<Backup, ExportError> {
    let len = match first(&mut frames).await? {
        Frame::Backup(len) => len,
        frame => return Err(unexpected(frame)),
    };
    let pieces = stream::try_unfold(frames, |mut frames| async move {
        match next(&mut frames, limits::BACKUP_CHUNK_TIMEOUT).await? {
            Some(Frame::Piece(piece)) => Ok(Some((piece, frames))),
            Some(frame) => Err(unexpected(frame)),
            None => Ok(None),
        }
    });
    let read = ReadAhead::read_backup(pieces.boxed()).await?;
    if read.rest.is_none() && read.buffered.size() < len {
        return Err(ExportError::Broken("the server has ended it early".to_owned()));
    }
    Ok(Backup { len, pieces: read.into_stream() })
}

async fn first(frames: &mut StreamReceiver) -> Result<Frame, ExportError> {
    // An upstream that ends the stream at once is no longer part of the cluster.
    next(frames, limits::EXPORT_TIMEOUT).await?.ok_or(ReadError::NoLeader.into())
}

async fn next(frames: &mut StreamReceiver, within: Duration) -> Result<Option<Frame>, ExportError> {
    let frame = frames.next_within(within).await.map_err(|error| match error.kind() {
        io::ErrorKind::TimedOut => ExportError::Broken(format!("no data for {within:?}")),
        _ => error.into(),
    })?;
    let frame = frame.map(|frame| messages::decode(&frame)).transpose();
    frame.map_err(|refused| ExportError::Broken(refused.0))
}

/// Returns the error that an unexpected frame stands for.
fn unexpected(frame: Frame) -> ExportError {
    match frame {
        Frame::Refused(refusal) => refusal.into(),
        Frame::NotYet => ReadError::NoLeader.into(),
        Frame::KeyHash(_) | Frame::Backup(_) | Frame::Piece(_) => {
            ExportError::Broken("unexpected response type".to_owned())
        }
    }
}
