//! Answers requests of edges that replicate from this relay.

use std::sync::Arc;

use remora_model::{NodeId, limits};
use remora_net::SourceLimit;

use super::{Edge, history};
use crate::peer::calls;
use crate::peer::messages::denial::Denial;
use crate::peer::messages::{Forwarding, PeerInfo, PeerRequest, PeerResponse};
use crate::peer::read_index_batch::Urgency;
use crate::peer::retry;
use crate::replication::propagation;

/// The serving side of a relay: answers or forwards the requests of the agents below it.
pub struct Relay {
    pub edge: Arc<Edge>,
    /// Constant part of the answer to `Hello`. The method `peer_info` adds the rest.
    peer_info: PeerInfo,
    /// Connections to servers that this relay passes on, by the agents that have opened them.
    pub passed_connections: SourceLimit<NodeId>,
}

impl Relay {
    pub fn new(edge: Arc<Edge>, peer_info: PeerInfo) -> Relay {
        let passed_connections = SourceLimit::new(limits::RELAYED_CONNECTIONS);
        Relay { edge, peer_info, passed_connections }
    }

    fn peer_info(&self) -> PeerInfo {
        let mut peer_info = self.peer_info.clone();
        let state = self.edge.replica.snapshot();
        peer_info.cluster = state.identity().cluster;
        peer_info.id = self.edge.id();
        let settings = &state.identity().settings;
        let wanted = (settings.voters + settings.standbys) as usize;
        peer_info.wants_servers = state.is_bootstrapped() && state.servers().count() < wanted;
        peer_info.others = state.servers().map(|member| (member.id, member.peer_addr)).collect();
        peer_info
    }

    pub async fn answer(&self, request: PeerRequest) -> PeerResponse {
        match request {
            PeerRequest::Hello(_) => PeerResponse::Hello(self.peer_info(), None),
            PeerRequest::Propose { command, reach: Forwarding::Cluster } => {
                retry::propose_for_peer(&*self.edge, &command).await
            }
            PeerRequest::ReadIndex { heartbeats, reach: Forwarding::Cluster } => {
                self.edge.read_index_batcher.ask(heartbeats, Urgency::Merged).await.into()
            }
            PeerRequest::ReadHistory { query, seen } => {
                self.edge.call(&calls::read_history(query, seen), history::TIMEOUT).await.into()
            }
            request @ (PeerRequest::ResolveToken(_)
            | PeerRequest::Login { .. }
            | PeerRequest::ReadTokenSecret { .. }
            | PeerRequest::CheckPermissions { reach: Forwarding::Cluster, .. }
            | PeerRequest::JwtLogin(_)) => self
                .edge
                .call_with_retry(&calls::forward(request), limits::LEADER_TIMEOUT)
                .await
                .unwrap_or(PeerResponse::NotLeader),
            PeerRequest::ListUnreachable => self.edge.liveness().await.into(),
            PeerRequest::WaitReplicated { index, everywhere: false } => {
                PeerResponse::Replicated(propagation::is_sent(&self.edge.replica, index).await)
            }
            PeerRequest::WaitReplicated { index, everywhere: true } => {
                PeerResponse::Replicated(self.edge.is_sent_everywhere(index).await)
            }
            PeerRequest::AnswerSurvey { answer, .. } => {
                self.edge.send_answer(answer).await;
                PeerResponse::Recorded
            }
            // Only the leader can answer these requests, and a relay never leads.
            PeerRequest::Propose { reach: Forwarding::Leader, .. }
            | PeerRequest::ReadIndex { reach: Forwarding::Leader, .. }
            | PeerRequest::CheckPermissions { reach: Forwarding::Leader, .. }
            | PeerRequest::ReportChecksum(_)
            | PeerRequest::Admin(_) => PeerResponse::NotLeader,
            // The authorizer answers it, which knows the caller.
            PeerRequest::AdvanceView(_) => PeerResponse::NotYet,
            PeerRequest::CheckReachable(_)
            | PeerRequest::AdoptAuthority(_)
            | PeerRequest::OpenSurvey(_)
            | PeerRequest::CheckRoom(_)
            | PeerRequest::Join(_)
            | PeerRequest::LoginJoin(_)
            | PeerRequest::CheckJoin(_)
            | PeerRequest::Renew { .. }
            | PeerRequest::ReadNodeSecret
            | PeerRequest::ReportProblems { .. }
            | PeerRequest::CompareToken(_)
            | PeerRequest::FollowKeys { .. }
            | PeerRequest::FollowKeyDiff { .. } => {
                PeerResponse::Denied(Denial::other("only servers handle this request"))
            }
        }
    }
}
