//! The permission table for requests between agents: which kind of peer may send what. Pure.

use std::fmt;

use remora_access::Caller;
use remora_model::{Folded, NodeId, Role, Source};
use remora_rpc::{NotHandled, Peer, RpcChannel};
use remora_state::names::NameCommand;
use remora_state::rotation::RotationCommand;
use remora_state::{CatalogOp, Command, ConsulTxnOp, NodeDef, RowOp, State};

use super::messages::{self, Forwarding, Heartbeat, PeerRequest, RequestKind};

/// Kind of a peer, which decides what it may request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerKind {
    /// Has presented no certificate.
    Unauthenticated,
    /// Holds the bootstrap key, and belongs to no cluster yet.
    Candidate,
    Edge,
    Relay,
    Server,
}

impl PeerKind {
    pub fn of(peer: Option<Peer>) -> PeerKind {
        match peer {
            None => PeerKind::Unauthenticated,
            Some(Peer { id: NodeId(0), .. }) => PeerKind::Candidate,
            Some(Peer { role: Role::Edge, .. }) => PeerKind::Edge,
            Some(Peer { role: Role::Relay, .. }) => PeerKind::Relay,
            Some(Peer { role: Role::Server, .. }) => PeerKind::Server,
        }
    }

    fn is_member(self) -> bool {
        match self {
            PeerKind::Edge | PeerKind::Relay | PeerKind::Server => true,
            PeerKind::Unauthenticated | PeerKind::Candidate => false,
        }
    }
}

impl fmt::Display for PeerKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PeerKind::Unauthenticated => "agents without a certificate",
            PeerKind::Candidate => "candidates",
            PeerKind::Edge => "the role edge",
            PeerKind::Relay => "the role relay",
            PeerKind::Server => "the role server",
        })
    }
}

/// Why a peer may not send a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Forbidden {
    #[error("{} is not for {peer}", describe(*request))]
    Request { request: RequestKind, peer: PeerKind },
    #[error("the checksum report of another server is not for {0}")]
    ForeignChecksum(PeerKind),
    #[error("an edge or relay may report only its own problems")]
    ForeignProblems,
    #[error("an edge may answer a survey only for itself, and a relay not for a server")]
    ForeignAnswer,
    #[error("the heartbeat of another agent is not for {0}")]
    ForeignHeartbeat(PeerKind),
    #[error("a request to the leader alone is not for {0}")]
    LeaderOnly(PeerKind),
    #[error("stating an authenticated caller is not for {0}")]
    AuthenticatedCaller(PeerKind),
    #[error("this command is not for {0}")]
    Command(PeerKind),
    #[error("an agent may register only its own node, and a relay only that of an edge or relay")]
    ForeignNode,
    #[error("a client may not register an agent's checks, or change which agent owns a node")]
    ClientAsAgent,
    #[error("an agent with policies may not read past revisions by itself")]
    History,
    #[error("only a server itself may update its addresses")]
    ServerAddresses,
    #[error("an edge or relay may not send heartbeats for a server")]
    ServerHeartbeat,
}

impl From<Forbidden> for NotHandled {
    fn from(forbidden: Forbidden) -> NotHandled {
        NotHandled(forbidden.to_string())
    }
}

/// Returns whether a peer of this kind may open a connection for a channel.
pub fn may_open(caller: PeerKind, channel: RpcChannel) -> bool {
    match channel {
        RpcChannel::Raft | RpcChannel::Snapshot => caller == PeerKind::Server,
        // A server that is behind replicates its own node, and forwards its clients' requests.
        RpcChannel::Control | RpcChannel::Replication | RpcChannel::Client => caller.is_member(),
        RpcChannel::Export | RpcChannel::Passthrough => {
            matches!(caller, PeerKind::Edge | PeerKind::Relay)
        }
        RpcChannel::Join => true,
    }
}

