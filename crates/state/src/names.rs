//! Which process holds each agent's name, and which service names an agent may register.
//!
//! Copies of a data directory have the same member id and certificate. So a name is held by a
//! *run*: a random number that each process draws at its start. A rival cannot tell a live holder
//! from one that has just crashed. It writes a challenge, which the holder sees in its replica and
//! answers. All of this is in the log, so every server decides alike, under any leader.
//!
//! This costs nothing while no name is contested. The holder has 3 s to answer, so an agent that
//! restarts after a crash registers that much later.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use remora_access::table_diff::changed;
use remora_model::{
    AclId, Feature, Folded, Health, Index, Member, NodeId, NodeName, Source, TokenId,
};

use super::State;
use super::catalog::agent_health::{LEFT, STOPPED_CHECK, stopped_check};
use super::command::{Admission, CatalogOp, CommandRejected, TokenPut};
use super::service_limit::ServiceLimit;

pub use super::claims::{
    CHALLENGE_TIMEOUT, Challenge, Exclusion, NameChange, NameClaim, Rival, ServiceNames,
};

/// From this TTL on, as that of a sync, the health of a node does not tell whether its agent runs.
pub const LONG_PRESENCE_TTL: Duration = Duration::from_hours(1);

/// A command about names. Valid from `Feature::Names` on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NameCommand {
    /// Like `Command::AddMember`, unless a live agent or an external node has the name.
    Join(Admission),
    /// Claims the name of an edge or relay for a process. From the holder, it answers a challenge.
    Claim { id: NodeId, run: u128, addr: IpAddr },
    /// Changes the node of an edge or relay, if this process holds its name. With `releases` the
    /// process stops, and gives up the name.
    Write { id: NodeId, run: u128, ops: Vec<CatalogOp>, releases: bool },
    /// Records that an agent at `addr` was refused the name of a server.
    ReportRival { id: NodeId, addr: IpAddr },
    /// Creates a join token for edges that may register only these services.
    TokenPut { token: TokenPut, policies: Option<Arc<[AclId]>>, services: ServiceNames },
    /// Like `Write`, but only if `claimed` is still the index of the claim. So by claiming its name
    /// again, a process cancels its writes that are still on their way. Valid from
    /// `Feature::FencedWrite` on.
    FencedWrite { id: NodeId, run: u128, claimed: Index, ops: Vec<CatalogOp>, releases: bool },
    /// Like `Join`, for an edge whose login a server has verified. Valid from `Feature::LoginJoin` on.
    LoginJoin(Admission, JoinGrant),
    /// Keeps a member from joining again. An edge or relay is also removed.
    Exclude(NodeId),
    /// Lets an excluded name join again.
    Readmit(Folded),
    /// Keeps a name that no agent has from joining. Valid from `Feature::ExcludeName` on.
    ExcludeName(NodeName),
    /// Creates a join token of any kind. Valid from `Feature::NamedTokens` on.
    NamedTokenPut(Box<NamedTokenPut>),
}

/// A join token with all its options.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedTokenPut {
    pub token: TokenPut,
    pub policies: Option<Arc<[AclId]>>,
    pub services: Option<ServiceNames>,
    pub name: Option<Arc<str>>,
    /// The only server that the token admits, from `Feature::ServerTokens` on. If that is a member,
    /// it counts as having joined with the new token. A running server never presents a token that
    /// it is given, but needs it once it loses its log.
    pub server: Option<Folded>,
}

/// The rights of an edge that joins without a join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinGrant {
    pub policies: Arc<[AclId]>,
    pub services: ServiceNames,
}

/// The version of the claims that a task has last seen. The default has none.
#[derive(Default)]
pub struct SeenClaims(OrdMap<NodeId, Arc<NameClaim>>);

impl SeenClaims {
    pub fn is_released(&self, id: NodeId) -> bool {
        self.0.get(&id).is_some_and(|claim| claim.released)
    }
}

impl State {
    /// Returns true if the cluster's feature level has claims of names.
    pub fn has_claims(&self) -> bool {
        self.supports(Feature::Names)
    }

    /// Returns true if an operator has removed an agent of this name. Only servers know that.
    pub fn is_excluded(&self, name: &Folded) -> bool {
        self.names.exclusions.contains_key(name)
    }

    /// Returns the excluded names in order. Only servers know them.
    pub fn excluded_names(&self) -> impl Iterator<Item = &Folded> {
        self.names.exclusions.keys()
    }

    pub fn claim(&self, id: NodeId) -> Option<&Arc<NameClaim>> {
        self.names.claims.get(&id)
    }

    pub fn seen_claims(&self) -> SeenClaims {
        SeenClaims(self.names.claims.clone())
    }

    /// Returns the members whose claims differ from `seen`, and advances it to this state. The time
    /// depends on the changes, not on the number of claims. They change when `Topic::Claims` wakes.
    pub fn take_changed_claims(&self, seen: &mut SeenClaims) -> Vec<NodeId> {
        let old = std::mem::replace(&mut seen.0, self.names.claims.clone());
        changed(&old, &seen.0).map(|(id, _)| *id).collect()
    }

