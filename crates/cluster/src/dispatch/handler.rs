//! Dispatches requests of other agents.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;

use remora_lifecycle::Shutdown;
use remora_model::NodeId;
use remora_replica::Replica;
use remora_rpc::{BareService, CloseHandler, Handler, NotHandled, RpcChannel, Service};
use remora_state::Command;

use super::authorizer::RequestAuthorizer;
use super::export_server::export_service;
use super::large_answers;
use crate::backend::{Backend, BackendSlot, Phase};
use crate::edge::relay::Relay;
use crate::peer::export::ScanLimiter;
use crate::peer::in_flight::WritesInFlight;
use crate::peer::messages::auth::LoggedIn;
use crate::peer::messages::join::BootstrapCandidate;
use crate::peer::messages::{self, PeerInfo, PeerRequest, PeerResponse, ReadIndex};
use crate::replication::downstream::{SourceState, replication_service};
use crate::replication::receiver_memory::ReceiverMemory;
use crate::server::{Server, leader_probe};

/// Dispatches authorized peer requests to this agent's server or relay.
pub struct PeerService {
    pub backend_slot: Arc<BackendSlot>,
    /// Shared with this agent's own clients.
    pub scans: ScanLimiter,
    pub writes: WritesInFlight,
    /// The answer to `Hello` until this agent has joined.
    peer_info: Mutex<PeerInfo>,
    /// Serves the requests of clients that edges pass on. The APIs are built on the cluster's
    /// handle, so this cannot exist before the handle does. It ends with the APIs' shutdown.
    client_service: OnceLock<(BareService, Shutdown)>,
}

/// Role of this agent once it serves other agents.
pub enum MemberRole {
    Server(Arc<Server>),
    Relay(Arc<Relay>),
}

impl MemberRole {
    fn replica(&self) -> &Replica {
        match self {
            MemberRole::Server(server) => &server.replica,
            MemberRole::Relay(relay) => &relay.edge.replica,
        }
    }

    async fn answer(&self, request: PeerRequest) -> PeerResponse {
        match self {
            MemberRole::Server(server) => server.answer(request).await,
            MemberRole::Relay(relay) => relay.answer(request).await,
        }
    }
}

pub type Answer = BoxFuture<'static, Result<Bytes, NotHandled>>;

impl PeerService {
    pub fn new(backend_slot: Arc<BackendSlot>, peer_info: PeerInfo) -> PeerService {
        PeerService {
            backend_slot,
            scans: ScanLimiter::default(),
            writes: WritesInFlight::default(),
            peer_info: Mutex::new(peer_info),
            client_service: OnceLock::new(),
        }
    }

    pub fn peer_info(&self) -> PeerInfo {
        self.peer_info.lock().clone()
    }

    /// Sets the candidate that this agent shows in its answers to `Hello`.
    pub fn set_candidate(&self, candidate: Option<BootstrapCandidate>) {
        self.peer_info.lock().candidate = candidate;
    }

    /// Begins to serve the requests of clients that edges pass on. Only the first call counts.
    pub fn serve_clients(&self, service: BareService, until: Shutdown) {
        let _ = self.client_service.set((service, until));
    }

    fn serves_clients(&self) -> bool {
        self.server().is_ok_and(|server| !server.is_outdated())
            && self.client_service.get().is_some_and(|(_, until)| !until.has_begun())
    }

    /// Returns `None` before this agent has joined, and on an edge.
    pub fn member_role(&self) -> Option<MemberRole> {
        match self.backend_slot.phase() {
            Phase::WaitingForVoters(server) | Phase::Serving(Backend::Server(server)) => {
                Some(MemberRole::Server(server))
            }
            Phase::Serving(Backend::Relay(relay)) => Some(MemberRole::Relay(relay)),
            Phase::Joining | Phase::Serving(_) => None,
        }
    }

    /// Returns the server, or an error if this agent is not one.
    pub fn server(&self) -> Result<Arc<Server>, NotHandled> {
        match self.member_role() {
            Some(MemberRole::Server(server)) => Ok(server),
            Some(MemberRole::Relay(_)) => Err(NotHandled("this agent is not a server".to_owned())),
            None => Err(not_joined()),
        }
    }

    /// Returns whether this agent tells peers without a certificate where the servers are. A relay
    /// does, because it cannot admit them itself.
    pub fn shares_server_addresses(&self) -> bool {
        matches!(self.member_role(), Some(MemberRole::Relay(_)))
    }

