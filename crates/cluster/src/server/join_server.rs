//! The server side of a join: checks a join token or a JWT, and issues certificates.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use remora_identity::{CertificateAuthority, IdentityError, requested_spki, verify_proof};
use remora_lifecycle::{Repeats, rng};
use remora_model::{NodeId, Role, TokenId};
use remora_rpc::{Peer, PeerCaller};
use remora_state::names::{JoinGrant, NameCommand};
use remora_state::{Admission, Command, CommandRejected, Outcome, State, TokenDef, TokenPut};

use super::Server;
use super::join_limit::JoinRateLimiter;
use crate::membership::credentials::AgentCredentials;
use crate::membership::discovery::hello;
use crate::membership::name_claim::acquire;
use crate::peer::error::{ProposeError, ReadError};
use crate::peer::messages::PeerResponse;
use crate::peer::messages::auth::JwtLoginError;
use crate::peer::messages::denial::Denial;
use crate::peer::messages::join::{
    AnyJoinRequest, JoinPreview, JoinRefusal, JoinResponse, nonce_hash,
};
use crate::peer::{calls, retry};

/// A server that does not answer for this long is gone, and another server may take its name.
const SILENCE: Duration = Duration::from_secs(2);
/// Timeout for the leader to check that.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

/// Handles join requests and certificate renewals on a server.
pub struct JoinServer {
    agent_credentials: Arc<AgentCredentials>,
    rate_limiter: Mutex<JoinRateLimiter>,
    since: Instant,
    /// Suppresses repeated log lines, because a rejected agent keeps asking.
    repeats: Mutex<Repeats>,
}

/// What a server does with a join request whose credential is valid.
#[derive(Clone, Copy)]
pub enum JoinMode {
    Admit,
    Check,
}

impl From<IdentityError> for JoinRefusal {
    fn from(error: IdentityError) -> JoinRefusal {
        JoinRefusal::Denied(Denial::other(error))
    }
}

impl From<CommandRejected> for JoinRefusal {
    fn from(refusal: CommandRejected) -> JoinRefusal {
        JoinRefusal::Denied(refusal.into())
    }
}

fn denied<T>(why: &str) -> Result<T, JoinRefusal> {
    Err(JoinRefusal::Denied(Denial::other(why)))
}

impl JoinServer {
    pub fn new(agent_credentials: Arc<AgentCredentials>) -> JoinServer {
        let (rate_limiter, repeats) = (Mutex::default(), Mutex::default());
        JoinServer { agent_credentials, rate_limiter, since: Instant::now(), repeats }
    }

    /// Handles a join request.
    pub async fn respond(
        &self,
        server: &Server,
        caller: PeerCaller,
        join: &AnyJoinRequest,
        mode: JoinMode,
    ) -> PeerResponse {
        let from = caller.addr;
        if !self.rate_limiter.lock().may_try(from.ip(), self.since.elapsed()) {
            return PeerResponse::Denied(Denial::TooManyAttempts);
        }
        let (Admission { name, role, .. }, _) = join.parts();
        let (role, token) = (role.as_str(), join.token().map(tracing::field::display));
        let response = async {
            let grant = verify(server, caller, join).await?;
            if let JoinMode::Check = mode {
                let policies = grant.as_ref().map(|grant| &grant.policies);
                let preview = JoinPreview::new(&server.replica.snapshot(), policies);
                return Ok(PeerResponse::MayJoin(preview));
            }
            let joined = self.admit(server, caller, join, grant).await?;
            tracing::info!(%from, %name, role, token, id = %joined.id, "agent joined");
            Ok(PeerResponse::Joined(Box::new(joined)))
        };
        match response.await {
            Ok(response) => response,
            Err(JoinRefusal::Denied(denial)) => {
                let why = denial.to_string();
                let line = format!("{} {name} {why}", from.ip());
                let mut repeats = self.repeats.lock();
                if repeats.is_new(&line) {
                    tracing::warn!(%from, %name, role, token, why, "join request rejected");
                }
                drop(repeats);
                // Such an agent has proved its token, and must not lock out others at its address.
                if !matches!(denial, Denial::NameConflict(_)) {
                    self.rate_limiter.lock().record_rejection(from.ip(), self.since.elapsed());
                }
                server.refused_joins.lock().record(name.folded(), why);
                PeerResponse::Denied(denial)
            }
            Err(JoinRefusal::NotYet(error)) => PeerResponse::Failed(error),
        }
    }