/// Returns whether agents may open a connection for a channel to a peer of this kind.
pub fn may_serve(callee: PeerKind, channel: RpcChannel) -> bool {
    match channel {
        RpcChannel::Raft | RpcChannel::Snapshot | RpcChannel::Client => callee == PeerKind::Server,
        RpcChannel::Passthrough => callee == PeerKind::Relay,
        // Relays serve the agents that replicate from them, and forward their requests.
        RpcChannel::Control | RpcChannel::Replication | RpcChannel::Export => {
            matches!(callee, PeerKind::Server | PeerKind::Relay)
        }
        // A relay cannot admit agents, but tells them the addresses of the servers.
        RpcChannel::Join => {
            matches!(callee, PeerKind::Server | PeerKind::Relay | PeerKind::Candidate)
        }
    }
}

/// Decodes a request if the peer may send it. A request that the peer may not send is not decoded:
/// peers without a certificate could otherwise make this agent parse arbitrary data. Returns also
/// what follows the request.
pub fn decode_permitted(
    caller: Option<Peer>,
    channel: RpcChannel,
    body: &[u8],
) -> Result<(PeerRequest, &[u8]), NotHandled> {
    let (kind, request_kind) = (PeerKind::of(caller), messages::request_kind(body)?);
    if !is_open(kind, channel, request_kind) {
        return Err(Forbidden::Request { request: request_kind, peer: kind }.into());
    }
    let (request, rest) = messages::decode_request(body)?;
    may_ask(caller, &request)?;
    Ok((request, rest))
}

/// Returns whether a peer may send this kind of request on a channel.
fn is_open(caller: PeerKind, channel: RpcChannel, request_kind: RequestKind) -> bool {
    match (channel, request_kind) {
        (
            RpcChannel::Join,
            RequestKind::Hello
            | RequestKind::Join
            | RequestKind::LoginJoin
            | RequestKind::CheckJoin,
        )
        | (RpcChannel::Control, RequestKind::Hello) => true,
        (RpcChannel::Join, RequestKind::Renew) => caller.is_member(),
        (
            RpcChannel::Control,
            RequestKind::Admin
            | RequestKind::AdoptAuthority
            | RequestKind::OpenSurvey
            | RequestKind::CheckRoom
            | RequestKind::CheckReachable
            | RequestKind::ReportChecksum,
        ) => caller == PeerKind::Server,
        (
            RpcChannel::Control,
            RequestKind::FollowKeys
            | RequestKind::FollowKeyDiff
            | RequestKind::AdvanceView
            | RequestKind::ReadNodeSecret
            | RequestKind::CompareToken,
        ) => {
            matches!(caller, PeerKind::Edge | PeerKind::Relay)
        }
        // Includes past revisions: edges and relays replicate every key anyway. `may_report`
        // rejects edges with policies.
        (
            RpcChannel::Control,
            RequestKind::Propose
            | RequestKind::ReadIndex
            | RequestKind::ReadHistory
            | RequestKind::ResolveToken
            | RequestKind::Login
            | RequestKind::ReadTokenSecret
            | RequestKind::ListUnreachable
            | RequestKind::ReportProblems
            | RequestKind::AnswerSurvey
            | RequestKind::CheckPermissions
            | RequestKind::JwtLogin
            | RequestKind::WaitReplicated,
        ) => caller.is_member(),
        _ => false,
    }
}

fn describe(request_kind: RequestKind) -> &'static str {
    match request_kind {
        RequestKind::Hello => "a hello request",
        RequestKind::Propose => "a proposal",
        RequestKind::ReadIndex => "a read-index request",
        RequestKind::Admin => "an operator's request",
        RequestKind::Join | RequestKind::LoginJoin | RequestKind::CheckJoin => "a join request",
        RequestKind::AdoptAuthority => "a certificate authority",
        RequestKind::Renew => "a certificate renewal",
        RequestKind::CheckReachable => "a reachability check",
        RequestKind::ReportChecksum => "a checksum report",
        RequestKind::ReportProblems => "a report of problems",
        RequestKind::OpenSurvey => "a survey",
        RequestKind::CheckRoom => "a check of the room for a restore",
        RequestKind::AnswerSurvey => "an answer to a survey",
        RequestKind::CheckPermissions => "a check of permissions",
        RequestKind::ReadHistory => "a read of past revisions",
        RequestKind::ListUnreachable => "a list of unreachable members",
        RequestKind::WaitReplicated => "a wait for replication",
        RequestKind::FollowKeys | RequestKind::FollowKeyDiff => "a request for keys",
        RequestKind::AdvanceView => "a request for the position of a view",
        RequestKind::ReadNodeSecret => "a request for the secret of a node",
        RequestKind::CompareToken => "a comparison with a join token",
        RequestKind::ResolveToken
        | RequestKind::Login
        | RequestKind::ReadTokenSecret
        | RequestKind::JwtLogin => "an authentication request",
    }
}

