//! Commands that decide which process holds an agent's name.

use std::net::IpAddr;
use std::sync::Arc;

use remora_access::Denied;
use remora_model::{ClusterTime, Feature, Folded, Health, Member, NodeId, Source};

use super::change_set::ChangeSet;
use super::{catalog, exclusions, join_tokens, members, service_limit};
use crate::State;
use crate::catalog::agent_health::PRESENCE_CHECK;
use crate::change::Change;
use crate::claims::{CHALLENGE_TIMEOUT, Challenge, NameChange, NameClaim, Rival};
use crate::command::{Admission, CatalogOp, CommandRejected, Outcome};
use crate::names::{JoinGrant, LONG_PRESENCE_TTL, NameCommand};
use crate::service_limit::ServiceLimit;

type Decision = Result<Outcome, CommandRejected>;

pub(super) fn evaluate(
    change_set: &mut ChangeSet<'_>,
    term: u64,
    command: &NameCommand,
) -> Decision {
    let base = change_set.base();
    base.require_level(Feature::Names.level())?;
    let seen = change_set.stamp();
    let rival = |key: u128, addr: IpAddr| Rival { key, addr, seen, refused: false };
    match command {
        NameCommand::Join(admission) => join(change_set, term, admission, None),
        NameCommand::LoginJoin(admission, grant) => join(change_set, term, admission, Some(grant)),
        NameCommand::Claim { id, run, addr } => claim(change_set, term, *id, rival(*run, *addr)),
        NameCommand::Write { id, run, ops, releases } => {
            write(change_set, (*id, *run), ops, *releases)
        }
        NameCommand::FencedWrite { id, run, claimed, ops, releases } => {
            if claim_of(base, *id).index != *claimed {
                let member = base.member(*id).ok_or(CommandRejected::NoMember(*id))?;
                return Err(CommandRejected::name_held(member));
            }
            write(change_set, (*id, *run), ops, *releases)
        }
        NameCommand::ReportRival { id, addr } => {
            base.member(*id).ok_or(CommandRejected::NoMember(*id))?;
            let mut row = claim_of(base, *id);
            row.record(Rival { refused: true, ..rival(0, *addr) });
            put(change_set, *id, row);
            Ok(Outcome::Done)
        }
        NameCommand::Exclude(id) => exclusions::exclude(change_set, *id),
        NameCommand::ExcludeName(name) => exclusions::exclude_name(change_set, name),
        NameCommand::Readmit(name) => Ok(exclusions::readmit(change_set, name)),
        NameCommand::NamedTokenPut(named) => join_tokens::put_named(change_set, named),
        NameCommand::TokenPut { token, policies, services } => {
            service_limit::put_token(change_set, token, policies.as_ref(), services)
        }
    }
}

fn join(
    change_set: &mut ChangeSet<'_>,
    term: u64,
    admission: &Admission,
    grant: Option<&JoinGrant>,
) -> Decision {
    let base = change_set.base();
    // This comes first, so that only an agent which may join can challenge a holder.
    let admitted = members::add(change_set, admission, grant)?;
    let holder = base.member_named(admission.name.as_str());
    let is_retry = holder.is_some_and(|holder| {
        holder.nonce == admission.nonce && claim_of(base, holder.id).run.is_none()
    });
    if is_retry {
        return Ok(admitted);
    }
    // Not the new state: there, admission has removed the instances that the token does not allow.
    let limit = match grant {
        Some(grant) => ServiceLimit::of_names(&grant.services),
        None => admission.token.map(|token| base.limit_of_token(token)).unwrap_or_default(),
    };
    base.check_not_external_for(admission.name.as_str(), limit)?;
    if grant.is_some() {
        base.check_no_host(admission.name.as_str())?;
    }
    let Some(holder) = holder else { return Ok(admitted) };
    let (key, addr) = (admission.nonce, admission.peer_addr.ip());
    let rival = Rival { key, addr, seen: change_set.stamp(), refused: false };
    if let Some((row, outcome)) = contest(base, holder, term, rival) {
        change_set.discard();
        put(change_set, holder.id, row);
        return Ok(outcome);
    }
    // After the contest, which tells the servers of a conflict with a live holder.
    if grant.is_none() {
        service_limit::check_replacement(base, holder, admission, limit)?;
    }
    forget(change_set, holder.id);
    Ok(admitted)
}

impl State {
    /// Fails if the node is that of an agent with a join token. Whoever creates a pod chooses its name,
    /// which must not cost a restarting host its node.
    pub fn check_no_host(&self, name: &str) -> Result<(), CommandRejected> {
        let owner = self.member_named(name).or_else(|| self.lost_member_named(name));
        let host =
            owner.filter(|owner| !self.has_joined_by_login(owner.id) && self.node(name).is_some());
        host.map_or(Ok(()), |host| Err(CommandRejected::name_held(host)))
    }

    /// Returns whether the member is a pod that has joined with its service account. Its name is
    /// then `POD.NAMESPACE`. Only servers know that.
    pub fn has_joined_by_login(&self, id: NodeId) -> bool {
        // The token of an old member is not recorded, but a login always limits the services.
        self.token_of(id).is_none() && self.member_services(id).is_some()
    }
}

