//! Typed calls: one function for each [`PeerRequest`], which pairs it with the responses that it
//! can have. The variants of [`PeerRequest`] document what the calls do.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;

use remora_model::{AclId, CallError, KeyRange, NodeId, TokenId};
use remora_rpc::{ConnectionPool, DedicatedConnection, RpcChannel};
use remora_state::{Command, Effect, HistoryPage, HistoryQuery, KeyDiff, KnownKeys};

use super::delivery::{Delivery, is_declined};
use super::messages::admin::{AdminRequest, AdminResponse};
use super::messages::auth::{
    AuthorityBundle, JwtLogin, JwtLoginError, LoggedIn, LoginError, Secret, TokenInfo,
    WritePermission,
};
use super::messages::checksum::{ChecksumReport, ChecksumVerdict};
use super::messages::denial::Denial;
use super::messages::health::{Liveness, Room, ServerReport, Shortage};
use super::messages::join::{AnyJoinRequest, JoinPreview, JoinRefusal, JoinResponse};
use super::messages::{
    FollowedKeys, Forwarding, Heartbeat, PeerInfo, PeerRequest, PeerResponse, ReadIndex,
    ReadIndexUnavailable, TokenComparison, decode, encode,
};
use super::retry::ProposeAttempt;
use super::survey::{Survey, SurveyAnswer};
use super::traced;

/// Why a call has no response that its caller can use.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("{0} gave a response that cannot be decoded")]
    Malformed(SocketAddr),
    /// The agent cannot serve now, for example because it has no leader.
    #[error("{0} cannot serve the request now")]
    Declined(SocketAddr),
    /// The response is not one that the call accepts.
    #[error("{0} gave an unexpected response type")]
    Unexpected(SocketAddr),
}

/// A request to another agent whose response is a `T`. It can be sent more than once.
pub struct Call<T> {
    request: PeerRequest,
    accept: fn(PeerResponse) -> Option<T>,
}

impl<T> Call<T> {
    fn new(request: PeerRequest, accept: fn(PeerResponse) -> Option<T>) -> Call<T> {
        Call { request, accept }
    }

    pub fn delivery(&self) -> Delivery {
        Delivery::of(&self.request)
    }

    /// Sends the request on the control channel. It is queued before this returns.
    pub fn send(
        &self,
        pool: &ConnectionPool,
        to: SocketAddr,
        within: Duration,
    ) -> impl Future<Output = Result<T, RequestError>> + Send + use<T> {
        pool.call(to, RpcChannel::Control, encode_request(&self.request), within)
            .map(self.decoder(to))
    }

    /// Like [`Call::send`], as a part of the trace that the running future works for.
    pub fn send_traced(
        &self,
        pool: &ConnectionPool,
        to: SocketAddr,
        within: Duration,
    ) -> impl Future<Output = Result<T, RequestError>> + Send + use<T> {
        traced::call(pool, to, encode_request(&self.request), within).map(self.decoder(to))
    }

    /// Like [`Call::send_traced`], for a caller that has a choice of agents: if this one cannot
    /// serve now, the result is [`RequestError::Declined`].
    pub async fn offer(
        &self,
        pool: &ConnectionPool,
        to: SocketAddr,
        within: Duration,
    ) -> Result<T, RequestError> {
        let answer = traced::call(pool, to, encode_request(&self.request), within).await;
        let response = decode_response(answer, to)?;
        if is_declined(&response) {
            return Err(RequestError::Declined(to));
        }
        (self.accept)(response).ok_or(RequestError::Unexpected(to))
    }

    /// Sends the request on a connection of its own.
    pub async fn send_over(
        &self,
        connection: &mut DedicatedConnection,
        within: Duration,
    ) -> Result<T, RequestError> {
        let decoder = self.decoder(connection.caller.addr);
        decoder(connection.call(encode_request(&self.request), within).await)
    }

    /// Returns the function that decodes the answer of the agent at `from`. It does not borrow the
    /// request, which may be large, so that can be dropped once it is queued.
    pub fn decoder(
        &self,
        from: SocketAddr,
    ) -> impl FnOnce(Result<Bytes, CallError>) -> Result<T, RequestError> + Send + use<T> {
        let accept = self.accept;
        move |answer| accept(decode_response(answer, from)?).ok_or(RequestError::Unexpected(from))
    }
}

/// Not generic, or each crate that awaits a call would compile the serializer of all commands.
fn encode_request(request: &PeerRequest) -> Bytes {
    encode(request)
}

fn decode_response(
    answer: Result<Bytes, CallError>,
    from: SocketAddr,
) -> Result<PeerResponse, RequestError> {
    decode(&answer?).map_err(|_| RequestError::Malformed(from))
}

