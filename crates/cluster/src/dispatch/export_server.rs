//! Exports a server's state to another agent.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _};
use tokio::time::timeout;

use remora_access::{Caller, RequiredPermission};
use remora_model::limits;
use remora_rpc::{StreamSender, Streamer};
use remora_state::{CommandRejected, State};

use super::handler::{MemberRole, PeerService};
use crate::edge::{Edge, export_client};
use crate::peer::delivery::Delivery;
use crate::peer::error::ReadError;
use crate::peer::export::{ExportError, ExportKind, Frame, Request, ScanLimiter};
use crate::peer::{messages, retry};
use crate::server::Server;

/// Exports the state to agents that replicate from this one.
pub fn export_service(peer_service: Arc<PeerService>) -> Streamer {
    Arc::new(move |_, request_bytes: Bytes, mut stream: StreamSender| {
        let peer_service = peer_service.clone();
        stream.set_stall_timeout(limits::DOWNLOAD_STALL_TIMEOUT);
        async move {
            let heard = match peer_service.member_role() {
                Some(MemberRole::Server(server)) if !server.is_behind() => {
                    serve(&server, &peer_service.scans, &request_bytes, &mut stream).await
                }
                Some(MemberRole::Relay(relay)) => {
                    forward(&relay.edge, request_bytes, &mut stream).await
                }
                Some(MemberRole::Server(_)) | None => send(&mut stream, &Frame::NotYet).await,
            };
            if let Err(error) = heard {
                tracing::debug!(%error, "client disconnected during an export");
            }
        }
        .boxed()
    })
}

async fn send(stream: &mut StreamSender, frame: &Frame) -> io::Result<()> {
    stream.push(messages::encode(frame)).await
}

async fn serve(
    server: &Server,
    scans: &ScanLimiter,
    request_bytes: &[u8],
    stream: &mut StreamSender,
) -> io::Result<()> {
    let request: Request = messages::decode(request_bytes)
        .map_err(|refused| io::Error::new(io::ErrorKind::InvalidData, refused.0))?;
    match answer(server, scans, request, stream).await {
        Ok(sent) => sent,
        Err(ExportError::Refused(refusal)) => send(stream, &Frame::Refused(refusal)).await,
        Err(ExportError::Read(_) | ExportError::Broken(_)) => send(stream, &Frame::NotYet).await,
    }
}

/// Returns an error only if nothing was sent yet. The inner result tells whether sending failed.
async fn answer(
    server: &Server,
    scans: &ScanLimiter,
    request: Request,
    stream: &mut StreamSender,
) -> Result<io::Result<()>, ExportError> {
    match request.kind {
        ExportKind::KeyHash(revision) => {
            let reached = timeout(limits::EXPORT_CATCH_UP, server.replica.wait_for(request.seen));
            reached.await.map_err(|_| ReadError::NotSynced)?;
            let state = server.replica.snapshot();
            check_permission(server, &state, request.caller, RequiredPermission::Root)?;
            let hash = scans.key_hash(state, revision).await?;
            Ok(send(stream, &Frame::KeyHash(hash)).await)
        }
        ExportKind::Backup => {
            let state = retry::read(server, &server.replica).await?;
            check_permission(server, &state, request.caller, RequiredPermission::Backup)?;
            drop(state);
            let mut backup = scans.back_up(&server.replica, server.sealed_authority()).await?;
            let sent = async {
                send(stream, &Frame::Backup(backup.len)).await?;
                while let Some(piece) = backup.pieces.next().await {
                    let piece = piece.map_err(io::Error::other)?;
                    send(stream, &Frame::Piece(piece)).await?;
                }
                Ok(())
            };
            Ok(sent.await)
        }
    }
}

/// A server does not trust an edge's authentication, and verifies the token itself.
fn check_permission(
    server: &Server,
    state: &State,
    caller: Caller,
    need: RequiredPermission<'_>,
) -> Result<(), CommandRejected> {
    let caller = match caller {
        Caller::UnresolvedToken(token) => server.authenticator.resolve_token(&token).caller,
        Caller::Nobody => Caller::Nobody,
        Caller::InvalidToken | Caller::User { .. } | Caller::TokenHash(_) | Caller::Host(_) => {
            Caller::InvalidToken
        }
    };
    Ok(state.authorize(&caller, need)?)
}

/// Forwards an export frame by frame, no faster than the receiver takes the frames.
async fn forward(edge: &Edge, request_bytes: Bytes, stream: &mut StreamSender) -> io::Result<()> {
    let open = |addr| export_client::open(edge, addr, request_bytes);
    // The receiver retries, and may have a better source by then.
    let Ok(mut upstream) = edge.selector.attempt(Delivery::EXPORT, open).await else {
        return send(stream, &Frame::NotYet).await;
    };
    while let Some(frame) = upstream.next_within(limits::EXPORT_TIMEOUT).await? {
        stream.push(frame).await?;
    }
    Ok(())
}
