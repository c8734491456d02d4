//! Carries a new certificate authority from the server that has created it to the others.
//!
//! Every server that has it sends it to those that lack it, so the rotation survives the loss of any
//! one. There is no request that fetches it: the old key may have leaked, and whoever has that can
//! call as a server. To receive the new one, they would also have to answer at a server's address.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use remora_identity::CertificateAuthority;
use remora_lifecycle::{Level, StatusBoard, run_blocking};
use remora_model::{Digest, NodeId, Role};
use remora_rpc::{Peer, RpcChannel};
use remora_state::Topic;

use super::Server;
use crate::membership::credentials::AuthorityRefused;
use crate::peer::calls;
use crate::peer::messages::PeerResponse;
use crate::peer::messages::auth::AuthorityBundle;
use crate::peer::messages::denial::Denial;

const SUBJECT: &str = "cluster/agent_ca";
const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(5);
/// After this time, the status reminds the operator of a rotation.
const REMINDER: Duration = Duration::from_hours(1);
const UNFINISHED: &str = "the rotation of the agents' CA is not finished, so the old CA is still \
                          accepted: see `remora agent-ca status`";

/// Sends the authority of a rotation to the servers that lack it, for as long as one is in progress.
pub async fn distribute(server: Arc<Server>, board: StatusBoard) {
    let mut watch = server.replica.watch([Topic::Members]);
    let next_root = || server.replica.snapshot().rotation().next_root();
    loop {
        let begun = Instant::now();
        while let Some(root) = next_root() {
            let refusal = send_to_all(&server, root).await;
            let reminder = (begun.elapsed() >= REMINDER).then(|| UNFINISHED.to_owned());
            match refusal.or(reminder) {
                Some(text) => board.set(SUBJECT, Level::Warning, text),
                None => board.clear(SUBJECT),
            }
            sleep(INTERVAL).await;
        }
        board.clear(SUBJECT);
        watch.changed().await;
    }
}

/// Returns the warning if a server refuses the authority.
async fn send_to_all(server: &Server, root: Digest) -> Option<String> {
    let authority = server.credentials.authority().filter(|it| it.root() == root)?;
    let bundle = AuthorityBundle(authority.to_bundle().ok()?);
    let state = server.replica.snapshot();
    let others = state.servers().map(|it| it.id).filter(|id| *id != server.id());
    let sends = others.filter(|id| !state.rotation().has_moved(*id)).map(|id| {
        let bundle = bundle.clone();
        async move {
            let why = send(server, id, bundle).await?.err()?;
            Some(format!("{} does not accept the new agents' CA: {why}", server.name_of(id)))
        }
    });
    join_all(sends).await.into_iter().flatten().next()
}

/// Returns `None` if the server is unreachable, which its health reports already.
async fn send(server: &Server, id: NodeId, bundle: AuthorityBundle) -> Option<Result<(), Denial>> {
    let addr = server.peer_addresses.addr(id)?;
    let mut connection = server.pool.exchange(addr, RpcChannel::Control).await.ok()?;
    // A relay may have that address by now.
    if connection.caller.peer != Some(Peer { id, role: Role::Server }) {
        return None;
    }
    calls::adopt_authority(bundle).send_over(&mut connection, TIMEOUT).await.ok()
}

/// Handles the authority that another server has sent.
pub async fn adopt(server: &Server, bundle: &AuthorityBundle) -> PeerResponse {
    let adopted = match CertificateAuthority::from_bundle(&bundle.0) {
        Ok(authority) => install(server, authority).await,
        Err(error) => Err(error.into()),
    };
    match adopted {
        Ok(()) => PeerResponse::Recorded,
        // This server has not applied the beginning of the rotation yet.
        Err(AuthorityRefused::Unexpected) => PeerResponse::NotYet,
        Err(refusal) => PeerResponse::Denied(Denial::other(refusal)),
    }
}

/// Makes an authority this server's own.
pub async fn install(
    server: &Server,
    authority: CertificateAuthority,
) -> Result<(), AuthorityRefused> {
    let (credentials, root) = (server.credentials.clone(), authority.root());
    let adopted = run_blocking(move || credentials.adopt_authority(authority)).await;
    adopted.unwrap_or(Err(AuthorityRefused::Unexpected))?;
    tracing::info!(%root, "this server issues certificates of the new agents' CA");
    Ok(())
}