/// Passes on the request of another agent, and accepts any response.
pub fn forward(request: PeerRequest) -> Call<PeerResponse> {
    Call::new(request, Some)
}

pub fn hello(me: PeerInfo) -> Call<(PeerInfo, Option<ServerReport>)> {
    Call::new(PeerRequest::Hello(me), |response| match response {
        PeerResponse::Hello(other, report) => Some((other, report.map(|report| *report))),
        _ => None,
    })
}

pub fn propose(command: Command, reach: Forwarding) -> Call<ProposeAttempt> {
    Call::new(PeerRequest::Propose { command, reach }, |response| match response {
        PeerResponse::Proposed { outcome, index, revision } => {
            Some(ProposeAttempt::Done(Effect { outcome, revision }, index))
        }
        PeerResponse::NotLeader => Some(ProposeAttempt::NotYet),
        PeerResponse::Failed(error) => Some(ProposeAttempt::Failed(error)),
        _ => None,
    })
}

pub fn read_index(
    heartbeats: Vec<Heartbeat>,
    reach: Forwarding,
) -> Call<Result<ReadIndex, ReadIndexUnavailable>> {
    Call::new(PeerRequest::ReadIndex { heartbeats, reach }, |response| match response {
        PeerResponse::ReadIndex(confirmed) => Some(Ok(confirmed)),
        PeerResponse::NotLeader => Some(Err(ReadIndexUnavailable::NotYet)),
        PeerResponse::NoQuorum => Some(Err(ReadIndexUnavailable::NoQuorum)),
        _ => None,
    })
}

pub fn admin(request: AdminRequest) -> Call<AdminResponse> {
    Call::new(PeerRequest::Admin(request), |response| match response {
        PeerResponse::Admin(response) => Some(response),
        _ => None,
    })
}

pub fn check_join(request: AnyJoinRequest) -> Call<Result<JoinPreview, JoinRefusal>> {
    Call::new(PeerRequest::CheckJoin(request), |response| match response {
        PeerResponse::MayJoin(preview) => Some(Ok(preview)),
        other => join_refusal(other).map(Err),
    })
}

pub fn join(request: AnyJoinRequest) -> Call<Result<JoinResponse, JoinRefusal>> {
    let request = match request {
        AnyJoinRequest::Token(request) => PeerRequest::Join(request),
        AnyJoinRequest::Login(request) => PeerRequest::LoginJoin(request),
    };
    Call::new(request, |response| match response {
        PeerResponse::Joined(joined) => Some(Ok(*joined)),
        other => join_refusal(other).map(Err),
    })
}

fn join_refusal(response: PeerResponse) -> Option<JoinRefusal> {
    match response {
        PeerResponse::Denied(denial) => Some(JoinRefusal::Denied(denial)),
        PeerResponse::Failed(error) => Some(JoinRefusal::NotYet(error)),
        _ => None,
    }
}

/// The response is the new certificate chain.
pub fn renew(request: Vec<u8>) -> Call<Result<Vec<Vec<u8>>, Denial>> {
    Call::new(PeerRequest::Renew { request }, |response| match response {
        PeerResponse::Renewed(chain) => Some(Ok(chain)),
        PeerResponse::Denied(denial) => Some(Err(denial)),
        _ => None,
    })
}

pub fn adopt_authority(bundle: AuthorityBundle) -> Call<Result<(), Denial>> {
    Call::new(PeerRequest::AdoptAuthority(bundle), |response| match response {
        PeerResponse::Recorded => Some(Ok(())),
        PeerResponse::Denied(denial) => Some(Err(denial)),
        _ => None,
    })
}

pub fn check_reachable(server: NodeId) -> Call<bool> {
    Call::new(PeerRequest::CheckReachable(server), |response| match response {
        PeerResponse::Reachable(is_reachable) => Some(is_reachable),
        _ => None,
    })
}

pub fn report_checksum(report: ChecksumReport) -> Call<ChecksumVerdict> {
    Call::new(PeerRequest::ReportChecksum(report), |response| match response {
        PeerResponse::ChecksumVerdict(verdict) => Some(verdict),
        _ => None,
    })
}

pub fn read_history(query: HistoryQuery, seen: u64) -> Call<HistoryPage> {
    Call::new(PeerRequest::ReadHistory { query, seen }, |response| match response {
        PeerResponse::History(page) => Some(page),
        _ => None,
    })
}

pub fn resolve_token(token: Secret) -> Call<TokenInfo> {
    Call::new(PeerRequest::ResolveToken(token), |response| match response {
        PeerResponse::TokenInfo(token_info) => Some(token_info),
        _ => None,
    })
}

