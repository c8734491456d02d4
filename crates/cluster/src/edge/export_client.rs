//! Asks a server for an export, through this agent's upstream.

use std::io;
use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use tokio::time::{Instant, sleep};

use remora_http::ReadAhead;
use remora_model::limits;
use remora_rpc::{RpcChannel, StreamReceiver};
use remora_state::KeyHash;

use super::Edge;
use crate::peer::error::ReadError;
use crate::peer::export::{Backup, ExportError, Frame, Request};
use crate::peer::messages;

/// Attempts of an export that breaks off, however long each has taken.
const ATTEMPTS: usize = 3;
/// Time for this agent and its relay to leave a stopping server.
const REPEAT_PAUSE: Duration = Duration::from_millis(500);

pub async fn key_hash(edge: &Edge, request: &Request) -> Result<KeyHash, ExportError> {
    repeated(edge, || fetch_hash(edge, request)).await
}

pub async fn back_up(edge: &Edge, request: &Request) -> Result<Backup, ExportError> {
    repeated(edge, || download(edge, request)).await
}

/// Repeats an export that its server or relay cannot complete. It changes nothing, so that is safe.
async fn repeated<T, F>(edge: &Edge, export: impl Fn() -> F) -> Result<T, ExportError>
where
    F: Future<Output = Result<T, ExportError>>,
{
    let mut deadline = Instant::now() + limits::LEADER_TIMEOUT;
    let mut attempts = 1;
    loop {
        let server = edge.server_addr();
        let result = export().await;
        if let (Err(ExportError::Broken(_) | ExportError::Read(_)), Some(server)) =
            (&result, server)
        {
            edge.avoid_server(server);
        }
        match result {
            Err(ExportError::Broken(_)) if attempts < ATTEMPTS => {
                attempts += 1;
                deadline = Instant::now() + limits::LEADER_TIMEOUT;
            }
            // An agent that stops or starts refuses at once.
            Err(ExportError::Read(_)) if Instant::now() < deadline => {}
            result => return result,
        }
        sleep(REPEAT_PAUSE).await;
    }
}

async fn fetch_hash(edge: &Edge, request: &Request) -> Result<KeyHash, ExportError> {
    match begin(edge, request).await? {
        (Frame::KeyHash(hash), _) => Ok(hash),
        (frame, _) => Err(unexpected(frame)),
    }
}

async fn download(edge: &Edge, request: &Request) -> Result<Backup, ExportError> {
    let (len, frames) = match begin(edge, request).await? {
        (Frame::Backup(len), frames) => (len, frames),
        (frame, _) => return Err(unexpected(frame)),
    };
    let pieces = stream::unfold(Some(frames), |rest| async {
        let mut frames = rest?;
        match next(&mut frames, limits::BACKUP_CHUNK_TIMEOUT).await {
            Ok(Some(Frame::Piece(piece))) => Some((Ok(piece), Some(frames))),
            Ok(Some(frame)) => Some((Err(unexpected(frame)), None)),
            Ok(None) => None,
            Err(error) => Some((Err(error), None)),
        }
    });
    let read = ReadAhead::read_backup(pieces.boxed()).await?;
    if read.rest.is_none() && read.buffered.size() < len {
        return Err(ExportError::Broken("the server has ended it early".to_owned()));
    }
    Ok(Backup { len, pieces: read.into_stream() })
}

/// Sends a request. Returns the first frame, and the stream of the following ones.
async fn begin(edge: &Edge, request: &Request) -> Result<(Frame, StreamReceiver), ExportError> {
    let opened = edge.open_upstream(RpcChannel::Export, messages::encode(request)).await;
    let mut frames = opened.ok_or(ReadError::NoLeader)??;
    let first = next(&mut frames, limits::EXPORT_TIMEOUT).await?;
    // An upstream that ends the stream at once is no longer part of the cluster.
    let first = first.ok_or(ReadError::NoLeader)?;
    Ok((first, frames))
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
