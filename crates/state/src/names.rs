//! Which process holds each agent's name, and which service names an agent may register.
//!
//! Copies of a data directory have the same member id and certificate. So a name is held by a
//! *run*: a random number that each process draws at its start. A rival cannot tell a live holder
//! from one that has just crashed. It writes a challenge, which the holder sees in its replica and
//! answers. All of this is in the log, so every server decides alike, under any leader.
//!
//! This costs nothing while no name is contested. The holder has 3 s to answer, so an agent that
//! restarts after a crash registers that much later.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use remora_access::table_diff::{changed, put_row, puts};
use remora_model::{
    AclId, ClusterTime, Feature, Folded, Health, Index, Member, NodeId, Source, TokenId, limits,
};

use super::State;
use super::catalog::agent_health::LEFT;
use super::command::{Admission, CatalogOp, CommandRejected, TokenPut};
use super::topic::{Topic, Touch};

/// Time in which the holder of a name must answer a challenge. It covers a change of the holder's
/// upstream, and is what a restart after a crash takes.
pub const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(3);
/// From this TTL on, as that of a sync, the health of a node does not tell whether its agent runs.
pub const LONG_PRESENCE_TTL: Duration = Duration::from_hours(1);
/// Timeout of a challenge for an agent that has just joined. It has to receive the state first.
const FIRST_CLAIM_TIMEOUT: Duration = Duration::from_secs(10);

/// The only services that an agent may register.
pub type ServiceNames = Arc<[Folded]>;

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
}

/// The record of an agent that an operator has removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exclusion {
    pub index: Index,
    /// Its id, if it was a server.
    pub server: Option<NodeId>,
}

/// The rights of an edge that joins without a join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinGrant {
    pub policies: Arc<[AclId]>,
    pub services: ServiceNames,
}

/// The process that holds a member's name. A member without this row has the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameClaim {
    /// `None` until the agent has claimed the name, and for servers.
    pub run: Option<u128>,
    /// The index and the time at which the holder last claimed the name.
    pub index: Index,
    pub confirmed: ClusterTime,
    /// True if the holder has stopped cleanly.
    pub released: bool,
    pub challenge: Option<Challenge>,
    /// The other agents that have asked for the name, the latest last.
    pub rivals: Vec<Rival>,
}

/// A challenge that the holder has not answered yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Challenge {
    /// It counts only in this term: an election may have kept the holder from answering.
    pub term: u64,
    pub expires: ClusterTime,
}

/// An agent that has asked for a name which another one holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rival {
    /// Its run, or its nonce if it is not a member.
    pub key: u128,
    pub addr: IpAddr,
    /// When it last asked.
    pub seen: ClusterTime,
    /// True if the holder has answered since the rival first asked.
    pub refused: bool,
}

impl NameClaim {
    /// Returns true if the holder has answered a challenge of this rival.
    pub fn has_refused(&self, key: u128) -> bool {
        self.rivals.iter().any(|rival| rival.key == key && rival.refused)
    }

    pub(super) fn challenge_timeout(&self) -> Duration {
        if self.run.is_some() { CHALLENGE_TIMEOUT } else { FIRST_CLAIM_TIMEOUT }
    }

    pub(super) fn record(&mut self, rival: Rival) {
        self.rivals.retain(|known| known.key != rival.key);
        if self.rivals.len() >= limits::NAME_RIVALS {
            self.rivals.remove(0);
        }
        self.rivals.push(rival);
    }
}

/// One row put (`Some`) or deleted (`None`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NameChange {
    Claim(NodeId, Option<Arc<NameClaim>>),
    MemberServices(NodeId, Option<ServiceNames>),
    /// Servers only; not replicated to edges.
    TokenServices(TokenId, Option<ServiceNames>),
    /// The join token that a member last joined with. Servers only, from feature level 5 on.
    MemberToken(NodeId, Option<TokenId>),
    /// Whether every member that joined with this token has a `MemberToken` row: true for the tokens
    /// created from feature level 5 on. Servers only.
    TokenTracked(TokenId, bool),
    /// The index at which a member was lost. The row is deleted with that of the lost member. Servers
    /// only, from feature level 7 on.
    LostAt(NodeId, Index),
    /// Servers only, from `Feature::Exclusion` on.
    Exclusion(Folded, Option<Exclusion>),
    /// The index at which a token was created, if any name was excluded then. The row is deleted
    /// with `TokenTracked`. Servers only.
    TokenCreated(TokenId, Index),
}

