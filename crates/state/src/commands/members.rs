//! Commands on members.

use std::net::SocketAddr;
use std::sync::Arc;

use remora_model::{Feature, Folded, Member, NodeId, Role, limits};

use super::change_set::{ChangeSet, change_identity};
use super::{acl, catalog, join_tokens, names, service_limit};
use crate::State;
use crate::change::Change;
use crate::claims::NameChange;
use crate::command::{Admission, ClusterBootstrap, CommandRejected, Outcome};
use crate::names::JoinGrant;
use crate::rows::{Identity, Settings};

/// The id of the cluster's first member. It is fixed, because the Raft log must name the member
/// before the first command is applied.
const FIRST_MEMBER: NodeId = NodeId(1);

pub(super) fn bootstrap(
    change_set: &mut ChangeSet<'_>,
    founding: &ClusterBootstrap,
) -> Result<Outcome, CommandRejected> {
    if change_set.state().is_bootstrapped() {
        return Err(CommandRejected::Founded);
    }
    change_set.push(Change::Identity(Identity {
        cluster: founding.cluster,
        lineage: founding.lineage,
        level: founding.founder.level,
        next_node: FIRST_MEMBER.0 + 1,
        settings: founding.settings.clone(),
        root: founding.trust.root,
        founding: join_tokens::founding(&founding.trust),
        restored: 0,
    }));
    join_tokens::add_offline(change_set, founding, FIRST_MEMBER);
    change_set.push(Change::Member(FIRST_MEMBER, Some(member(FIRST_MEMBER, &founding.founder))));
    if let Some(command) = &founding.acl {
        acl::change(change_set, command)?;
    }
    Ok(Outcome::Admitted { id: FIRST_MEMBER, cluster: founding.cluster })
}

/// Admits an agent with the rights of its join token, or with `grant`.
pub(super) fn add(
    change_set: &mut ChangeSet<'_>,
    admission: &Admission,
    grant: Option<&JoinGrant>,
) -> Result<Outcome, CommandRejected> {
    check_feature_level(change_set, admission.level)?;
    let known = member_by_nonce(change_set.state(), admission).cloned();
    match (grant, admission.role) {
        (None, _) => join_tokens::check(change_set, admission, known.as_deref())?,
        (Some(_), Role::Edge) => {}
        (Some(_), asked) => return Err(CommandRejected::TokenRole { token: Role::Edge, asked }),
    }
    if known.is_none() {
        change_set.base().check_exclusion(admission, None)?;
    }
    free_name(change_set, admission, known.as_ref().map(|known| known.id))?;
    let id = if let Some(known) = known {
        if known.name.folded() != admission.name.folded() {
            remove_nodes_of(change_set, known.id);
        }
        known.id
    } else {
        let mut identity = change_set.state().identity.clone();
        let id = NodeId(identity.next_node);
        identity.next_node += 1;
        change_set.push(Change::Identity(identity));
        id
    };
    put(change_set, member(id, admission));
    join_tokens::forget_former_server(change_set, admission);
    if let Some(JoinGrant { policies, services }) = grant {
        join_tokens::forget(change_set, id);
        change_set.push(Change::MemberPolicies(id, Some(policies.clone())));
        service_limit::give(change_set, id, Some(services));
    } else if let Some(token) = admission.token {
        join_tokens::give(change_set, id, token);
        service_limit::give(change_set, id, change_set.base().token_services(token));
    }
    Ok(Outcome::Admitted { id, cluster: change_set.state().identity.cluster })
}

/// Returns the member that is joining again. An agent can't become a server this way, nor stop
/// being one: the token of an edge must not change the role of a server.
fn member_by_nonce<'a>(state: &'a State, admission: &Admission) -> Option<&'a Arc<Member>> {
    let follows = admission.role.follows();
    let nonce = admission.nonce;
    let agents =
        || state.agent_nonces.iter_from(|it| it < nonce).take_while(|it| it.nonce == nonce);
    let members = agents().filter_map(|agent| state.member(agent.id));
    let mut all = members.chain(agents().filter_map(|agent| state.lost_member(agent.id)));
    all.find(|member| member.role.follows() == follows && member.nonce == nonce)
}

/// Makes sure that no other member has the name. An edge has no persistent state, so its newer
/// incarnation replaces the old one. A server is removed only by the leader once it is known to be
/// gone, never by another agent that claims its name.
fn free_name(
    change_set: &mut ChangeSet<'_>,
    admission: &Admission,
    own: Option<NodeId>,
) -> Result<(), CommandRejected> {
    let name = admission.name.as_str();
    if let Some(lost) = change_set.state().lost_member_named(name).map(|lost| lost.id)
        && Some(lost) != own
    {
        change_set.push(Change::Lost(lost, None));
        forget(change_set, lost);
    }
    match change_set.state().member_named(name).cloned() {
        Some(namesake) if Some(namesake.id) == own => Ok(()),
        Some(namesake) if namesake.role.follows() => {
            change_set.push(Change::Member(namesake.id, None));
            forget(change_set, namesake.id);
            Ok(())
        }
        Some(_) => Err(CommandRejected::NameTaken(admission.name.clone())),
        None => Ok(()),
    }
}

