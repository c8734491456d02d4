//! Authorization of requests between agents: every request by every kind of agent.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use remora_access::{AclCommand, Caller, UserCommand};
use remora_model::{
    AclId, Applied, CheckDef, CheckKind, ClusterTime, Digest, Folded, Health, KeyRange, LeaseId,
    NodeId, NodeName, Role, Source, TokenId,
};
use remora_rpc::{NotHandled, Peer, RpcChannel};
use remora_state::rotation::{MovedAgent, RotationCommand};
use remora_state::{
    Admission, Alarm, AlarmKind, CatalogOp, ClusterBootstrap, Command, ConsulTxnOp, DeleteRange,
    HistoryQuery, KvCommand, NodeDef, Outcome, Proposal, Put, RowOp, Settings, SnapshotScope,
    State, TokenDef, TokenPut, Trust,
};

use crate::peer::authorization::{PeerKind, decode_permitted, may_open, may_report, may_serve};
use crate::peer::messages::admin::AdminRequest;
use crate::peer::messages::auth::{AuthorityBundle, Secret};
use crate::peer::messages::checksum::{ChecksumReport, StateChecksum};
use crate::peer::messages::join::JoinRequest;
use crate::peer::messages::{self, Forwarding, Heartbeat, PeerInfo, PeerRequest};
use crate::peer::survey::{Survey, SurveyAnswer, SurveyId};

const ME: NodeId = NodeId(7);
const OTHER: NodeId = NodeId(8);
const KINDS: [PeerKind; 5] = [
    PeerKind::Unauthenticated,
    PeerKind::Candidate,
    PeerKind::Edge,
    PeerKind::Relay,
    PeerKind::Server,
];
const CHANNELS: [RpcChannel; 8] = [
    RpcChannel::Raft,
    RpcChannel::Snapshot,
    RpcChannel::Control,
    RpcChannel::Replication,
    RpcChannel::Join,
    RpcChannel::Export,
    RpcChannel::Client,
    RpcChannel::Passthrough,
];

fn peer(kind: PeerKind) -> Option<Peer> {
    match kind {
        PeerKind::Unauthenticated => None,
        PeerKind::Candidate => Some(Peer { id: NodeId(0), role: Role::Server }),
        PeerKind::Edge => Some(Peer { id: ME, role: Role::Edge }),
        PeerKind::Relay => Some(Peer { id: ME, role: Role::Relay }),
        PeerKind::Server => Some(Peer { id: ME, role: Role::Server }),
    }
}

fn may_ask(
    caller: Option<Peer>,
    channel: RpcChannel,
    request: &PeerRequest,
) -> Result<(), NotHandled> {
    decode_permitted(caller, channel, &messages::encode(request)).map(drop)
}

fn admission() -> Admission {
    Admission {
        name: NodeName::new("a").unwrap(),
        nonce: 1,
        role: Role::Edge,
        peer_addr: ([127, 0, 0, 1], 1).into(),
        client_urls: Vec::new(),
        version: String::new(),
        level: 1,
        token: None,
    }
}

fn contact(id: NodeId) -> Command {
    let peer_addr = ([127, 0, 0, 1], 1).into();
    let (client_urls, version) = (Vec::new(), String::new());
    Command::UpdateMember { id, peer_addr, client_urls, version, level: 1 }
}

/// Returns the commands with which an agent reports about itself.
fn reports(id: NodeId) -> [Command; 2] {
    let moved = MovedAgent { root: Digest([1; 32]), keys: Vec::new() };
    [contact(id), Command::Rotation(RotationCommand::Move(id, moved))]
}