    /// Returns the only services that an agent may register, or `None` if it may register any.
    pub fn member_services(&self, id: NodeId) -> Option<&ServiceNames> {
        self.names.member_services.get(&id)
    }

    /// Returns the limit that a join token gives to its edges, if this is a server's state.
    pub fn token_services(&self, id: TokenId) -> Option<&ServiceNames> {
        self.names.token_services.get(&id)
    }

    /// Returns the name of a join token, if it has one and this is a server's state.
    pub fn token_name(&self, id: TokenId) -> Option<&Arc<str>> {
        self.names.token_names.get(&id)
    }

    /// Returns the names of the agents that last joined with each token, in order. That includes
    /// lost members, and removed servers whose token is remembered. Only servers know this.
    pub fn members_by_token(&self) -> BTreeMap<TokenId, BTreeSet<Folded>> {
        let mut members: BTreeMap<TokenId, BTreeSet<Folded>> = BTreeMap::new();
        for (id, token) in &self.names.member_tokens {
            members.entry(*token).or_default().extend(self.agent(*id).map(|it| it.name.folded()));
        }
        for (name, (_, token)) in &self.names.former_servers {
            members.entry(*token).or_default().insert(name.clone());
        }
        members
    }

    /// Returns the join token with which an agent has last joined, if that is recorded.
    pub fn token_of(&self, id: NodeId) -> Option<TokenId> {
        self.names.member_tokens.get(&id).copied()
    }

    /// Returns true if the member is an edge or relay that has stopped cleanly. A server is
    /// expected to return until it is removed.
    pub fn has_left(&self, member: &Member) -> bool {
        // Below `Feature::Names`, only a check of the node tells.
        let has_said_so = || {
            self.checks_on_node(&member.name.folded()).any(|row| {
                row.source == Source::System
                    && row.status == Health::Critical
                    && &*row.output == LEFT
            })
        };
        member.role.follows()
            && self.claim(member.id).map_or_else(has_said_so, |claim| claim.released)
    }

    /// Returns true if the member has left or was drained before its stop, or has stopped with the app
    /// that it ran. Only servers know that.
    pub fn have_apps_ended(&self, id: NodeId) -> bool {
        self.names.apps_ended.contains(&id)
    }

    pub(crate) fn has_stopped_check(&self, node: &Folded) -> bool {
        self.check(node, STOPPED_CHECK).is_some_and(|check| check.status == Health::Critical)
    }

    /// Returns the former members that were removed for their silence after `index`. Only servers
    /// know when that was.
    pub fn members_lost_after(&self, index: Index) -> impl Iterator<Item = &Arc<Member>> {
        let later = self.names.lost_at.iter().filter(move |(_, at)| **at > index);
        later.filter_map(|(id, _)| self.lost_member(*id))
    }

    /// Returns true if the agent is a member that has neither stopped nor failed.
    pub fn is_running(&self, agent: &Member) -> bool {
        self.member(agent.id).is_some()
            && !self.has_left(agent)
            && !self.is_failed(&agent.name.folded())
    }

    /// Returns what the leader writes before it expires an agent that has stopped cleanly, if that
    /// would remove instances. Their apps may still run, but to upstreams a removal looks like a
    /// deregistration, after which they close their connections. With this check, the node first
    /// fails for `limits::AGENT_RESTART_GRACE`, which tells them the reason.
    pub fn expiry_notice(&self, agent: NodeId) -> Option<CatalogOp> {
        let node = self.nodes_of_agent(agent).next()?;
        let is_needed = self.supports(Feature::LateWithdrawal)
            && self.claim(agent).is_some_and(|claim| claim.released)
            && self.check(node, STOPPED_CHECK).is_none()
            && self.instances_on_node(node).any(|row| row.source == Source::Config);
        is_needed.then(|| CatalogOp::PutCheck {
            node: node.clone(),
            def: stopped_check(),
            status: Health::Passing,
            output: LEFT.to_owned(),
            source: Source::System,
        })
    }

    /// Fails if a node with this name was registered through the catalog API, and has no agent.
    /// A mirror of a Consul agent's node is the exception.
    pub fn check_not_external(&self, name: &str) -> Result<(), CommandRejected> {
        let limit = self.member_named(name).map(|member| self.limit_of_member(member.id));
        self.check_not_external_for(name, limit.unwrap_or_default())
    }

    /// Like [`State::check_not_external`], for an agent with this limit.
    pub(crate) fn check_not_external_for(
        &self,
        name: &str,
        limit: ServiceLimit<'_>,
    ) -> Result<(), CommandRejected> {
        match self.node(name) {
            Some(row) if row.def.agent.is_none() && !self.may_take_over(row, limit) => {
                Err(CommandRejected::ExternalNode(row.def.name.clone()))
            }
            _ => Ok(()),
        }
    }
}

impl CommandRejected {
    /// Returns the rejection for a rival of this member.
    pub fn name_held(holder: &Member) -> CommandRejected {
        CommandRejected::NameHeld { name: holder.name.clone(), addr: holder.peer_addr.ip() }
    }
}