    async fn admit(
        &self,
        server: &Server,
        caller: PeerCaller,
        join: &AnyJoinRequest,
        grant: Option<JoinGrant>,
    ) -> Result<JoinResponse, JoinRefusal> {
        let (admission, request) = join.parts();
        if let AnyJoinRequest::Token(join) = join
            && join.capacity.is_some_and(|it| !server.replica.snapshot().admits_server(it))
        {
            return denied(
                "the new server has too little memory or disk: it needs as much as the others for the data that `remora status` shows",
            );
        }
        let role = admission.role;
        let nonce = nonce_hash(admission.nonce);
        let admission = Admission { token: join.token(), nonce, ..admission.clone() };
        if let AnyJoinRequest::Token(join) = join
            && join.former.is_some()
        {
            // The command cannot carry this id, because its format is released.
            let state = server.replica.snapshot();
            state.check_exclusion(&admission, join.former)?;
            let holder = state.servers().find(|it| it.name.folded() == admission.name.folded());
            // It must not evict its successor while that one reboots.
            if holder.is_some_and(|it| it.nonce != nonce && Some(it.id) > join.former) {
                let advice = "a newer server has replaced this one: stop it, or empty its data_dir";
                return denied(advice);
            }
        }
        let (id, cluster) = propose(server, &admission, grant, caller.peer).await?;
        // Not earlier: a rotation that has finished before the admission does not wait for the agent.
        let Some(authority) = self.agent_credentials.authority() else {
            return denied("this server has no certificate authority to admit agents with");
        };
        let chain = self.issue(&authority, request, Peer { id, role })?;
        let authority = match role {
            Role::Server => Some(authority.to_bundle()?.to_vec()),
            Role::Edge | Role::Relay => None,
        };
        Ok(JoinResponse { id, cluster, chain, authority })
    }

    fn issue(
        &self,
        authority: &CertificateAuthority,
        request: &[u8],
        peer: Peer,
    ) -> Result<Vec<Vec<u8>>, IdentityError> {
        let now = self.agent_credentials.now();
        authority.issue(request, peer.role, peer.id, self.agent_credentials.lifetimes(), now)
    }

    /// Issues a new certificate for a member. Its old certificate says which member it is.
    pub fn renew(&self, caller: PeerCaller, request: &[u8]) -> PeerResponse {
        // A server signs its own. One that asks could exchange a forged certificate during a rotation.
        let follower = caller.peer.filter(|peer| peer.role.follows());
        let (Some(peer), Some(authority)) = (follower, self.agent_credentials.authority()) else {
            return PeerResponse::Denied(Denial::other("this agent cannot renew certificates"));
        };
        match self.issue(&authority, request, peer) {
            Ok(chain) => PeerResponse::Renewed(chain),
            Err(error) => PeerResponse::Denied(Denial::other(error)),
        }
    }
}

/// Checks the credential of a request. Returns the rights of a login; the state has those of a token.
async fn verify(
    server: &Server,
    caller: PeerCaller,
    join: &AnyJoinRequest,
) -> Result<Option<JoinGrant>, JoinRefusal> {
    let spki = requested_spki(join.parts().1)?;
    match join {
        AnyJoinRequest::Token(join) => {
            let public = known_token(server, join.token).await?;
            let is_valid = verify_proof(&public, &caller.binding, &spki, &join.proof);
            if is_valid { Ok(None) } else { denied(WRONG) }
        }
        AnyJoinRequest::Login(join) => match server.verify_join(join).await {
            Ok(grant) => Ok(Some(grant)),
            Err(JwtLoginError::NoLeader) => Err(JoinRefusal::NotYet(ProposeError::NoLeader)),
            Err(error) => denied(&format!("auth method {:.128}: {error}", join.login.method)),
        },
    }
}

