//! The client side of a join: proves the join token, and renews certificates.

use std::net::SocketAddr;
use std::time::Duration;

use rand::seq::SliceRandom;

use remora_identity::{CertificateAuthority, IdentityError, LocalMember, prove};
use remora_lifecycle::rng;
use remora_model::{Role, limits};
use remora_replica::Replica;
use remora_rpc::{ConnectionPool, DedicatedConnection, RpcChannel};
use remora_state::Admission;

use super::credentials::{AgentCredentials, Membership};
use super::discovery::connect_error_text;
use crate::peer::calls::{self, RequestError};
use crate::peer::messages::PeerInfo;
use crate::peer::messages::denial::Denial;
use crate::peer::messages::join::{JoinRefusal, JoinRequest, JoinResponse};

const RENEWAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why an attempt to join, or to renew a certificate, failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinRejection {
    /// A retry may succeed soon. It is safe: `Command::AddMember` is idempotent on the nonce.
    #[error("{0}")]
    NotYet(String),
    /// The cluster has rejected the agent, or the agent lacks the credentials to ask.
    #[error("{0}")]
    Refused(Denial),
}

impl JoinRejection {
    pub fn is_name_conflict(&self) -> bool {
        matches!(self, JoinRejection::Refused(Denial::NameConflict(_)))
    }

    /// Returns true if the agent may be admitted in another role.
    pub fn may_concern_role(&self) -> bool {
        matches!(self, JoinRejection::Refused(Denial::Other(_)))
    }
}

impl From<IdentityError> for JoinRejection {
    fn from(error: IdentityError) -> JoinRejection {
        JoinRejection::Refused(Denial::other(error))
    }
}

impl From<RequestError> for JoinRejection {
    fn from(error: RequestError) -> JoinRejection {
        JoinRejection::NotYet(error.to_string())
    }
}

async fn connect(
    pool: &ConnectionPool,
    addr: SocketAddr,
) -> Result<DedicatedConnection, JoinRejection> {
    let connection = pool.exchange(addr, RpcChannel::Join).await;
    connection.map_err(|error| JoinRejection::NotYet(connect_error_text(addr, &error)))
}

/// Asks the server at `addr` to admit this agent. Everything in the response is durable on return.
/// Nothing is sent before the server has proved that it belongs to the join token's cluster.
pub async fn request_join(
    agent_credentials: &AgentCredentials,
    pool: &ConnectionPool,
    addr: SocketAddr,
    admission: &Admission,
) -> Result<LocalMember, JoinRejection> {
    let Some(token) = agent_credentials.token() else {
        return Err(JoinRejection::Refused(Denial::other("a join token is required to join")));
    };
    let mut connection = connect(pool, addr).await?;
    let (request, spki) = agent_credentials.request()?;
    let proof = prove(&token.key()?, &connection.caller.binding, &spki)?;
    let (admission, role) = (admission.clone(), admission.role);
    let call = calls::join(JoinRequest { token: token.id(), request, admission, proof });
    match call.send_over(&mut connection, limits::JOIN_TIMEOUT).await? {
        Ok(join_response) => adopt(agent_credentials, role, join_response),
        Err(JoinRefusal::Denied(denial)) => Err(JoinRejection::Refused(denial)),
        Err(JoinRefusal::NotYet(error)) => Err(JoinRejection::NotYet(error.to_string())),
    }
}

/// Asks `member` at `addr`, then the servers that it knows, until one admits or rejects the agent.
pub async fn join_any(
    credentials: &AgentCredentials,
    pool: &ConnectionPool,
    addr: SocketAddr,
    member: &PeerInfo,
    admission: &Admission,
) -> Result<LocalMember, JoinRejection> {
    let mut asked = request_join(credentials, pool, addr, admission).await;
    for (_, addr) in &member.others {
        if !matches!(asked, Err(JoinRejection::NotYet(_))) {
            break;
        }
        asked = request_join(credentials, pool, *addr, admission).await;
    }
    asked
}

/// Asks the servers of the member table, which is empty after a start, and then those behind the
/// names in `join`, until one grants the request. If none does, returns the last one's reason.
pub async fn ask_servers<T, F: Future<Output = Result<T, JoinRejection>>>(
    pool: &ConnectionPool,
    replica: &Replica,
    join: &[String],
    ask: impl Fn(SocketAddr) -> F,
) -> Result<T, JoinRejection> {
    let state = replica.snapshot();
    let mut addrs: Vec<_> = state.servers().map(|member| member.peer_addr).collect();
    addrs.shuffle(&mut rng::Rng);
    for name in join {
        let named = pool.resolve(name).await.unwrap_or_default();
        let new: Vec<_> = named.into_iter().filter(|addr| !addrs.contains(addr)).collect();
        addrs.extend(new);
    }
    let mut last = JoinRejection::NotYet("no server is known".to_owned());
    for addr in addrs {
        match ask(addr).await {
            Ok(granted) => return Ok(granted),
            // The leader has decided that, so every server would answer alike.
            Err(rejection) if rejection.is_name_conflict() => return Err(rejection),
            Err(rejection) => last = rejection,
        }
    }
    Err(last)
}

fn adopt(
    agent_credentials: &AgentCredentials,
    role: Role,
    join_response: JoinResponse,
) -> Result<LocalMember, JoinRejection> {
    let JoinResponse { id, cluster, chain, authority } = join_response;
    let authority = match authority {
        Some(bundle) => Some(CertificateAuthority::from_bundle(&bundle)?),
        None => None,
    };
    agent_credentials.adopt_membership(Membership { cluster, id, role, chain, authority })?;
    Ok(LocalMember { cluster, node: id, founder: false })
}

/// Asks the server at `addr` for a new certificate for this member's key.
pub async fn request_renewal(
    agent_credentials: &AgentCredentials,
    pool: &ConnectionPool,
    addr: SocketAddr,
) -> Result<(), JoinRejection> {
    let mut connection = connect(pool, addr).await?;
    let (request, _) = agent_credentials.request()?;
    let renewed = calls::renew(request).send_over(&mut connection, RENEWAL_TIMEOUT).await?;
    Ok(agent_credentials.renew(renewed.map_err(JoinRejection::Refused)?)?)
}
