//! The client side of a join: proves the join token, and renews certificates.

use std::net::SocketAddr;
use std::time::Duration;

use remora_identity::{CertificateAuthority, IdentityError, LocalMember, prove};
use remora_model::{Role, limits};
use remora_net::rpc::{CallError, ConnectionPool, DedicatedConnection, RpcChannel};
use remora_state::Admission;

use super::credentials::{AgentCredentials, Membership};
use super::discovery::{JoinRejection, connect_error_text};
use crate::peer::messages::join::{JoinRequest, JoinResponse};
use crate::peer::messages::{self, PeerInfo, PeerRequest, PeerResponse};

const RENEWAL_TIMEOUT: Duration = Duration::from_secs(5);

fn not_yet(error: CallError) -> JoinRejection {
    let (CallError::NotSent(why) | CallError::Lost(why)) = error;
    JoinRejection::NotYet(why)
}

impl From<IdentityError> for JoinRejection {
    fn from(error: IdentityError) -> JoinRejection {
        JoinRejection::Refused(error.to_string())
    }
}

async fn connect(
    pool: &ConnectionPool,
    addr: SocketAddr,
) -> Result<DedicatedConnection, JoinRejection> {
    let connection = pool.exchange(addr, RpcChannel::Join).await;
    connection.map_err(|error| JoinRejection::NotYet(connect_error_text(addr, &error)))
}

async fn call(
    connection: &mut DedicatedConnection,
    request: &PeerRequest,
    within: Duration,
) -> Result<PeerResponse, JoinRejection> {
    let answer = connection.call(messages::encode(request), within).await.map_err(not_yet)?;
    messages::decode(&answer)
        .map_err(|_| JoinRejection::NotYet("an unexpected response type".to_owned()))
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
        return Err(JoinRejection::Refused("a join token is required to join".to_owned()));
    };
    let mut connection = connect(pool, addr).await?;
    let (request, spki) = agent_credentials.request()?;
    let proof = prove(&token.key()?, &connection.caller.binding, &spki)?;
    let (admission, role) = (admission.clone(), admission.role);
    let join_request = Box::new(JoinRequest { token: token.id(), request, admission, proof });
    match call(&mut connection, &PeerRequest::Join(join_request), limits::JOIN_TIMEOUT).await? {
        PeerResponse::Joined(join_response) => adopt(agent_credentials, role, *join_response),
        PeerResponse::Denied(why) => Err(JoinRejection::Refused(why)),
        PeerResponse::Failed(error) => Err(JoinRejection::NotYet(error.to_string())),
        _ => Err(JoinRejection::NotYet(format!("{addr} gave an unexpected response type"))),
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
    match call(&mut connection, &PeerRequest::Renew { request }, RENEWAL_TIMEOUT).await? {
        PeerResponse::Renewed(chain) => Ok(agent_credentials.renew(chain)?),
        PeerResponse::Denied(why) => Err(JoinRejection::Refused(why)),
        _ => Err(JoinRejection::NotYet(format!("{addr} gave an unexpected response type"))),
    }
}