/// Checks the content of a request whose kind the peer may send.
fn may_ask(caller: Option<Peer>, request: &PeerRequest) -> Result<(), Forbidden> {
    let kind = PeerKind::of(caller);
    match request {
        PeerRequest::ReportChecksum(report) if caller.is_none_or(|peer| peer.id != report.id) => {
            Err(Forbidden::ForeignChecksum(kind))
        }
        PeerRequest::ReportProblems { agent, .. }
            if kind != PeerKind::Server && caller.is_none_or(|peer| peer.id != *agent) =>
        {
            Err(Forbidden::ForeignProblems)
        }
        PeerRequest::AnswerSurvey { answer, .. } if !may_act_for(caller, answer.agent) => {
            Err(Forbidden::ForeignAnswer)
        }
        PeerRequest::Propose { command, reach } => {
            may_reach(kind, *reach)?;
            may_propose(caller, command)
        }
        PeerRequest::CheckPermissions { reach, .. } => may_reach(kind, *reach),
        PeerRequest::ReadIndex { heartbeats, reach } => {
            may_reach(kind, *reach)?;
            let may = caller.is_some() && heartbeats.iter().all(|it| may_renew(caller, *it));
            if may { Ok(()) } else { Err(Forbidden::ForeignHeartbeat(kind)) }
        }
        _ => Ok(()),
    }
}

/// Allows `Forwarding::Leader` to servers only. The requests of edges and relays are forwarded by
/// the agent that receives them.
fn may_reach(kind: PeerKind, reach: Forwarding) -> Result<(), Forbidden> {
    match reach {
        Forwarding::Leader if kind != PeerKind::Server => Err(Forbidden::LeaderOnly(kind)),
        Forwarding::Leader | Forwarding::Cluster => Ok(()),
    }
}

/// Returns whether a peer may send a heartbeat. Every member may renew any lease or session.
fn may_renew(caller: Option<Peer>, heartbeat: Heartbeat) -> bool {
    match heartbeat {
        Heartbeat::Presence(id) => may_act_for(caller, id),
        Heartbeat::Lease(_) | Heartbeat::LeaseLeft(_) | Heartbeat::Session(_) => {
            PeerKind::of(caller).is_member()
        }
    }
}

/// Relays forward what the agents below them report about themselves, and servers what any does.
fn may_act_for(caller: Option<Peer>, agent: NodeId) -> bool {
    match PeerKind::of(caller) {
        PeerKind::Server | PeerKind::Relay => true,
        PeerKind::Edge => caller.is_some_and(|peer| peer.id == agent),
        PeerKind::Unauthenticated | PeerKind::Candidate => false,
    }
}

/// Which peers may propose a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CommandPermission {
    /// Registrations that agents make for applications.
    Members,
    /// Requests of clients, whose permissions are checked when the command is applied. Only a
    /// server may state an authenticated identity, or propose such a command for the cluster
    /// itself.
    Clients,
    /// An agent's reports about itself. Servers and relays forward such reports.
    OwnMember(NodeId),
    /// Requests of operators, which servers propose.
    Servers,
    /// Decisions of the leader, which no peer may propose.
    Leader,
}

