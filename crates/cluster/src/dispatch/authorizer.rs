//! Authorizes requests of other agents before they are dispatched.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::ready;

use remora_model::{NodeId, Role};
use remora_replica::Replica;
use remora_rpc::{NotHandled, PeerCaller, RpcChannel};
use remora_state::Outcome;
use remora_telemetry::Tracer;

use super::handler::{Answer, PeerService};
use crate::membership::credentials::AgentCredentials;
use crate::peer::authorization::{decode_permitted, may_report};
use crate::peer::messages::auth::Secret;
use crate::peer::messages::join::AnyJoinRequest;
use crate::peer::messages::{self, Heartbeat, PeerInfo, PeerRequest, PeerResponse};
use crate::peer::traced;
use crate::replication::view_sender::advance_view;
use crate::server::followed_keys::{changed_keys, next_key_diff};
use crate::server::join_server::{JoinMode, JoinServer};
use crate::server::{Server, token_comparison};

/// Checks the permission of each peer request, and passes allowed ones to the [`PeerService`].
pub struct RequestAuthorizer {
    pub(super) peer_service: Arc<PeerService>,
    join_server: Arc<JoinServer>,
    pub(super) replica: Replica,
    tracer: Tracer,
}

impl RequestAuthorizer {
    pub fn new(
        peer_service: Arc<PeerService>,
        agent_credentials: Arc<AgentCredentials>,
        replica: Replica,
        tracer: Tracer,
    ) -> RequestAuthorizer {
        let join_server = Arc::new(JoinServer::new(agent_credentials));
        RequestAuthorizer { peer_service, join_server, replica, tracer }
    }

    /// Answers a request that arrived on a connection for `channel`.
    pub fn answer(&self, caller: PeerCaller, channel: RpcChannel, body: &[u8]) -> Answer {
        let allowed = decode_permitted(caller.peer, channel, body).and_then(|(request, rest)| {
            let permitted = may_report(caller.peer, &self.replica.snapshot(), &request);
            permitted.map(|()| (request, rest)).map_err(NotHandled::from)
        });
        let (request, rest) = match allowed {
            Ok(allowed) => allowed,
            Err(refused) => return ready(Err(refused)).boxed(),
        };
        let span = caller.peer.and_then(|_| traced::begin(&self.tracer, body, rest));
        match span {
            Some(span) => traced::answered(span, self.dispatch(caller, request)).boxed(),
            None => self.dispatch(caller, request),
        }
    }

    fn dispatch(&self, caller: PeerCaller, request: PeerRequest) -> Answer {
        if let Some(why) = self.peer_service.deferral(&request) {
            return ready(Err(NotHandled(why.to_owned()))).boxed();
        }
        self.record_contact(caller, &request);
        if let (Some(peer), PeerRequest::Propose { command, .. }) = (caller.peer, &request)
            && let Err(refusal) = self.replica.snapshot().check_service_limit(peer.id, command)
        {
            // An outcome reaches the client, while an unhandled request would be retried.
            let refused = PeerResponse::proposed(Outcome::Refused(refusal).into(), 0);
            return ready(Ok(messages::encode(&refused))).boxed();
        }
        let member = caller.peer.map(|peer| peer.id).unwrap_or_default();
        match request {
            PeerRequest::Hello(other) => self.introduce(caller, other),
            PeerRequest::Join(join) => {
                self.join(caller, AnyJoinRequest::Token(join), JoinMode::Admit)
            }
            PeerRequest::LoginJoin(join) => {
                self.join(caller, AnyJoinRequest::Login(join), JoinMode::Admit)
            }
            PeerRequest::CheckJoin(join) => self.join(caller, join, JoinMode::Check),
            PeerRequest::Renew { request } => {
                ready(Ok(messages::encode(&self.join_server.renew(caller, &request)))).boxed()
            }
            PeerRequest::FollowKeys { asked, held, seen } => {
                self.follow_keys(caller, move |server, edge| async move {
                    let (index, keys) =
                        changed_keys(&server.replica, edge, &asked, (held, seen)).await?;
                    Ok(PeerResponse::Keys(index, keys))
                })
            }
            PeerRequest::FollowKeyDiff { known, seen } => {
                self.follow_keys(caller, move |server, edge| async move {
                    let (index, diff) = next_key_diff(&server, edge, known, seen).await?;
                    Ok(PeerResponse::KeyDiff(index, diff))
                })
            }
            PeerRequest::AdvanceView(index) => {
                let sent = advance_view(self.replica.clone(), member, index);
                sent.map(|sent| Ok(messages::encode(&PeerResponse::Replicated(sent)))).boxed()
            }
            PeerRequest::ReadNodeSecret => {
                let secret = self.node_secret(caller);
                let response = secret.map_or(PeerResponse::NotYet, PeerResponse::NodeSecret);
                ready(Ok(messages::encode(&response))).boxed()
            }
            PeerRequest::CompareToken(token) => self.at_server(move |server| async move {
                Ok(token_comparison::compare(&server, member, token).await)
            }),
            request => self.peer_service.answer(caller.peer.map(|peer| peer.id), request),
        }
    }