fn remove_nodes_of(change_set: &mut ChangeSet<'_>, agent: NodeId) {
    let nodes: Vec<Folded> = change_set.state().nodes_of_agent(agent).cloned().collect();
    for node in nodes {
        catalog::remove_node(change_set, &node);
    }
}

fn member(id: NodeId, admission: &Admission) -> Member {
    Member {
        id,
        name: admission.name.clone(),
        role: admission.role,
        peer_addr: admission.peer_addr,
        client_urls: admission.client_urls.as_slice().into(),
        nonce: admission.nonce,
        version: admission.version.as_str().into(),
        level: admission.level,
    }
}

/// Stores a member, and removes it from the former members if it was one.
fn put(change_set: &mut ChangeSet<'_>, member: Member) {
    let id = member.id;
    if change_set.state().lost.contains_key(&id) {
        change_set.push(Change::Lost(id, None));
    }
    if change_set.state().members.get(&id).is_none_or(|known| **known != member) {
        change_set.push(Change::Member(id, Some(member)));
    }
}

/// Removes an edge or relay that sent no heartbeat for too long, but remembers it so that it may
/// rejoin. Its certificate may still be valid by then while its join token isn't. Its URLs and
/// release are cleared, because it reports them again when it returns.
pub(super) fn mark_lost(change_set: &mut ChangeSet<'_>, member: &Member) {
    let (client_urls, version) = Default::default();
    let lost = Member { client_urls, version, ..member.clone() };
    change_set.push(Change::Member(member.id, None));
    change_set.push(Change::Lost(member.id, Some(lost)));
    names::forget(change_set, member.id);
    if change_set.base().supports(Feature::LostAt) {
        let index = change_set.index();
        change_set.push(Change::Name(NameChange::LostAt(member.id, index)));
    }
    if change_set.state().lost.len() > limits::LOST_MEMBERS
        && let Some(evicted) = find_longest_lost(change_set.state())
    {
        change_set.push(Change::Lost(evicted, None));
        forget(change_set, evicted);
    }
}

/// Members that were lost below `Feature::LostAt` have no index. They come first, by id, which is
/// also the order in which earlier releases evict them.
fn find_longest_lost(state: &State) -> Option<NodeId> {
    // Both tables are ordered by id, so one pass joins them.
    let mut indexes = state.names.lost_at.iter().peekable();
    let members = state.lost.keys().map(|id| {
        let row = indexes.next_if(|(other, _)| *other == id);
        (row.map(|(_, index)| *index), *id)
    });
    members.min().map(|(_, id)| id)
}

/// Removes all further rows of an agent that is no longer known.
fn forget(change_set: &mut ChangeSet<'_>, id: NodeId) {
    names::forget(change_set, id);
    service_limit::forget(change_set, id);
    join_tokens::forget(change_set, id);
    super::rotation::forget(change_set, id);
}

/// The new addresses and release of a member.
pub(super) struct MemberUpdate<'a> {
    pub peer_addr: SocketAddr,
    pub client_urls: &'a [String],
    pub version: &'a str,
    pub level: u32,
}

pub(super) fn update(
    change_set: &mut ChangeSet<'_>,
    id: NodeId,
    update: &MemberUpdate<'_>,
) -> Result<Outcome, CommandRejected> {
    let known = change_set.state().agent(id).cloned().ok_or(CommandRejected::NoMember(id))?;
    check_feature_level(change_set, update.level)?;
    let updated = Member {
        peer_addr: update.peer_addr,
        client_urls: update.client_urls.into(),
        version: update.version.into(),
        level: update.level,
        ..Member::clone(&known)
    };
    put(change_set, updated);
    Ok(Outcome::Done)
}

/// Rejects an agent whose release doesn't support the feature level in force.
fn check_feature_level(change_set: &mut ChangeSet<'_>, spoken: u32) -> Result<(), CommandRejected> {
    let current = change_set.state().identity.level;
    if spoken < current { Err(CommandRejected::Outdated { spoken, current }) } else { Ok(()) }
}

/// Raises the feature level. Checks the servers again, because one with a lower level may have
/// joined since the command was proposed.
pub(super) fn raise_feature_level(
    change_set: &mut ChangeSet<'_>,
    level: u32,
) -> Result<Outcome, CommandRejected> {
    let current = change_set.state().identity.level;
    if level < current || change_set.state().servers().any(|member| member.level < level) {
        return Err(CommandRejected::Level { asked: level, current });
    }
    let derives_quota = (current + 1..=level).contains(&Feature::MajorityQuota.level());
    change_identity(change_set, |identity| {
        identity.level = level;
        // Earlier levels have stored the default like an operator's setting.
        if derives_quota && identity.settings.quota == limits::QUOTA {
            identity.settings.quota = Settings::AUTO_QUOTA;
        }
    })
}

pub(super) fn remove(
    change_set: &mut ChangeSet<'_>,
    id: NodeId,
) -> Result<Outcome, CommandRejected> {
    let state = change_set.state();
    let gone = match (state.member(id), state.lost_member(id)) {
        (Some(_), _) => Change::Member(id, None),
        (None, Some(_)) => Change::Lost(id, None),
        (None, None) => return Err(CommandRejected::NoMember(id)),
    };
    remove_nodes_of(change_set, id);
    change_set.push(gone);
    join_tokens::remember_server(change_set, id);
    forget(change_set, id);
    Ok(Outcome::Done)
}