fn permission_for(command: &Command) -> CommandPermission {
    match command {
        Command::Catalog(_) => CommandPermission::Members,
        Command::Put(_)
        | Command::DeleteRange(_)
        | Command::Kv(_)
        | Command::EtcdTxn(_)
        | Command::ConsulTxn(_)
        | Command::Compact(_)
        | Command::LeaseGrant { .. }
        | Command::LeaseRevoke(_)
        | Command::SessionCreate(_)
        | Command::SessionDestroy(_)
        | Command::Account(_)
        | Command::QueryPut { .. }
        | Command::QueryDelete(_)
        | Command::EventFire(_)
        | Command::Autopilot { .. }
        | Command::Acl(_)
        | Command::BackupSaved(_)
        | Command::Alarm { .. } => CommandPermission::Clients,
        // The caller checks the inner command instead. A nested wrapper is rejected.
        Command::OnBehalfOf(_) => CommandPermission::Leader,
        Command::UpdateMember { id, .. }
        | Command::Slot(id, _)
        | Command::Rotation(RotationCommand::Move(id, _))
        | Command::Name(
            NameCommand::Claim { id, .. }
            | NameCommand::Write { id, .. }
            | NameCommand::FencedWrite { id, .. },
        ) => CommandPermission::OwnMember(*id),
        Command::AddMember(_)
        | Command::Name(
            NameCommand::Join(_)
            | NameCommand::LoginJoin(..)
            | NameCommand::Exclude(_)
            | NameCommand::ExcludeName(_)
            | NameCommand::Readmit(_)
            | NameCommand::NamedTokenPut(_)
            | NameCommand::ReportRival { .. }
            | NameCommand::TokenPut { .. },
        )
        | Command::RemoveMember(_)
        | Command::Settings(_)
        | Command::Rotation(
            RotationCommand::Begin(_) | RotationCommand::Finish(_) | RotationCommand::Reseal(_),
        )
        | Command::Datacenter(_)
        | Command::Capacity(..)
        | Command::RaiseFeatureLevel(_)
        | Command::TokenPut(_)
        | Command::PolicyTokenPut { .. }
        | Command::TokenRetire(_)
        | Command::Stage { .. }
        | Command::StageKeys(_)
        | Command::Unstage(_)
        | Command::Close(..)
        | Command::ImportEtcd { .. }
        | Command::Restore { .. } => CommandPermission::Servers,
        Command::Replace(replacement) => match replacement.source {
            remora_state::ReplacementSource::Survivor(_) => CommandPermission::Leader,
            _ => CommandPermission::Servers,
        },
        Command::Bootstrap(_)
        | Command::LeaseExpire { .. }
        | Command::LeaseExpireGrant { .. }
        | Command::Link(_)
        | Command::SessionExpire { .. }
        | Command::LockDelayEnd { .. }
        | Command::MarkAgentFailed { .. }
        | Command::RemoveFailedAgent { .. }
        | Command::PruneHistory { .. }
        | Command::Recover { .. }
        | Command::Checkpoint
        | Command::MajorityCapacity(_)
        | Command::CompactForQuota => CommandPermission::Leader,
    }
}

/// Returns whether an edge or a relay may propose a command without naming a caller.
pub fn is_own(command: &Command) -> bool {
    permission_for(command) != CommandPermission::Clients
}

fn may_propose(caller: Option<Peer>, command: &Command) -> Result<(), Forbidden> {
    let kind = PeerKind::of(caller);
    let (inner, client) = match command {
        Command::OnBehalfOf(on_behalf) => (&on_behalf.command, Some(&on_behalf.caller)),
        command => (command, None),
    };
    // Servers verify a client's credentials. Other agents forward the credentials themselves.
    let is_authenticated = |by: &Caller| matches!(by, Caller::User { .. } | Caller::TokenHash(_));
    if client.is_some_and(is_authenticated) && kind != PeerKind::Server {
        return Err(Forbidden::AuthenticatedCaller(kind));
    }
    let may = match permission_for(inner) {
        CommandPermission::Members => kind.is_member(),
        CommandPermission::Clients => {
            kind == PeerKind::Server || (kind.is_member() && client.is_some())
        }
        CommandPermission::OwnMember(id) => may_act_for(caller, id),
        CommandPermission::Servers => kind == PeerKind::Server,
        CommandPermission::Leader => false,
    };
    if may { Ok(()) } else { Err(Forbidden::Command(kind)) }
}

