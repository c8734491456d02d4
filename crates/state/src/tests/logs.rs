//! Generates logs of any feature level, for the properties that need no model. They also have the
//! commands that were added after level 1. Restores and imports have their own properties.

use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::subsequence;

use remora_model::{AclId, ClusterTime, Digest, Folded, NodeId, NodeName, Role, TokenId};

use super::commands::{
    ADDRESSES, NODES, admission, agent, catalog_op, command, key, lease, level, one_of, session_id,
    token_put, value,
};
use super::links::{link_row, update_link};
use super::{TestStore, founder, majority_quota};
use crate::names::{JoinGrant, NameCommand, NamedTokenPut, ServiceNames};
use crate::rotation::{MovedAgent, RotationCommand};
use crate::{Admission, Capacity, CatalogOp, Command, KvCommand, LinkRow, SlotCommand};

/// The edge that half of the logs begin with. Random commands seldom join, claim and write in order.
const EDGE: NodeId = NodeId(2);
const EDGE_NAME: &str = NODES[1];
const EDGE_RUN: u128 = 1;

/// The commands after a cluster's bootstrap, with the cluster times of their proposals.
#[derive(Debug, Clone)]
pub struct Log {
    /// The feature level of the bootstrap.
    pub level: u32,
    pub commands: Vec<(ClusterTime, Command)>,
}

impl Log {
    pub fn replay(self) -> TestStore {
        let mut store = TestStore::founded_at(self.level);
        for (stamp, command) in self.commands {
            store.apply(stamp, command);
        }
        store
    }
}

/// Drops the commands that cannot enter a log at this feature level.
pub fn valid_at(
    level: u32,
    mut commands: Vec<(ClusterTime, Command)>,
) -> Vec<(ClusterTime, Command)> {
    commands.retain(|(_, command)| command.min_level() <= level);
    commands
}

pub fn log() -> impl Strategy<Value = Log> {
    log_at(level())
}

pub fn log_at(level: impl Strategy<Value = u32>) -> impl Strategy<Value = Log> {
    log_of(level, vec(any_command(), 0..60))
}

/// For properties that examine the whole state after each command.
pub fn short_log() -> impl Strategy<Value = Log> {
    log_of(level(), vec(any_command(), 0..40))
}

pub fn log_of(
    level: impl Strategy<Value = u32>,
    commands: impl Strategy<Value = Vec<(ClusterTime, Command)>>,
) -> impl Strategy<Value = Log> {
    (level, any::<bool>(), commands).prop_map(|(level, has_edge, commands)| {
        let mut all = if has_edge { start_edge() } else { Vec::new() };
        all.extend(commands);
        Log { level, commands: valid_at(level, all) }
    })
}

fn start_edge() -> Vec<(ClusterTime, Command)> {
    let name = NodeName::new(EDGE_NAME).unwrap();
    let token = Some(TokenId(2));
    let admission = Admission { name, nonce: 2, role: Role::Edge, token, ..founder() };
    let claim = NameCommand::Claim { id: EDGE, run: EDGE_RUN, addr: ADDRESSES[0] };
    vec![(ClusterTime(0), Command::AddMember(admission)), (ClusterTime(0), Command::Name(claim))]
}

/// Generates a command of any feature level.
pub fn any_command() -> impl Strategy<Value = (ClusterTime, Command)> {
    let newer = prop_oneof![
        2 => lock_command().boxed(),
        3 => join_command().boxed(),
        2 => limited_token().boxed(),
        5 => claim_command().boxed(),
        2 => link_update().boxed(),
        2 => rotation_command().boxed(),
        4 => leader_command().boxed(),
    ];
    // Challenges of names take seconds.
    let stamp = prop_oneof![9 => 0..100u64, 1 => 0..10_000u64].prop_map(ClusterTime);
    prop_oneof![3 => command().boxed(), 1 => (stamp, newer).boxed()]
}

fn lock_command() -> impl Strategy<Value = Command> {
    let expire = (lease(), 0..20u64, 1..3u64)
        .prop_map(|(id, decided, term)| Command::LeaseExpireGrant { id, decided, term });
    let release = (key(), value(), session_id(), (2..8i64, 1..3u64)).prop_map(
        |(key, value, session, acquisition)| {
            let flags = 0;
            Command::Kv(KvCommand::ReleaseAcquisition { key, value, flags, session, acquisition })
        },
    );
    let enter =
        lease().prop_map(|lease| SlotCommand::Enter { lock: "remora/reload/a".into(), lease });
    let slot = (agent(), prop_oneof![enter, lease().prop_map(SlotCommand::Leave)])
        .prop_map(|(agent, command)| Command::Slot(agent, command));
    prop_oneof![expire, release, slot]
}

fn name() -> impl Strategy<Value = NodeName> {
    one_of(&NODES).prop_map(|name| NodeName::new(name).unwrap())
}

/// The ids are those of the policies in `views`.
fn policies() -> impl Strategy<Value = Arc<[AclId]>> {
    subsequence(vec![AclId(8), AclId(9), AclId(10)], 0..3).prop_map(Arc::<[AclId]>::from)
}

fn services() -> impl Strategy<Value = ServiceNames> {
    subsequence(vec![Folded::new("db"), Folded::new("web")], 0..3).prop_map(ServiceNames::from)
}