/// The response to an invalid proof. Unknown tokens get it too, so that guessing reveals nothing.
const WRONG: &str = "wrong token: it was retired, or is another cluster's; `remora join-token` at a \
                     server creates a new one";

/// Returns the public key of a join token. The token may be newer than this server's state, which
/// is then brought up to date first.
async fn known_token(server: &Server, id: TokenId) -> Result<Bytes, JoinRefusal> {
    let known = server.replica.snapshot();
    if let Some(token) = known.token(id) {
        return Ok(token.def.public.clone());
    }
    let newest = retry::read(server, &server.replica).await;
    let newest = newest.map_err(|error| {
        JoinRefusal::NotYet(match error {
            ReadError::NoQuorum => ProposeError::NoQuorum,
            _ => ProposeError::NoLeader,
        })
    })?;
    match newest.token(id) {
        Some(token) => Ok(token.def.public.clone()),
        // The first tokens are created by the bootstrap, which is in progress.
        None if !newest.is_bootstrapped() => Err(JoinRefusal::NotYet(ProposeError::NotSynced)),
        None => denied(WRONG),
    }
}

/// Has the leader admit an agent. If a server with the same name is gone, another server replaces
/// it. An edge does not: its join token is no reason to remove a server, and it may have the
/// server's name by mistake.
async fn propose(
    server: &Server,
    admission: &Admission,
    grant: Option<JoinGrant>,
    peer: Option<Peer>,
) -> Result<(NodeId, u128), JoinRefusal> {
    let admit = join_command(&server.replica.snapshot(), admission, grant, peer)?;
    let outcome = match &admit {
        Command::Name(NameCommand::LoginJoin(_, grant))
            if server.replica.snapshot().identity().level < admit.min_level() =>
        {
            join_by_temporary_token(server, admission, grant).await
        }
        _ => acquire(server, &server.replica, &admit).await,
    };
    let mut outcome = outcome.map_err(JoinRefusal::NotYet)?;
    if matches!(outcome, Outcome::Refused(CommandRejected::NameTaken(_))) {
        if admission.role == Role::Server {
            replace_dead_server(server, admission).await?;
            outcome =
                acquire(server, &server.replica, &admit).await.map_err(JoinRefusal::NotYet)?;
        } else {
            report_rival(server, admission).await;
        }
    }
    match outcome {
        Outcome::Admitted { id, cluster } => Ok((id, cluster)),
        Outcome::Refused(refusal) => Err(refusal.into()),
        _ => denied("the cluster gave an unexpected response type"),
    }
}

/// Admits a pod with commands that older releases know. It may be replacing the sidecar that keeps the
/// feature level down. The token has no key, so nobody else can use it.
async fn join_by_temporary_token(
    server: &Server,
    admission: &Admission,
    grant: &JoinGrant,
) -> Result<Outcome, ProposeError> {
    if let Err(refusal) = server.replica.snapshot().check_no_host(admission.name.as_str()) {
        return Ok(Outcome::Refused(refusal));
    }
    let id = TokenId(rng::random());
    let def = TokenDef { id, role: Role::Edge, public: Bytes::new() };
    let token = TokenPut { def, ttl: Some(Duration::from_mins(1)), uses: None };
    let JoinGrant { policies, services } = grant.clone();
    let put = Command::Name(NameCommand::TokenPut { token, policies: Some(policies), services });
    if let refused @ Outcome::Refused(_) = retry::propose(server, &put).await?.0.outcome {
        return Ok(refused);
    }
    let join = NameCommand::Join(Admission { token: Some(id), ..admission.clone() });
    let outcome = acquire(server, &server.replica, &Command::Name(join)).await;
    retry::propose(server, &Command::TokenRetire(id)).await?;
    outcome
}