/// Checks whether a peer may report what the request says of members and their nodes, according to
/// this agent's state. Servers may report anything.
pub fn may_report(
    caller: Option<Peer>,
    state: &State,
    request: &PeerRequest,
) -> Result<(), Forbidden> {
    let Some(peer) = caller.filter(|peer| peer.role != Role::Server) else { return Ok(()) };
    let is_server = |id| state.member(id).is_some_and(|member| member.role == Role::Server);
    let violation = match request {
        PeerRequest::Propose { command: Command::Catalog(ops), .. }
            if !concerns_own_node(peer, state, ops) =>
        {
            Forbidden::ForeignNode
        }
        PeerRequest::Propose { command: Command::OnBehalfOf(on_behalf), .. }
            if !may_client_request(state, &on_behalf.command) =>
        {
            Forbidden::ClientAsAgent
        }
        PeerRequest::AnswerSurvey { answer, .. } if is_server(answer.agent) => {
            Forbidden::ForeignAnswer
        }
        PeerRequest::ReadHistory { .. } if !state.may_hold_all(peer.id) => Forbidden::History,
        PeerRequest::Propose { command, .. } if contact(command).is_some_and(is_server) => {
            Forbidden::ServerAddresses
        }
        PeerRequest::ReadIndex { heartbeats, .. }
            if heartbeats.iter().any(
                |heartbeat| matches!(heartbeat, Heartbeat::Presence(id) if is_server(*id)),
            ) =>
        {
            Forbidden::ServerHeartbeat
        }
        _ => return Ok(()),
    };
    Err(violation)
}

/// Returns the member whose addresses or keys a command updates.
fn contact(command: &Command) -> Option<NodeId> {
    match command {
        Command::UpdateMember { id, .. } | Command::Rotation(RotationCommand::Move(id, _)) => {
            Some(*id)
        }
        Command::OnBehalfOf(on_behalf) => contact(&on_behalf.command),
        _ => None,
    }
}

/// Returns whether all operations concern a single node: the peer's own or, if the peer is a relay,
/// that of any edge or relay. An external node is no agent's own, whatever its name.
fn concerns_own_node(peer: Peer, state: &State, ops: &[CatalogOp]) -> bool {
    let Some(node) = ops.first().map(CatalogOp::node) else { return true };
    let owner = match peer.role {
        Role::Relay => state.member_named(node.as_str()).filter(|member| member.role.follows()),
        _ => state.member(peer.id).filter(|member| member.name.folded() == node),
    };
    let owner = owner.filter(|_| state.check_not_external(node.as_str()).is_ok());
    owner.is_some_and(|owner| {
        ops.iter().all(|op| match op {
            CatalogOp::PutNode(def) if def.agent != Some(owner.id) => false,
            op => op.node() == node,
        })
    })
}

/// Returns whether a client may request this command. A client may not register checks as if an
/// agent had registered them, because that agent would run them. It may not change which agent owns
/// a node either.
fn may_client_request(state: &State, command: &Command) -> bool {
    let keeps_owner = |def: &NodeDef| {
        let known = state.node(Folded::new(&def.name).as_str()).and_then(|row| row.def.agent);
        def.agent.is_none() || def.agent == known
    };
    match command {
        Command::Catalog(ops) => ops.iter().all(|op| match op {
            CatalogOp::PutNode(def) => keeps_owner(def),
            CatalogOp::PutInstance { source, .. } | CatalogOp::PutCheck { source, .. } => {
                *source == Source::Catalog
            }
            _ => true,
        }),
        Command::ConsulTxn(ops) => ops.iter().all(|op| match op {
            ConsulTxnOp::Node(_, RowOp::Set(def) | RowOp::Cas(def, _)) => keeps_owner(def),
            _ => true,
        }),
        _ => true,
    }
}
