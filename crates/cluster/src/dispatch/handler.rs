//! Dispatches requests of other agents.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use parking_lot::Mutex;

use remora_model::NodeId;
use remora_net::rpc::{BareService, Handler, NotHandled, RpcChannel, Service};
use remora_replica::Replica;
use remora_telemetry::{Gauge, Tracer};

use super::authorizer::RequestAuthorizer;
use super::export_server::export_service;
use crate::edge::relay::Relay;
use crate::membership::credentials::AgentCredentials;
use crate::peer::export::ScanLimiter;
use crate::peer::messages::{self, PeerInfo, PeerRequest, PeerResponse};
use crate::replication::downstream::{UpstreamState, replication_service};
use crate::server::Server;
use crate::server::liveness::{PeerContacts, silent};
use crate::startup::bootstrap_wait::Bootstrap;

/// Dispatches authorized peer requests to this agent's server or relay.
pub struct PeerService {
    /// The answer to `Hello` until this agent has joined.
    peer_info: Mutex<PeerInfo>,
    pub member_role: OnceLock<MemberRole>,
    pub bootstrap: Bootstrap,
    pub contacts: PeerContacts,
    scans: ScanLimiter,
    /// Serves the requests of clients that edges pass on, once the APIs are there.
    pub client_service: OnceLock<BareService>,
}

/// Role of this agent once it serves other agents.
#[derive(Clone)]
pub enum MemberRole {
    Server(Arc<Server>),
    Relay(Arc<Relay>),
}

impl MemberRole {
    async fn answer(&self, request: PeerRequest) -> PeerResponse {
        match self {
            MemberRole::Server(server) => server.answer(request).await,
            MemberRole::Relay(relay) => relay.answer(request).await,
        }
    }

    fn upstream_state(&self) -> Option<UpstreamState> {
        match self {
            MemberRole::Server(server) => {
                Some(UpstreamState { status: server.upstream_status(), open: true })
            }
            MemberRole::Relay(relay) => relay.upstream_state(),
        }
    }
}

type Answer = BoxFuture<'static, Result<Bytes, NotHandled>>;

impl PeerService {
    pub fn new(peer_info: PeerInfo, scans: ScanLimiter, contacts: PeerContacts) -> PeerService {
        let (peer_info, bootstrap) = (Mutex::new(peer_info), Bootstrap::default());
        let (member_role, client_service) = (OnceLock::new(), OnceLock::new());
        PeerService { peer_info, member_role, bootstrap, contacts, scans, client_service }
    }

    pub fn peer_info(&self) -> PeerInfo {
        self.peer_info.lock().clone()
    }

    /// Changes the answer to `Hello` that this agent gives until it has joined.
    pub fn introduce(&self, change: impl FnOnce(&mut PeerInfo)) {
        change(&mut self.peer_info.lock());
    }

    /// Returns the server, or an error if this agent is not one.
    pub fn server(&self) -> Result<&Arc<Server>, NotHandled> {
        match self.member_role.get() {
            Some(MemberRole::Server(server)) => Ok(server),
            Some(MemberRole::Relay(_)) => Err(NotHandled("this agent is not a server".to_owned())),
            None => Err(NotHandled("this agent has not joined the cluster yet".to_owned())),
        }
    }

    /// Returns whether this agent tells peers without a certificate where the servers are. A relay
    /// does, because it cannot admit them itself.
    pub fn shares_server_addresses(&self) -> bool {
        matches!(self.member_role.get(), Some(MemberRole::Relay(_)))
    }

    /// Answers a request that has been authorized.
    pub fn answer(&self, request: PeerRequest) -> Answer {
        match (self.member_role.get(), request) {
            (Some(MemberRole::Server(server)), PeerRequest::ListUnreachable) => {
                let silent = silent(server, &self.contacts);
                ready(Ok(messages::encode(&PeerResponse::Unreachable(silent)))).boxed()
            }
            (Some(member_role), request) => {
                let member_role = member_role.clone();
                async move { Ok(messages::encode(&member_role.answer(request).await)) }.boxed()
            }
            (None, PeerRequest::Hello(_)) => {
                ready(Ok(messages::encode(&PeerResponse::Hello(self.peer_info())))).boxed()
            }
            (None, _) => {
                ready(Err(NotHandled("this agent has not joined the cluster yet".to_owned())))
                    .boxed()
            }
        }
    }

    pub fn take(&self, from: NodeId, body: Bytes) -> Answer {
        match self.server().and_then(|server| server.take(from, body)) {
            Ok(answer) => answer.map(Ok).boxed(),
            Err(refused) => ready(Err(refused)).boxed(),
        }
    }
}

/// Returns the service of each RPC channel.
pub fn services(
    peer_service: &Arc<PeerService>,
    agent_credentials: &Arc<AgentCredentials>,
    replica: &Replica,
    followers: Gauge,
    tracer: &Tracer,
) -> BTreeMap<RpcChannel, Service> {
    let request_authorizer = Arc::new(RequestAuthorizer::new(
        peer_service.clone(),
        agent_credentials.clone(),
        replica.clone(),
        tracer.clone(),
    ));
    let (raft, follow) = (request_authorizer.clone(), peer_service.clone());
    let raft: Handler = Arc::new(move |caller, body| raft.take(caller, body));
    let requests = |channel| {
        let request_authorizer = request_authorizer.clone();
        let answer: Handler =
            Arc::new(move |caller, body: Bytes| request_authorizer.answer(caller, channel, &body));
        (channel, Service::Calls(answer))
    };
    let upstream_state = move || {
        let member_role = follow.member_role.get().filter(|_| !follow.bootstrap.is_on());
        member_role.and_then(MemberRole::upstream_state)
    };
    let clients = peer_service.clone();
    let client_service: BareService = Arc::new(move |caller, stream| {
        match clients.client_service.get().filter(|_| clients.server().is_ok()) {
            Some(service) => service(caller, stream),
            // The edge connects again.
            None => ready(()).boxed(),
        }
    });
    let relay = peer_service.clone();
    let passthrough: BareService = Arc::new(move |caller, stream| match relay.member_role.get() {
        Some(MemberRole::Relay(relay)) => {
            let relay = relay.clone();
            async move { relay.pass_through(caller, stream).await }.boxed()
        }
        _ => ready(()).boxed(),
    });
    BTreeMap::from([
        (RpcChannel::Passthrough, Service::Bare(passthrough)),
        (RpcChannel::Client, Service::Bare(client_service)),
        (RpcChannel::Raft, Service::Calls(raft.clone())),
        (RpcChannel::Snapshot, Service::Calls(raft)),
        requests(RpcChannel::Control),
        requests(RpcChannel::Join),
        (
            RpcChannel::Replication,
            Service::Stream(replication_service(replica.clone(), followers, upstream_state)),
        ),
        (
            RpcChannel::Export,
            Service::Stream(export_service(peer_service.clone(), peer_service.scans.clone())),
        ),
    ])
}
