//! How an agent without a log sends each kind of request: to whom, and whether it may repeat it.

use remora_state::Command;

use super::messages::auth::{JwtLoginError, LoginError};
use super::messages::{PeerRequest, PeerResponse};
use crate::peer::error::ProposeError;

/// Who may get a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recipient {
    /// The source, which may be a relay.
    Source,
    /// The request has a client's secret. An agent with policies sends it to a server, so that no
    /// relay can read it. Others send it to their source.
    Confidential,
    Server,
    /// The source. While there is none, any agent that is reachable but does not feed this one:
    /// heartbeats and the writes of the own node need no replica.
    Contact,
    /// A server, also while there is only such a contact.
    ServerOrContact,
}

/// What a failure means for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repetition {
    /// It may be repeated, so it moves as soon as another agent is the better choice.
    Safe,
    /// It may be repeated, but takes long. So it stays with its agent until that fails.
    Costly,
    /// It may be repeated only if it was not sent.
    Unsafe,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delivery(pub Recipient, pub Repetition);

impl Delivery {
    pub const EXPORT: Delivery = Delivery(Recipient::Confidential, Repetition::Costly);
    pub const FROM_SERVER: Delivery = Delivery(Recipient::Server, Repetition::Safe);

    /// The match has no wildcard, so a new request does not compile until it is classified.
    pub fn of(request: &PeerRequest) -> Delivery {
        match request {
            PeerRequest::Propose { command: Command::OnBehalfOf(_), .. }
            | PeerRequest::JwtLogin(_) => Delivery(Recipient::Confidential, Repetition::Unsafe),
            PeerRequest::Propose { command: Command::Name(_), .. } => {
                Delivery(Recipient::Contact, Repetition::Unsafe)
            }
            PeerRequest::ReadIndex { .. } | PeerRequest::CheckPermissions { .. } => {
                Delivery(Recipient::Contact, Repetition::Safe)
            }
            PeerRequest::ReportProblems { .. } => {
                Delivery(Recipient::ServerOrContact, Repetition::Safe)
            }
            PeerRequest::Propose { .. } => Delivery(Recipient::Source, Repetition::Unsafe),
            PeerRequest::ResolveToken(_)
            | PeerRequest::Login { .. }
            | PeerRequest::ReadTokenSecret { .. } => {
                Delivery(Recipient::Confidential, Repetition::Safe)
            }
            PeerRequest::ReadHistory { .. }
            | PeerRequest::ListUnreachable
            | PeerRequest::WaitReplicated { .. }
            | PeerRequest::AnswerSurvey { .. }
            | PeerRequest::AdvanceView(_) => Delivery(Recipient::Source, Repetition::Safe),
            PeerRequest::Hello(_)
            | PeerRequest::FollowKeys { .. }
            | PeerRequest::FollowKeyDiff { .. }
            | PeerRequest::ReadNodeSecret
            | PeerRequest::CompareToken(_) => Delivery::FROM_SERVER,
            // Only servers send these, or agents that are not members yet.
            PeerRequest::Admin(_)
            | PeerRequest::AdoptAuthority(_)
            | PeerRequest::OpenSurvey(_)
            | PeerRequest::CheckRoom(_)
            | PeerRequest::CheckReachable(_)
            | PeerRequest::ReportChecksum(_)
            | PeerRequest::Join(_)
            | PeerRequest::LoginJoin(_)
            | PeerRequest::CheckJoin(_)
            | PeerRequest::Renew { .. } => Delivery(Recipient::Server, Repetition::Unsafe),
        }
    }
}

/// Returns whether a response says that its agent cannot serve now, while another one might.
pub fn is_declined(response: &PeerResponse) -> bool {
    matches!(
        response,
        PeerResponse::NotLeader
            | PeerResponse::NotYet
            | PeerResponse::Failed(ProposeError::NoLeader)
            | PeerResponse::LoggedIn(Err(LoginError::NoLeader))
            | PeerResponse::JwtLogin(Err(JwtLoginError::NoLeader))
    )
}