    /// Returns why the sender of a request should try again later, or at another server.
    pub fn deferral(&self, request: &PeerRequest) -> Option<&'static str> {
        if self.awaits_voters(request) {
            return Some("the cluster is being bootstrapped");
        }
        let needs_state = matches!(
            request,
            PeerRequest::Join(_)
                | PeerRequest::LoginJoin(_)
                | PeerRequest::CheckJoin(_)
                | PeerRequest::Renew { .. }
                | PeerRequest::ReadNodeSecret
                | PeerRequest::CompareToken(_)
                | PeerRequest::FollowKeys { .. }
                | PeerRequest::FollowKeyDiff { .. }
                | PeerRequest::ReadHistory { .. }
                | PeerRequest::ResolveToken(_)
                | PeerRequest::ReadTokenSecret { .. }
                | PeerRequest::Login { .. }
                | PeerRequest::JwtLogin(_)
        );
        let is_behind = needs_state && self.server().is_ok_and(|server| server.is_outdated());
        is_behind.then_some("this server has fallen behind the others")
    }

    /// Returns true for proposals and reads while a new cluster waits for its voters. Changes of
    /// the members and their names do not wait, because they are needed to get more voters.
    fn awaits_voters(&self, request: &PeerRequest) -> bool {
        let needs_voters = match request {
            PeerRequest::Propose { command, .. } => !matches!(
                command,
                Command::AddMember(_)
                    | Command::UpdateMember { .. }
                    | Command::RemoveMember(_)
                    | Command::Name(_)
            ),
            PeerRequest::ReadIndex { .. } => true,
            _ => false,
        };
        needs_voters && self.backend_slot.is_waiting_for_voters()
    }

    /// Returns the status for agents that replicate from this one, or `None` if none may yet.
    fn source_state(&self) -> Option<SourceState> {
        match self.backend_slot.backend()? {
            Backend::Server(server) => {
                Some(SourceState { status: server.source_status(), closed: None, bypass: None })
            }
            Backend::Relay(relay) => relay.edge.source_state(),
            _ => None,
        }
    }

    /// Answers a request that has been authorized.
    pub fn answer(&self, caller: Option<NodeId>, request: PeerRequest) -> Answer {
        let is_write = matches!(request, PeerRequest::Propose { .. } | PeerRequest::JwtLogin(_));
        let write = is_write.then(|| self.writes.begin()).flatten();
        match (self.member_role(), request) {
            _ if is_write && write.is_none() => {
                ready(Err(NotHandled("the agent is stopping".to_owned()))).boxed()
            }
            (Some(member_role), request) => async move {
                let response = member_role.answer(request).await;
                drop(write);
                if let PeerResponse::Proposed { index, .. }
                | PeerResponse::ReadIndex(ReadIndex { index, .. })
                | PeerResponse::JwtLogin(Ok(LoggedIn { index, .. })) = response
                {
                    member_role.replica().feed().set_awaited(caller, index);
                }
                Ok(large_answers::encode(&response).await)
            }
            .boxed(),
            (None, PeerRequest::Hello(_)) => {
                ready(Ok(messages::encode(&PeerResponse::Hello(self.peer_info(), None)))).boxed()
            }
            (None, _) => ready(Err(not_joined())).boxed(),
        }
    }

    pub fn take(&self, from: NodeId, body: Bytes) -> Answer {
        match self.server().and_then(|server| server.take(from, body)) {
            Ok(answer) => answer.map(Ok).boxed(),
            Err(refused) => ready(Err(refused)).boxed(),
        }
    }
}

fn not_joined() -> NotHandled {
    NotHandled("this agent has not joined the cluster yet".to_owned())
}

/// Returns the service of each RPC channel.
pub fn services(
    request_authorizer: Arc<RequestAuthorizer>,
    followers: Gauge,
    receiver_memory: ReceiverMemory,
) -> BTreeMap<RpcChannel, Service> {
    let RequestAuthorizer { peer_service, replica, .. } = &*request_authorizer;
    let (raft, follow) = (request_authorizer.clone(), peer_service.clone());
    let raft: Handler = Arc::new(move |caller, body| raft.take(caller, body));
    let follower = peer_service.clone();
    let raft_closed: CloseHandler =
        Arc::new(move |caller| match (follower.server(), caller.peer) {
            (Ok(server), Some(peer)) => leader_probe::connection_closed(server, peer.id).boxed(),
            _ => ready(()).boxed(),
        });
    let requests = |channel| {
        let request_authorizer = request_authorizer.clone();
        let answer: Handler =
            Arc::new(move |caller, body: Bytes| request_authorizer.answer(caller, channel, &body));
        (channel, Service::Calls(answer))
    };
    let source_state = move || follow.source_state();
    let replication =
        replication_service(replica.clone(), followers, receiver_memory, source_state);
    let clients = peer_service.clone();
    let client_service: BareService =
        Arc::new(move |caller, stream| match clients.client_service.get() {
            Some((service, _)) => service(caller, stream),
            None => ready(()).boxed(),
        });
    let clients = peer_service.clone();
    let serves_clients = Arc::new(move || clients.serves_clients());
    let relay = peer_service.clone();
    let passthrough: BareService = Arc::new(move |caller, stream| match relay.member_role() {
        Some(MemberRole::Relay(relay)) => {
            async move { relay.pass_through(caller, stream).await }.boxed()
        }
        _ => ready(()).boxed(),
    });
    BTreeMap::from([
        (RpcChannel::Passthrough, Service::Bare(passthrough, Arc::new(|| true))),
        (RpcChannel::Client, Service::Bare(client_service, serves_clients)),
        (RpcChannel::Raft, Service::WatchedCalls(raft.clone(), raft_closed)),
        (RpcChannel::Snapshot, Service::Calls(raft)),
        requests(RpcChannel::Control),
        requests(RpcChannel::Join),
        (RpcChannel::Replication, Service::Stream(replication)),
        (RpcChannel::Export, Service::Stream(export_service(peer_service.clone()))),
    ])
}
