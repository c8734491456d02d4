//! Answers the requests of other agents, once they are authorized.

use std::time::Duration;

use tokio::time::{Instant, timeout};
use zeroize::Zeroizing;

use super::join_server::is_reachable;
use super::leader::consistency_check;
use super::propagation::is_sent_everywhere;
use super::{Server, liveness, restore_room, rotation};
use crate::peer::error::ProposeError;
use crate::peer::messages::auth::Secret;
use crate::peer::messages::denial::Denial;
use crate::peer::messages::{Forwarding, PeerRequest, PeerResponse};
use crate::peer::read_index_batch::Urgency;
use crate::peer::retry::{self, ProposeAttempt};
use crate::replication::propagation::is_sent;

/// Time to apply as much of the log as a reader of past revisions has. The request is retried.
const HISTORY_CATCH_UP: Duration = Duration::from_secs(1);

impl Server {
    pub async fn answer(&self, request: PeerRequest) -> PeerResponse {
        match request {
            PeerRequest::Hello(other) => {
                self.record_peer(&other);
                self.probes.lock().record_request(other.id, Instant::now());
                PeerResponse::Hello(self.peer_info(), Some(self.report().into()))
            }
            PeerRequest::Propose { command, reach: Forwarding::Leader } => {
                match self.propose_here(&command).await {
                    ProposeAttempt::Done(effect, index) => PeerResponse::proposed(effect, index),
                    ProposeAttempt::NotYet | ProposeAttempt::Failed(ProposeError::Stopped(_)) => {
                        PeerResponse::NotLeader
                    }
                    ProposeAttempt::Failed(error) => PeerResponse::Failed(error),
                }
            }
            PeerRequest::Propose { command, reach: Forwarding::Cluster } => {
                // Resolve the token before the command is forwarded: no token enters the log.
                let command = self.authenticator.resolve(command);
                retry::propose_for_peer(self, &command).await
            }
            PeerRequest::ReadIndex { heartbeats, reach: Forwarding::Leader } => {
                self.leader_tasks.batches_answered.inc();
                self.confirm_here(heartbeats).await.into()
            }
            PeerRequest::Admin(request) => PeerResponse::Admin(self.admin_request(request).await),
            PeerRequest::ReportChecksum(report) if self.raft.status().leads() => {
                PeerResponse::ChecksumVerdict(consistency_check::take(self, report))
            }
            PeerRequest::ReportChecksum(_) => PeerResponse::NotLeader,
            // An edge or a relay retries by itself.
            PeerRequest::ReadIndex { heartbeats, reach: Forwarding::Cluster } => {
                self.confirm_with(heartbeats, Urgency::Merged).await.into()
            }
            PeerRequest::ReadHistory { query, seen } => {
                let reached = timeout(HISTORY_CATCH_UP, self.replica.wait_for(seen)).await;
                let state = reached.ok().map(|()| self.replica.snapshot());
                state.filter(|it| it.holds_all_keys()).map(|it| it.read_history(&query)).into()
            }
            PeerRequest::CheckPermissions { permissions, reach } => {
                let verdicts = self.check_permissions(&permissions, reach).await;
                verdicts.map_or(PeerResponse::NotLeader, PeerResponse::Permitted)
            }
            PeerRequest::ResolveToken(token) => {
                PeerResponse::TokenInfo(self.authenticator.resolve_token(&token.0))
            }
            PeerRequest::Login { name, password } => {
                let done = self.login(&name, password.0).await;
                PeerResponse::LoggedIn(done.map(|token| Secret(Zeroizing::new(token))))
            }
            PeerRequest::ReadTokenSecret { accessor, token } => {
                let caller = self.authenticator.resolve_token(&token.0).caller;
                PeerResponse::TokenSecret(self.reveal(accessor, &caller).map(Secret))
            }
            PeerRequest::JwtLogin(login) => PeerResponse::JwtLogin(self.jwt_login(&login).await),
            PeerRequest::CheckReachable(id) => {
                PeerResponse::Reachable(is_reachable(self, id).await)
            }
            PeerRequest::WaitReplicated { index, everywhere: false } => {
                PeerResponse::Replicated(is_sent(&self.replica, index).await)
            }
            PeerRequest::WaitReplicated { index, everywhere: true } => {
                PeerResponse::Replicated(is_sent_everywhere(self, index).await)
            }
            PeerRequest::ReportProblems { agent, report, share } => {
                self.record_problems(agent, report, share).await;
                PeerResponse::Recorded
            }
            PeerRequest::OpenSurvey(survey) => {
                self.announce_survey(&survey).await;
                PeerResponse::Recorded
            }
            PeerRequest::AnswerSurvey { answer, may_forward } => {
                self.route_answer(answer, may_forward).await;
                PeerResponse::Recorded
            }
            PeerRequest::AdoptAuthority(bundle) => rotation::adopt(self, &bundle).await,
            PeerRequest::CheckRoom(room) => {
                PeerResponse::Shortage(restore_room::answer(self, room).await)
            }
            PeerRequest::ListUnreachable => liveness::liveness(self).into(),
            // The authorizer answers these requests, because it knows the caller.
            PeerRequest::FollowKeys { .. }
            | PeerRequest::FollowKeyDiff { .. }
            | PeerRequest::ReadNodeSecret
            | PeerRequest::CompareToken(_)
            | PeerRequest::AdvanceView(_) => PeerResponse::NotYet,
            PeerRequest::Join(_)
            | PeerRequest::LoginJoin(_)
            | PeerRequest::CheckJoin(_)
            | PeerRequest::Renew { .. } => PeerResponse::Denied(Denial::other(
                "join and renewal requests belong on the join channel",
            )),
        }
    }
}