/// Returns one of each command, grouped by purpose. A new variant does not compile until it is in a
/// group.
fn commands() -> [(&'static str, Vec<Command>); 5] {
    let applications = vec![
        Command::Put(Put {
            key: Bytes::from_static(b"k"),
            value: Bytes::new(),
            lease: LeaseId::NONE,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        }),
        Command::DeleteRange(DeleteRange {
            range: KeyRange::one(Bytes::from_static(b"k")),
            prev_kv: false,
        }),
        Command::Kv(KvCommand::DeleteTree { prefix: Bytes::new() }),
        Command::Compact(1),
        Command::LeaseGrant { id: LeaseId(1), ttl: Duration::from_secs(1) },
        Command::LeaseRevoke(LeaseId(1)),
        Command::Account(UserCommand::Enable),
        Command::Acl(AclCommand::Disable),
        Command::Alarm { alarm: Alarm { kind: AlarmKind::Corrupt, member: ME }, on: true },
    ];
    let agents = vec![Command::Catalog(Vec::new())];
    let def = TokenDef { id: TokenId(1), role: Role::Edge, public: Bytes::new() };
    let operators = vec![
        Command::AddMember(admission()),
        Command::RemoveMember(ME),
        Command::Settings(Settings::default()),
        Command::RaiseFeatureLevel(2),
        Command::TokenPut(TokenPut { def, ttl: None, uses: None }),
        Command::TokenRetire(TokenId(1)),
        Command::Stage { id: 1, offset: 0, bytes: Bytes::new() },
        Command::StageKeys(Box::new(remora_state::KeyBatch {
            id: 1,
            offset: 0,
            rows: Vec::new(),
            pending: 0,
        })),
        Command::Unstage(1),
        Command::Close(remora_state::CloseOn::Start, Box::default()),
        Command::Restore { id: 1, lineage: 1 },
        Command::Replace(Box::new(remora_state::Replacement {
            source: remora_state::ReplacementSource::Backup(1),
            lineage: 1,
            safeguards: remora_state::Safeguards::default(),
        })),
        Command::ImportEtcd { id: 1, lineage: 1, force: true },
        Command::Rotation(RotationCommand::Begin(Digest([1; 32]))),
        Command::Rotation(RotationCommand::Finish(Digest([1; 32]))),
        Command::Rotation(RotationCommand::Reseal(Vec::new())),
    ];
    let leader = vec![
        Command::Bootstrap(ClusterBootstrap {
            cluster: 1,
            lineage: 1,
            settings: Settings::default(),
            founder: admission(),
            trust: Trust::default(),
            acl: None,
        }),
        Command::LeaseExpire { ids: Vec::new(), term: 1 },
        Command::LeaseExpireGrant { id: LeaseId(1), decided: 1, term: 1 },
        Command::Link(Box::new(remora_state::LinkUpdate {
            name: "dc2".into(),
            term: 1,
            ops: Vec::new(),
            row: None,
        })),
        Command::MarkAgentFailed { nodes: Vec::new(), term: 1 },
        Command::RemoveFailedAgent { nodes: Vec::new(), term: 1 },
        Command::PruneHistory { tombstones: ClusterTime(0), history: ClusterTime(0) },
        Command::Recover { survivor: ME, lineage: 1 },
        Command::Checkpoint,
        Command::CompactForQuota,
    ];
    let own = [reports(ME), reports(OTHER)].concat();
    [
        ("applications", applications),
        ("agents", agents),
        ("operators", operators),
        ("leader", leader),
        ("own", own),
    ]
}

/// Returns a state with server s1, edge e2, relay r3 and edge e4, whose names contain their ids,
/// and with the server's node.
fn cluster() -> State {
    let member = |name: &str, role| Admission {
        name: NodeName::new(name).unwrap(),
        nonce: name.as_bytes()[1].into(),
        role,
        level: remora_state::LEVEL,
        ..admission()
    };
    let mut state = State::new(SnapshotScope::Server);
    let founding = ClusterBootstrap {
        cluster: 1,
        lineage: 1,
        settings: Settings::default(),
        founder: member("s1", Role::Server),
        trust: Trust::default(),
        acl: None,
    };
    let others = [("e2", Role::Edge), ("r3", Role::Relay), ("e4", Role::Edge)];
    let others = others.map(|(name, role)| Command::AddMember(member(name, role)));
    let node = Command::Catalog(vec![node("s1", Some(1))]);
    for command in [Command::Bootstrap(founding)].into_iter().chain(others).chain([node]) {
        let at = Applied { term: 1, index: state.applied().index + 1 };
        let (outcome, changes) = state.apply(at, &Proposal { stamp: ClusterTime(1), command });
        assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
        state.apply_changes(&changes);
    }
    state
}

fn node(name: &str, agent: Option<u64>) -> CatalogOp {
    CatalogOp::PutNode(NodeDef {
        name: name.into(),
        agent: agent.map(NodeId),
        uuid: Box::default(),
        address: "127.0.0.1".into(),
        tagged_addresses: Default::default(),
        meta: Default::default(),
        presence_ttl: Duration::ZERO,
    })
}

fn check(node: &str, source: Source) -> CatalogOp {
    let def = CheckDef::new("c", "c", CheckKind::Static);
    let (node, status, output) = (Folded::new(node), Health::Passing, String::new());
    CatalogOp::PutCheck { node, def, status, output, source }
}

/// Returns which of edge e2, relay r3 and server s1 may send a request.
fn permitted_senders(request: &PeerRequest) -> String {
    let state = cluster();
    let peers = [('e', 2, Role::Edge), ('r', 3, Role::Relay), ('s', 1, Role::Server)];
    let may = |id, role| may_report(Some(Peer { id: NodeId(id), role }), &state, request).is_ok();
    peers.into_iter().filter(|(_, id, role)| may(*id, *role)).map(|(name, ..)| name).collect()
}

#[test]
fn agents_report_only_their_own_nodes_and_relays_also_those_of_followers() {
    let gone = |node: &str| CatalogOp::RemoveNode(Folded::new(node));
    let api = |node| check(node, Source::Api);
    for (ops, expected) in [
        (vec![], "ers"),
        (vec![node("e2", Some(2)), api("e2"), gone("e2")], "ers"),
        (vec![node("e4", Some(4)), api("e4")], "rs"),
        (vec![api("r3")], "rs"),
        (vec![api("s1")], "s"),
        (vec![api("e2"), api("s1")], "s"),
        (vec![gone("s1")], "s"),
        (vec![api("nobodys")], "s"),
        // An agent may not assign its node to another agent.
        (vec![node("e2", Some(1))], "s"),
        (vec![node("e2", None)], "s"),
    ] {
        let request = proposal(&Command::Catalog(ops), Forwarding::Cluster);
        assert_eq!(permitted_senders(&request), expected, "{request:?}");
    }
    for (id, expected) in [(1, "s"), (2, "ers")] {
        for command in reports(NodeId(id)) {
            assert_eq!(permitted_senders(&proposal(&command, Forwarding::Cluster)), expected);
            assert_eq!(
                permitted_senders(&proposal(&command.by(Caller::Nobody), Forwarding::Cluster)),
                expected
            );
        }
        let heartbeats = vec![Heartbeat::Lease(LeaseId(1)), Heartbeat::Presence(NodeId(id))];
        assert_eq!(
            permitted_senders(&PeerRequest::ReadIndex { heartbeats, reach: Forwarding::Cluster }),
            expected
        );
    }
}

/// An agent runs the checks that it has registered itself.
#[test]
fn a_client_cannot_register_a_check_that_an_agent_would_run() {
    let put = |name: &str, agent| match node(name, agent) {
        CatalogOp::PutNode(def) => ConsulTxnOp::Node(Folded::new(name), RowOp::Set(def)),
        _ => unreachable!("it is a node"),
    };
    for (command, expected) in [
        (Command::Catalog(vec![node("new", None), check("new", Source::Catalog)]), "ers"),
        (Command::Catalog(vec![node("s1", Some(1)), check("s1", Source::Catalog)]), "ers"),
        (Command::Catalog(vec![CatalogOp::RemoveNode(Folded::new("s1"))]), "ers"),
        (Command::Catalog(vec![check("s1", Source::Api)]), "s"),
        (Command::Catalog(vec![check("s1", Source::Config)]), "s"),
        (Command::Catalog(vec![check("e2", Source::Api)]), "s"),
        (Command::Catalog(vec![node("s1", Some(2))]), "s"),
        (Command::ConsulTxn(vec![put("s1", None), put("new", None)]), "ers"),
        (Command::ConsulTxn(vec![put("s1", Some(2))]), "s"),
    ] {
        for caller in [Caller::Nobody, Caller::UnresolvedToken("t".into())] {
            let request = proposal(&command.clone().by(caller), Forwarding::Cluster);
            assert_eq!(permitted_senders(&request), expected, "{request:?}");
        }
    }
}

fn secret() -> Secret {
    Secret(zeroize::Zeroizing::new("s".to_owned()))
}

fn proposal(command: &Command, reach: Forwarding) -> PeerRequest {
    PeerRequest::Propose { command: command.clone(), reach }
}

#[test]
fn each_command_is_permitted_only_to_its_kinds_of_peer() {
    let may = |kind, command: &Command| {
        may_ask(peer(kind), RpcChannel::Control, &proposal(command, Forwarding::Cluster)).is_ok()
    };
    for (group, all) in commands() {
        for command in &all {
            for kind in KINDS {
                let expected = match (group, kind) {
                    (_, PeerKind::Unauthenticated | PeerKind::Candidate) | ("leader", _) => false,
                    (_, PeerKind::Server) | ("agents", _) | ("own", PeerKind::Relay) => true,
                    ("own", PeerKind::Edge) => reports(ME).contains(command),
                    _ => false,
                };
                assert_eq!(may(kind, command), expected, "{kind:?}: {command:?}");
            }
        }
    }
    // On behalf of a client: only servers may state an authenticated identity.
    let user = Caller::User { name: "root".into(), generation: None };
    let holder = Caller::TokenHash(Digest([1; 32]));
    let callers =
        [Caller::Nobody, Caller::UnresolvedToken("t".into()), Caller::InvalidToken, user, holder];
    for (group, all) in commands() {
        for (command, caller) in all.iter().flat_map(|command| {
            callers.iter().map(move |caller| (command.clone().by(caller.clone()), caller))
        }) {
            for kind in KINDS {
                let proved = matches!(caller, Caller::User { .. } | Caller::TokenHash(_));
                let expected = match (group, kind) {
                    (_, PeerKind::Unauthenticated | PeerKind::Candidate) | ("leader", _) => false,
                    (_, PeerKind::Server) => true,
                    _ if proved => false,
                    ("agents" | "applications", _) | ("own", PeerKind::Relay) => true,
                    ("own", PeerKind::Edge) => matches!(
                        &command,
                        Command::OnBehalfOf(on_behalf) if reports(ME).contains(&on_behalf.command)
                    ),
                    _ => false,
                };
                assert_eq!(may(kind, &command), expected, "{kind:?}: {command:?}");
            }
        }
    }
    let put = &commands()[0].1[0];
    for kind in KINDS {
        let may =
            may_ask(peer(kind), RpcChannel::Control, &proposal(put, Forwarding::Leader)).is_ok();
        assert_eq!(may, kind == PeerKind::Server, "{kind:?} asks the leader alone");
    }
}

#[test]
fn a_forbidden_request_is_not_decoded() {
    let proposal = messages::encode(&proposal(&Command::Checkpoint, Forwarding::Cluster));
    let begun = &proposal[..1];
    for (kind, channel, why) in [
        (
            PeerKind::Unauthenticated,
            RpcChannel::Join,
            "a proposal is not for agents without a certificate",
        ),
        (PeerKind::Edge, RpcChannel::Join, "a proposal is not for the role edge"),
        (PeerKind::Edge, RpcChannel::Control, "not understood"),
    ] {
        let Err(NotHandled(error)) = decode_permitted(peer(kind), channel, begun) else {
            panic!("{kind:?}")
        };
        assert!(error.starts_with(why), "{kind:?}: {error}");
    }
}

#[test]
fn each_request_is_permitted_only_to_its_kinds_of_peer_and_channels() {
    let peer_info = PeerInfo {
        run: 1,
        cluster: 0,
        id: NodeId(0),
        addr: ([127, 0, 0, 1], 1).into(),
        wants_servers: false,
        others: Vec::new(),
        candidate: None,
    };
    let join_request = JoinRequest {
        token: TokenId(1),
        request: Vec::new(),
        admission: admission(),
        proof: Vec::new(),
        capacity: None,
        former: None,
    };
    let beats = |id| PeerRequest::ReadIndex {
        heartbeats: vec![Heartbeat::Presence(id)],
        reach: Forwarding::Cluster,
    };
    let lease = PeerRequest::ReadIndex {
        heartbeats: vec![Heartbeat::Lease(LeaseId(1))],
        reach: Forwarding::Cluster,
    };
    let compare = |id| {
        let (at, sum) = (Applied { term: 1, index: 1 }, StateChecksum { shared: 1, server: 1 });
        PeerRequest::ReportChecksum(ChecksumReport { id, at, sum })
    };
    let login = PeerRequest::Login { name: "root".to_owned(), password: secret() };
    let reveal = PeerRequest::ReadTokenSecret { accessor: AclId(1), token: secret() };
    let query = HistoryQuery::Rows { range: KeyRange::one(Bytes::new()), revision: 1, after: None };
    let promote = AdminRequest::Promote(OTHER);
    let adopt = PeerRequest::AdoptAuthority(AuthorityBundle(Vec::new().into()));
    let id = SurveyId { server: NodeId(1), number: 1 };
    let survey = Survey { id, position: Default::default(), question: Bytes::new() };
    let answer = |agent| PeerRequest::AnswerSurvey {
        answer: SurveyAnswer { survey: id, agent, body: Bytes::new() },
        may_forward: true,
    };
    let permissions = |reach| PeerRequest::CheckPermissions { permissions: Vec::new(), reach };
    let all: [(&str, PeerRequest, &[RpcChannel], &[PeerKind]); 21] = [
        (
            "room",
            PeerRequest::CheckRoom(Default::default()),
            &[RpcChannel::Control],
            &[PeerKind::Server],
        ),
        ("permissions", permissions(Forwarding::Cluster), &[RpcChannel::Control], &KINDS[2..]),
        (
            "permissions at the leader",
            permissions(Forwarding::Leader),
            &[RpcChannel::Control],
            &KINDS[4..],
        ),
        ("survey", PeerRequest::OpenSurvey(survey), &[RpcChannel::Control], &[PeerKind::Server]),
        ("own answer", answer(ME), &[RpcChannel::Control], &KINDS[2..]),
        ("other's answer", answer(OTHER), &[RpcChannel::Control], &KINDS[3..]),
        ("who", PeerRequest::Hello(peer_info), &[RpcChannel::Control, RpcChannel::Join], &KINDS),
        ("join", PeerRequest::Join(Box::new(join_request)), &[RpcChannel::Join], &KINDS),
        ("renew", PeerRequest::Renew { request: Vec::new() }, &[RpcChannel::Join], &KINDS[2..]),
        ("operate", PeerRequest::Admin(promote), &[RpcChannel::Control], &[PeerKind::Server]),
        ("adopt", adopt, &[RpcChannel::Control], &[PeerKind::Server]),
        ("past", PeerRequest::ReadHistory { query, seen: 1 }, &[RpcChannel::Control], &KINDS[2..]),
        ("probe", PeerRequest::CheckReachable(OTHER), &[RpcChannel::Control], &[PeerKind::Server]),
        ("own sum", compare(ME), &[RpcChannel::Control], &[PeerKind::Server]),
        ("other's sum", compare(OTHER), &[RpcChannel::Control], &[]),
        ("own beat", beats(ME), &[RpcChannel::Control], &KINDS[2..]),
        ("other's beat", beats(OTHER), &[RpcChannel::Control], &KINDS[3..]),
        ("lease", lease, &[RpcChannel::Control], &KINDS[2..]),
        ("token", PeerRequest::ResolveToken(secret()), &[RpcChannel::Control], &KINDS[2..]),
        ("login", login, &[RpcChannel::Control], &KINDS[2..]),
        ("reveal", reveal, &[RpcChannel::Control], &KINDS[2..]),
    ];
    for (what, request, purposes, kinds) in &all {
        for channel in CHANNELS {
            for kind in KINDS {
                let expected = purposes.contains(&channel) && kinds.contains(&kind);
                let may = may_ask(peer(kind), channel, request);
                assert_eq!(may.is_ok(), expected, "{what}, {kind:?}, {channel:?}: {may:?}");
            }
        }
    }
}

#[test]
fn connections_are_opened_by_and_to_the_right_kinds() {
    let from: BTreeSet<(usize, usize)> = pairs(may_open);
    // Columns: stranger, candidate, edge, relay, server. Rows: the channels in order.
    let expected = ["....s", "....s", "..ers", "..ers", "scers", "..er.", "..ers", "..er."];
    assert_eq!(from, table(expected));
    let to = pairs(may_serve);
    let expected = ["....s", "....s", "...rs", "...rs", ".c.rs", "...rs", "....s", "...r."];
    assert_eq!(to, table(expected));
}

fn pairs(rule: fn(PeerKind, RpcChannel) -> bool) -> BTreeSet<(usize, usize)> {
    let all = CHANNELS.iter().enumerate().flat_map(|(row, channel)| {
        KINDS.iter().enumerate().map(move |(column, kind)| (row, column, *kind, *channel))
    });
    all.filter(|(.., kind, channel)| rule(*kind, *channel)).map(|(r, c, ..)| (r, c)).collect()
}

fn table(rows: [&str; 8]) -> BTreeSet<(usize, usize)> {
    let cells = rows.iter().enumerate().flat_map(|(row, cells)| {
        cells.chars().enumerate().map(move |(column, cell)| (row, column, cell))
    });
    cells.filter(|(.., cell)| *cell != '.').map(|(row, column, _)| (row, column)).collect()
}