/// The response says for each permission whether it holds.
pub fn check_permissions(permissions: Vec<WritePermission>, reach: Forwarding) -> Call<Vec<bool>> {
    Call::new(PeerRequest::CheckPermissions { permissions, reach }, |response| match response {
        PeerResponse::Permitted(verdicts) => Some(verdicts),
        _ => None,
    })
}

pub fn check_room(room: Room) -> Call<Shortage> {
    Call::new(PeerRequest::CheckRoom(room), |response| match response {
        PeerResponse::Shortage(shortage) => Some(shortage),
        _ => None,
    })
}

/// The response is the login token.
pub fn login(name: String, password: Secret) -> Call<Result<Secret, LoginError>> {
    Call::new(PeerRequest::Login { name, password }, |response| match response {
        PeerResponse::LoggedIn(result) => Some(result),
        _ => None,
    })
}

pub fn read_token_secret(accessor: AclId, token: Secret) -> Call<Option<Secret>> {
    Call::new(PeerRequest::ReadTokenSecret { accessor, token }, |response| match response {
        PeerResponse::TokenSecret(secret) => Some(secret),
        _ => None,
    })
}

pub fn report_problems(agent: NodeId, report: Bytes, share: bool) -> Call<()> {
    recorded(PeerRequest::ReportProblems { agent, report, share })
}

pub fn open_survey(survey: Survey) -> Call<()> {
    recorded(PeerRequest::OpenSurvey(survey))
}

pub fn answer_survey(answer: SurveyAnswer, may_forward: bool) -> Call<()> {
    recorded(PeerRequest::AnswerSurvey { answer, may_forward })
}

fn recorded(request: PeerRequest) -> Call<()> {
    Call::new(request, |response| matches!(response, PeerResponse::Recorded).then_some(()))
}

/// A server ignores what an agent without a log says of itself.
pub fn hello_as_edge() -> Call<(PeerInfo, Option<ServerReport>)> {
    hello(PeerInfo::without_cluster(0, ([0; 4], 0).into()))
}

pub fn read_node_secret() -> Call<Secret> {
    Call::new(PeerRequest::ReadNodeSecret, |response| match response {
        PeerResponse::NodeSecret(secret) => Some(secret),
        _ => None,
    })
}

pub fn list_unreachable() -> Call<Liveness> {
    Call::new(PeerRequest::ListUnreachable, |response| match response {
        PeerResponse::Unreachable(unreachable, health) => {
            Some(Liveness { unreachable, health: health.unwrap_or_default() })
        }
        _ => None,
    })
}

pub fn jwt_login(login: JwtLogin) -> Call<Result<LoggedIn, JwtLoginError>> {
    Call::new(PeerRequest::JwtLogin(login), |response| match response {
        PeerResponse::JwtLogin(result) => Some(result),
        _ => None,
    })
}

/// The response is true if the entry was sent in time.
pub fn wait_replicated(index: u64, everywhere: bool) -> Call<bool> {
    Call::new(PeerRequest::WaitReplicated { index, everywhere }, |response| match response {
        PeerResponse::Replicated(is_sent) => Some(is_sent),
        _ => None,
    })
}

/// The response has the log index at which the keys were read.
pub fn follow_keys(asked: BTreeSet<KeyRange>, held: u32, seen: u64) -> Call<(u64, FollowedKeys)> {
    Call::new(PeerRequest::FollowKeys { asked, held, seen }, |response| match response {
        PeerResponse::Keys(index, keys) => Some((index, keys)),
        _ => None,
    })
}

/// The response has the log index at which the difference was read.
pub fn follow_key_diff(known: KnownKeys, seen: u64) -> Call<(u64, KeyDiff)> {
    Call::new(PeerRequest::FollowKeyDiff { known, seen }, |response| match response {
        PeerResponse::KeyDiff(index, diff) => Some((index, diff)),
        _ => None,
    })
}

/// The response is false if the upstream has not reached the index.
pub fn advance_view(index: u64) -> Call<bool> {
    Call::new(PeerRequest::AdvanceView(index), |response| match response {
        PeerResponse::Replicated(is_reached) => Some(is_reached),
        _ => None,
    })
}

pub fn compare_token(token: TokenId) -> Call<TokenComparison> {
    Call::new(PeerRequest::CompareToken(token), |response| match response {
        PeerResponse::TokenComparison(comparison) => Some(comparison),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_response_and_an_unexpected_one_have_different_errors() {
        let from = SocketAddr::from(([127, 0, 0, 1], 1));
        for (response, expected) in [
            (Bytes::new(), "127.0.0.1:1 gave a response that cannot be decoded"),
            (encode(&PeerResponse::NotLeader), "127.0.0.1:1 gave an unexpected response type"),
        ] {
            let decoder = advance_view(1).decoder(from);
            assert_eq!(decoder(Ok(response)).unwrap_err().to_string(), expected);
        }
    }
}
