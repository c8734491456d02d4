//! The client side of a join: proves the join token or sends a JWT, and renews certificates.

use std::net::SocketAddr;
use std::time::Duration;

use rand::seq::SliceRandom;

use remora_identity::{IdentityError, LocalMember, prove};
use remora_lifecycle::rng;
use remora_model::{Role, limits};
use remora_replica::Replica;
use remora_rpc::{ConnectionPool, DedicatedConnection, RpcChannel};
use remora_state::Admission;
use remora_text::errors::os_error_text;

use super::bootstrap_expect::Discovered;
use super::credentials::AgentCredentials;
use super::discovery::{connect_error_text, discover};
use super::join_log::joined;
use crate::peer::authorization::PeerKind;
use crate::peer::calls::{self, RequestError};
use crate::peer::config::JoinLogin;
use crate::peer::messages::PeerInfo;
use crate::peer::messages::auth::JwtLogin;
use crate::peer::messages::denial::Denial;
use crate::peer::messages::join::{
    AnyJoinRequest, JoinPreview, JoinRefusal, JoinRequest, LoginJoinRequest,
};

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

impl From<JoinRefusal> for JoinRejection {
    fn from(refusal: JoinRefusal) -> JoinRejection {
        match refusal {
            JoinRefusal::Denied(denial) => JoinRejection::Refused(denial),
            JoinRefusal::NotYet(error) => JoinRejection::NotYet(error.to_string()),
        }
    }
}

async fn connect(
    pool: &ConnectionPool,
    addr: SocketAddr,
) -> Result<DedicatedConnection, JoinRejection> {
    let connection = pool.exchange(addr, RpcChannel::Join).await;
    connection.map_err(|error| JoinRejection::NotYet(connect_error_text(addr, &error)))
}

/// Asks the server at `addr` to admit this agent. A server's authority is durable on return.
/// Nothing is sent before the server has proved that it belongs to the join token's cluster.
pub async fn request_join(
    agent_credentials: &AgentCredentials,
    pool: &ConnectionPool,
    addr: SocketAddr,
    admission: &Admission,
) -> Result<LocalMember, JoinRejection> {
    let (mut connection, request) = prepare(agent_credentials, pool, addr, admission).await?;
    let joined = calls::join(request).send_over(&mut connection, limits::JOIN_TIMEOUT).await??;
    let me = LocalMember { cluster: joined.cluster, node: joined.id, founder: false };
    agent_credentials.adopt_membership(admission.role, joined)?;
    Ok(me)
}

/// Asks the server at `addr` whether this agent's credential is valid.
pub async fn check_join(
    credentials: &AgentCredentials,
    pool: &ConnectionPool,
    addr: SocketAddr,
    admission: &Admission,
) -> Result<JoinPreview, JoinRejection> {
    let (mut connection, request) = prepare(credentials, pool, addr, admission).await?;
    Ok(calls::check_join(request).send_over(&mut connection, limits::JOIN_TIMEOUT).await??)
}

/// Returns a connection to `addr`, and the join request to send over it.
async fn prepare(
    credentials: &AgentCredentials,
    pool: &ConnectionPool,
    addr: SocketAddr,
    admission: &Admission,
) -> Result<(DedicatedConnection, AnyJoinRequest), JoinRejection> {
    let ((request, spki), admission) = (credentials.request()?, admission.clone());
    if let Some(token) = credentials.token() {
        let connection = connect(pool, addr).await?;
        let proof = prove(&token.key()?, &connection.caller.binding, &spki)?;
        let capacity = credentials.capacity().filter(|_| admission.role == Role::Server);
        let former = credentials.former_id();
        let join = JoinRequest { token: token.id(), request, admission, proof, capacity, former };
        return Ok((connection, AnyJoinRequest::Token(Box::new(join))));
    }
    let Some(JoinLogin { method, jwt_file, services, .. }) = credentials.login() else {
        return Err(JoinRejection::Refused(Denial::other("a join token is required to join")));
    };
    let jwt = tokio::fs::read_to_string(jwt_file).await.map_err(|error| {
        let (file, why) = (jwt_file.display(), os_error_text(&error));
        JoinRejection::NotYet(format!("cluster.login.jwt_file: cannot read {file}: {why}"))
    })?;
    let connection = connect(pool, addr).await?;
    // Unlike a proof, a JWT is not bound to the connection: a relay could join with it.
    if PeerKind::of(connection.caller.peer) != PeerKind::Server {
        return Err(JoinRejection::NotYet(format!("{addr} is not a server")));
    }
    let login = JwtLogin::new(method, jwt, String::new(), "");
    let join = LoginJoinRequest { login, request, admission, services: services.clone() };
    Ok((connection, AnyJoinRequest::Login(Box::new(join))))
}

/// Asks the members at `addrs` until one admits or rejects the agent, and logs which one admits it.
pub async fn join_any(
    credentials: &AgentCredentials,
    pool: &ConnectionPool,
    addrs: &[SocketAddr],
    admission: &Admission,
) -> Result<LocalMember, JoinRejection> {
    let mut last = JoinRejection::NotYet("no server is known".to_owned());
    for addr in addrs {
        match request_join(credentials, pool, *addr, admission).await {
            Err(rejection @ JoinRejection::NotYet(_)) => last = rejection,
            decided => {
                return decided
                    .inspect(|me| joined(&admission.name, me.node, admission.role, *addr));
            }
        }
    }
    Err(last)
}

/// Asks the servers of the member table, and then the agents behind the names in `join`, until one
/// grants the request. If none does, returns the last refusal or error.
pub async fn ask_servers<T, F: Future<Output = Result<T, JoinRejection>>>(
    pool: &ConnectionPool,
    replica: &Replica,
    join: &[String],
    ask: impl Fn(SocketAddr) -> F,
) -> Result<T, JoinRejection> {
    let state = replica.snapshot();
    let mut addrs: Vec<_> = state.servers().map(|member| member.peer_addr).collect();
    if addrs.is_empty() {
        addrs = discover_servers(pool, join).await;
    }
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
            Err(JoinRejection::NotYet(_)) if matches!(last, JoinRejection::Refused(_)) => {}
            Err(rejection) => last = rejection,
        }
    }
    Err(last)
}

/// Returns the servers that the agents in `join` know. The member table is empty after a start, and
/// those agents may all be relays, which issue no certificates.
async fn discover_servers(pool: &ConnectionPool, join: &[String]) -> Vec<SocketAddr> {
    let me = PeerInfo::without_cluster(rng::random(), SocketAddr::from(([0, 0, 0, 0], 0)));
    let mut addrs = Vec::new();
    for agent in discover(pool, join, &me).await {
        if let Discovered::Member(_, member) = agent {
            addrs.extend(member.others.into_iter().map(|(_, addr)| addr));
        }
    }
    addrs.sort_unstable();
    addrs.dedup();
    addrs
}

/// Asks the server at `addr` for a new certificate for this member's key.
pub async fn request_renewal(
    agent_credentials: &AgentCredentials,
    pool: &ConnectionPool,
    addr: SocketAddr,
) -> Result<(), JoinRejection> {
    let connection = pool.exchange_for_renewal(addr).await;
    let mut connection =
        connection.map_err(|error| JoinRejection::NotYet(connect_error_text(addr, &error)))?;
    let (request, _) = agent_credentials.request()?;
    let renewed = calls::renew(request).send_over(&mut connection, RENEWAL_TIMEOUT).await?;
    Ok(agent_credentials.renew(renewed.map_err(JoinRejection::Refused)?)?)
}