/// The version of the claims that a task has last seen. The default has none.
#[derive(Default)]
pub struct SeenClaims(OrdMap<NodeId, Arc<NameClaim>>);

impl SeenClaims {
    pub fn is_released(&self, id: NodeId) -> bool {
        self.0.get(&id).is_some_and(|claim| claim.released)
    }
}

/// The tables of claims, of service limits, and of the tokens that members joined with.
#[derive(Clone, Default)]
pub(super) struct Names {
    pub claims: OrdMap<NodeId, Arc<NameClaim>>,
    pub member_services: OrdMap<NodeId, ServiceNames>,
    pub token_services: OrdMap<TokenId, ServiceNames>,
    pub member_tokens: OrdMap<NodeId, TokenId>,
    pub tracked_tokens: OrdSet<TokenId>,
    /// Has only lost members, and none that was lost below feature level 7.
    pub lost_at: OrdMap<NodeId, Index>,
    pub exclusions: OrdMap<Folded, Exclusion>,
    pub token_indexes: OrdMap<TokenId, Index>,
}

impl Names {
    pub fn apply(&mut self, change: &NameChange, touch: &mut Touch) {
        match change {
            NameChange::Claim(id, row) => {
                put_row(&mut self.claims, id, row.as_ref());
                touch.topics.insert(Topic::Claims);
            }
            NameChange::MemberServices(id, row) => {
                put_row(&mut self.member_services, id, row.as_ref());
                touch.topics.insert(Topic::Policies(*id));
            }
            NameChange::TokenServices(id, row) => {
                put_row(&mut self.token_services, id, row.as_ref());
            }
            NameChange::MemberToken(id, token) => {
                put_row(&mut self.member_tokens, id, token.as_ref());
            }
            NameChange::TokenTracked(id, true) => _ = self.tracked_tokens.insert(*id),
            NameChange::TokenTracked(id, false) => {
                self.tracked_tokens.remove(id);
                self.token_indexes.remove(id);
            }
            NameChange::TokenCreated(id, index) => _ = self.token_indexes.insert(*id, *index),
            NameChange::Exclusion(name, row) => {
                _ = put_row(&mut self.exclusions, name, row.as_ref())
            }
            NameChange::LostAt(id, index) => _ = self.lost_at.insert(*id, *index),
        }
    }

    /// Returns the rows that all agents have.
    pub fn shared_rows(&self) -> impl Iterator<Item = NameChange> {
        let claims = puts(&self.claims, NameChange::Claim);
        claims.chain(puts(&self.member_services, NameChange::MemberServices))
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

    /// Returns true if the member is an edge or relay that has stopped cleanly. A server is
    /// expected to return until it is removed.
    pub fn has_left(&self, member: &Member) -> bool {
        // Below `Feature::Names`, only a check of the node tells.
        let has_said_so = || {
            self.checks_on_node(&member.name.folded()).any(|row| {
                row.source == Source::System && row.status == Health::Critical && row.output == LEFT
            })
        };
        member.role.follows()
            && self.claim(member.id).map_or_else(has_said_so, |claim| claim.released)
    }

    /// Fails if a node with this name was registered through the catalog API, and has no agent.
    /// A mirror of a Consul agent's node is the exception.
    pub fn check_not_external(&self, name: &str) -> Result<(), CommandRejected> {
        let services = self.member_named(name).and_then(|member| self.member_services(member.id));
        self.check_not_external_for(name, services)
    }

    /// Like [`State::check_not_external`], for an agent that is limited to `services`, if any.
    pub(crate) fn check_not_external_for(
        &self,
        name: &str,
        services: Option<&ServiceNames>,
    ) -> Result<(), CommandRejected> {
        match self.node(name) {
            Some(row) if row.def.agent.is_none() && !self.may_take_over(row, services) => {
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