/// Returns the command that admits an agent. `peer` is the member whose certificate it has shown.
fn join_command(
    state: &State,
    admission: &Admission,
    grant: Option<JoinGrant>,
    peer: Option<Peer>,
) -> Result<Command, CommandRejected> {
    let holder = state.member_named(admission.name.as_str());
    // A member with a valid certificate would challenge itself. Its claim already tells it from its
    // copies.
    let is_member = holder.is_some_and(|holder| {
        holder.nonce == admission.nonce && peer.is_some_and(|peer| peer.id == holder.id)
    });
    if is_member {
        return Ok(Command::AddMember(admission.clone()));
    }
    if let Some(grant) = grant {
        return Ok(Command::Name(NameCommand::LoginJoin(admission.clone(), grant)));
    }
    if state.has_claims() {
        return Ok(Command::Name(NameCommand::Join(admission.clone())));
    }
    // During an upgrade, agents answer no challenge. A name is free once its node has failed.
    state.check_not_external(admission.name.as_str())?;
    match holder.filter(|holder| holder.role.follows() && holder.nonce != admission.nonce) {
        Some(holder) if state.is_alive(holder) && !state.has_left(holder) => {
            Err(CommandRejected::name_held(holder))
        }
        _ => Ok(Command::AddMember(admission.clone())),
    }
}

/// Tells all servers that an agent was refused the name of one of them.
async fn report_rival(server: &Server, admission: &Admission) {
    let state = server.replica.snapshot();
    let holder = state.member_named(admission.name.as_str()).filter(|_| state.has_claims());
    let Some(id) = holder.map(|holder| holder.id) else { return };
    let report = NameCommand::ReportRival { id, addr: admission.peer_addr.ip() };
    // The agent is refused in any case, and its next attempt is reported again.
    let _ = retry::propose(server, &Command::Name(report)).await;
}

async fn replace_dead_server(server: &Server, admission: &Admission) -> Result<(), JoinRefusal> {
    let name = &admission.name;
    let state = server.replica.snapshot();
    let Some(old) = state.member_named(name.as_str()).map(|member| member.id) else {
        return Ok(());
    };
    match ask_leader(server, old).await {
        Some(false) => {}
        Some(true) => {
            report_rival(server, admission).await;
            let taken = format!("name taken: server {old}, called {name}, is alive");
            return Err(JoinRefusal::Denied(Denial::NameConflict(taken)));
        }
        None => return Err(JoinRefusal::NotYet(ProposeError::NoLeader)),
    }
    tracing::warn!(%old, %name, "replacing the server of the same name: it is unreachable");
    let retired = retry::propose(server, &Command::RemoveMember(old)).await;
    retired.map(|_| ()).map_err(JoinRefusal::NotYet)
}

/// Returns whether the leader reaches a server, or None if no leader answers.
async fn ask_leader(server: &Server, id: NodeId) -> Option<bool> {
    let leader = server.raft.status().leader?;
    if leader == server.id() {
        return Some(is_reachable(server, id).await);
    }
    let addr = server.peer_addresses.addr(leader)?;
    calls::check_reachable(id).send(&server.pool, addr, PROBE_TIMEOUT).await.ok()
}

/// Returns true if a server answers within two seconds.
pub async fn is_reachable(server: &Server, id: NodeId) -> bool {
    if id == server.id() {
        return true;
    }
    let me = server.peer_info();
    let answers = async {
        loop {
            if let Some(addr) = server.peer_addresses.addr(id)
                && let Ok(other) = hello(&server.pool, addr, &me).await
                && other.id == id
            {
                return;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    timeout(SILENCE, answers).await.is_ok()
}