fn join_command() -> impl Strategy<Value = Command> {
    let login =
        (admission(), policies(), services()).prop_map(|(admission, policies, services)| {
            let admission = Admission { token: None, ..admission };
            NameCommand::LoginJoin(admission, JoinGrant { policies, services })
        });
    let command = prop_oneof![
        4 => admission().prop_map(NameCommand::Join),
        2 => login,
        1 => agent().prop_map(NameCommand::Exclude),
        1 => name().prop_map(NameCommand::ExcludeName),
        1 => name().prop_map(|name| NameCommand::Readmit(name.folded())),
    ];
    command.prop_map(Command::Name)
}

fn limited_token() -> impl Strategy<Value = Command> {
    use proptest::option::of;
    let with_policies = (token_put(), policies())
        .prop_map(|(token, policies)| Command::PolicyTokenPut(token, policies));
    let with_services =
        (token_put(), of(policies()), services()).prop_map(|(token, policies, services)| {
            Command::Name(NameCommand::TokenPut { token, policies, services })
        });
    let named = (token_put(), of(policies()), of(services()), of(name())).prop_map(
        |(token, policies, services, server)| {
            let name = Some("named".into());
            let server = server.map(|server| server.folded());
            let put = NamedTokenPut { token, policies, services, name, server };
            Command::Name(NameCommand::NamedTokenPut(Box::new(put)))
        },
    );
    prop_oneof![with_policies, with_services, named]
}

/// Generates the claims of names, and the writes that they guard.
fn claim_command() -> impl Strategy<Value = Command> {
    let claim = (claimant(), one_of(&ADDRESSES)).prop_map(|((id, run), addr)| NameCommand::Claim {
        id,
        run,
        addr,
    });
    let report =
        (agent(), one_of(&ADDRESSES)).prop_map(|(id, addr)| NameCommand::ReportRival { id, addr });
    let ops = vec(catalog_op().prop_map(move_to_edge), 0..4);
    let fence = proptest::option::of(2..5u64);
    let write = (claimant(), ops, prop::bool::weighted(0.3), fence).prop_map(
        |((id, run), ops, releases, fence)| match fence {
            Some(claimed) => NameCommand::FencedWrite { id, run, claimed, ops, releases },
            None => NameCommand::Write { id, run, ops, releases },
        },
    );
    prop_oneof![3 => claim, 1 => report, 6 => write].prop_map(Command::Name)
}

fn claimant() -> impl Strategy<Value = (NodeId, u128)> {
    prop_oneof![3 => Just((EDGE, EDGE_RUN)), 1 => Just((EDGE, 2)), 1 => (agent(), 1..3u128)]
}

/// An edge may write only its own node.
fn move_to_edge(mut op: CatalogOp) -> CatalogOp {
    match &mut op {
        CatalogOp::PutNode(def) => {
            def.name = EDGE_NAME.into();
            def.agent = Some(EDGE);
        }
        CatalogOp::PutInstance { node, .. }
        | CatalogOp::PutCheck { node, .. }
        | CatalogOp::Report { node, .. }
        | CatalogOp::RemoveNode(node)
        | CatalogOp::RemoveInstance { node, .. }
        | CatalogOp::RemoveCheck { node, .. } => *node = Folded::new(EDGE_NAME),
    }
    op
}

/// Generates a change of a link's catalog, or now and then its removal.
pub fn link_update() -> impl Strategy<Value = Command> {
    (catalog_op(), 0..60_u32).prop_map(|(mut op, die)| {
        if let CatalogOp::PutNode(def) = &mut op {
            def.agent = None;
        }
        let row = (die > 0).then(|| LinkRow { position: u32::from(die == 1), ..link_row() });
        update_link(vec![op], row)
    })
}

/// Generates one of two roots that a `TestStore` does not begin with.
fn root() -> impl Strategy<Value = Digest> {
    prop_oneof![4 => Just(Digest([8; 32])), 1 => Just(Digest([9; 32]))]
}

fn rotation_command() -> impl Strategy<Value = Command> {
    let report = (1..3u64, root()).prop_map(|(id, root)| {
        RotationCommand::Move(NodeId(id), MovedAgent { root, keys: vec![Digest([1; 32])] })
    });
    let begin = root().prop_map(RotationCommand::Begin);
    let finish = root().prop_map(RotationCommand::Finish);
    prop_oneof![begin, report, finish].prop_map(Command::Rotation)
}

/// Generates what servers record about themselves. Their capacities hold any generated state.
fn leader_command() -> impl Strategy<Value = Command> {
    let capacity = (agent(), 1..3u64).prop_map(|(server, gib)| {
        let size = gib << 30;
        Command::Capacity(server, Capacity { memory: size, volume: size, available: size })
    });
    let majority =
        (1..3u64).prop_map(|gib| Command::MajorityCapacity(majority_quota::capacity(gib << 30)));
    prop_oneof![
        1 => capacity,
        1 => majority,
        1 => one_of(&["dc1", "east"]).prop_map(|name| Command::Datacenter(name.into())),
        1 => (1..3u64).prop_map(Command::BackupSaved),
        // The two steps of an upgrade.
        2 => Just(Command::AddMember(founder())),
        2 => level().prop_map(Command::RaiseFeatureLevel),
    ]
}