fn claim(change_set: &mut ChangeSet<'_>, term: u64, id: NodeId, claimant: Rival) -> Decision {
    let base = change_set.base();
    let agent = base.agent(id).filter(|agent| agent.role.follows());
    let agent = agent.ok_or(CommandRejected::NoMember(id))?;
    let mut row = claim_of(base, id);
    if row.run != Some(claimant.key) {
        base.check_not_external(agent.name.as_str())?;
    }
    if row.run.is_some_and(|run| run != claimant.key) {
        if let Some((row, outcome)) = contest(base, agent, term, claimant) {
            put(change_set, id, row);
            return Ok(outcome);
        }
        row = NameClaim::default();
    }
    row.run = Some(claimant.key);
    row.index = change_set.index();
    row.confirmed = change_set.stamp();
    row.challenge = None;
    for rival in &mut row.rivals {
        rival.refused = true;
    }
    put(change_set, id, row);
    Ok(Outcome::Done)
}

/// Decides on a rival's request for the holder's name. Returns `None` if the rival gets the name.
/// Otherwise returns the holder's new row and the answer. Unlike other rejections, this one changes
/// a row, from which every server learns of the conflict.
fn contest(
    state: &State,
    holder: &Member,
    term: u64,
    rival: Rival,
) -> Option<(NameClaim, Outcome)> {
    let mut row = claim_of(state, holder.id);
    if row.released || has_failed(state, holder.id, &row) {
        return None;
    }
    let refused = row.has_refused(rival.key);
    row.record(Rival { refused, ..rival });
    // This rival is not the holder's successor after a crash. It waits until the holder's node
    // fails, so a short pause or a slow network does not cost the holder its name.
    if refused && is_alive(state, holder.id, &row, rival.seen) {
        return Some((row, Outcome::Refused(CommandRejected::name_held(holder))));
    }
    match row.challenge.as_ref().filter(|challenge| challenge.term == term) {
        Some(challenge) if challenge.expires <= rival.seen => return None,
        Some(_) => {}
        None => {
            let expires = rival.seen.plus(row.challenge_timeout());
            row.challenge = Some(Box::new(Challenge { term, expires }));
        }
    }
    Some((row, Outcome::Challenged(holder.id)))
}

/// Returns true if the holder's node has failed since the holder last claimed the name.
fn has_failed(state: &State, holder: NodeId, row: &NameClaim) -> bool {
    let nodes = state.nodes_of_agent(holder);
    let mut checks = nodes.filter_map(|node| state.check(node, PRESENCE_CHECK));
    checks.any(|check| check.status == Health::Critical && check.modified > row.index)
}

/// Returns true if the leader would soon notice the holder's failure, or the holder has just answered.
fn is_alive(state: &State, holder: NodeId, row: &NameClaim, now: ClusterTime) -> bool {
    let is_monitored = |ttl| ttl < LONG_PRESENCE_TTL || !state.supports(Feature::Rechallenge);
    state.living_agent(holder).is_some_and(|it| is_monitored(it.ttl))
        || now.since(row.confirmed) < CHALLENGE_TIMEOUT
}

fn write(
    change_set: &mut ChangeSet<'_>,
    (id, run): (NodeId, u128),
    ops: &[CatalogOp],
    releases: bool,
) -> Decision {
    let base = change_set.base();
    let member = base.member(id).ok_or(CommandRejected::NoMember(id))?;
    let row = claim_of(base, id);
    if row.run != Some(run) {
        return Err(CommandRejected::name_held(member));
    }
    let node = member.name.folded();
    let is_own = |op: &CatalogOp| match op {
        CatalogOp::PutNode(def) if def.agent != Some(id) => false,
        op => op.node() == node,
    };
    if !ops.iter().all(is_own) {
        return Err(Denied::Permission.into());
    }
    catalog::apply_op(change_set, ops)?;
    if releases {
        // An agent whose apps go on leaves its node in service.
        let state = change_set.state();
        let have_ended = !state.is_alive(member) || state.has_stopped_check(&node);
        remove_if_empty(change_set, &node);
        put(change_set, id, NameClaim { released: true, challenge: None, ..row });
        if have_ended && base.supports(Feature::EndedApps) {
            change_set.push(Change::Name(NameChange::AppsEnded(id)));
        }
    }
    Ok(Outcome::Done)
}

/// Removes a node that has nothing which its agent's next run would need. It would only be a critical
/// check that nobody can fix.
pub(super) fn remove_if_empty(change_set: &mut ChangeSet<'_>, node: &Folded) {
    let state = change_set.state();
    if state.instances_on_node(node).next().is_none()
        && state.sessions_on(node).next().is_none()
        && state.checks_on_node(node).all(|row| row.source == Source::System)
    {
        catalog::remove_node(change_set, node);
    }
}

fn claim_of(state: &State, id: NodeId) -> NameClaim {
    state.claim(id).map(|row| NameClaim::clone(row)).unwrap_or_default()
}

fn put(change_set: &mut ChangeSet<'_>, id: NodeId, row: NameClaim) {
    change_set.push(Change::Name(NameChange::Claim(id, Some(Arc::new(row)))));
}

/// Removes a member's claim, if it has one.
pub(super) fn forget(change_set: &mut ChangeSet<'_>, id: NodeId) {
    if change_set.state().claim(id).is_some() {
        change_set.push(Change::Name(NameChange::Claim(id, None)));
    }
}