    fn join(&self, caller: PeerCaller, request: AnyJoinRequest, mode: JoinMode) -> Answer {
        let join_server = self.join_server.clone();
        self.at_server(move |server| async move {
            Ok(join_server.respond(&server, caller, &request, mode).await)
        })
    }

    /// The certificate decides whose secret it is, so no relay can ask for that of an edge.
    fn node_secret(&self, caller: PeerCaller) -> Option<Secret> {
        let server = self.peer_service.server().ok()?;
        server.authenticator.node_secret(&self.replica.snapshot(), caller.peer?.id).map(Secret)
    }

    /// Answers a request that only a server can handle.
    fn at_server<F>(&self, respond: impl FnOnce(Arc<Server>) -> F) -> Answer
    where
        F: Future<Output = Result<PeerResponse, NotHandled>> + Send + 'static,
    {
        match self.peer_service.server() {
            Ok(server) => respond(server).map(|it| Ok(messages::encode(&it?))).boxed(),
            Err(refused) => ready(Err(refused)).boxed(),
        }
    }

    /// Answers an edge with the keys that its policies let it hold.
    fn follow_keys<F>(
        &self,
        caller: PeerCaller,
        poll: impl FnOnce(Arc<Server>, NodeId) -> F,
    ) -> Answer
    where
        F: Future<Output = Result<PeerResponse, NotHandled>> + Send + 'static,
    {
        let Some(edge) = caller.peer.map(|peer| peer.id) else {
            let why = "an agent without a certificate has no policies".to_owned();
            return ready(Err(NotHandled(why))).boxed();
        };
        self.at_server(|server| poll(server, edge))
    }

    /// Records that the caller is alive, and so are the agents whose heartbeats it forwards.
    fn record_contact(&self, caller: PeerCaller, request: &PeerRequest) {
        let Ok(server) = self.peer_service.server() else { return };
        let caller = caller.peer.map(|peer| peer.id).filter(|id| *id != NodeId(0));
        let heartbeats = match request {
            PeerRequest::ReadIndex { heartbeats, .. } => heartbeats.as_slice(),
            _ => &[],
        };
        let alive = heartbeats.iter().filter_map(|heartbeat| match heartbeat {
            Heartbeat::Presence(id) => Some(*id),
            _ => None,
        });
        caller.into_iter().chain(alive).for_each(|id| server.contacts.heard(id));
    }

    /// Answers `Hello`. Only a server that has shown its certificate may state its cluster and id.
    /// A peer without a certificate learns the addresses of the other servers from relays only,
    /// which cannot admit it themselves.
    fn introduce(&self, caller: PeerCaller, mut other: PeerInfo) -> Answer {
        let is_server = caller.peer.is_some_and(|peer| {
            peer.role == Role::Server && peer.id != NodeId(0) && peer.id == other.id
        });
        if !is_server {
            other.cluster = 0;
            other.id = NodeId(0);
        }
        let answer = self.peer_service.answer(None, PeerRequest::Hello(other));
        if caller.peer.is_some() || self.peer_service.shares_server_addresses() {
            return answer;
        }
        let redacted = async move {
            let answer = answer.await?;
            match messages::decode(&answer)? {
                PeerResponse::Hello(mut me, _) => {
                    me.others.clear();
                    Ok(messages::encode(&PeerResponse::Hello(me, None)))
                }
                _ => Ok(answer),
            }
        };
        redacted.boxed()
    }

    /// Handles a Raft message. A server may send messages only in its own name.
    pub fn take(&self, caller: PeerCaller, body: Bytes) -> Answer {
        match caller.peer {
            Some(peer) if peer.role == Role::Server => self.peer_service.take(peer.id, body),
            _ => ready(Err(NotHandled("only servers may send Raft messages".to_owned()))).boxed(),
        }
    }
}
