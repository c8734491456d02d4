//! The rows and tables of names: claims, exclusions and service limits. `names` has the protocol.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use remora_access::table_diff::{put_row, puts};
use remora_model::{ClusterTime, Folded, Index, NodeId, TokenId, limits};

use crate::topic::{Topic, Touch};

/// Time in which the holder of a name must answer a challenge. It covers a change of the holder's
/// upstream, and is what a restart after a crash takes.
pub const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout of a challenge for an agent that has just joined. It has to receive the state first.
const FIRST_CLAIM_TIMEOUT: Duration = Duration::from_secs(10);

/// The only services that an agent may register.
pub type ServiceNames = Arc<[Folded]>;

/// The record of an agent that an operator has removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exclusion {
    pub index: Index,
    /// Its id, if it was a server.
    pub server: Option<NodeId>,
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
    /// Boxed, because every agent holds the claims of all others, and few are ever contested.
    pub challenge: Option<Box<Challenge>>,
    /// The other agents that have asked for the name, the latest last.
    pub rivals: Box<[Rival]>,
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
        let mut rivals = std::mem::take(&mut self.rivals).into_vec();
        rivals.retain(|known| known.key != rival.key);
        if rivals.len() >= limits::NAME_RIVALS {
            rivals.remove(0);
        }
        rivals.push(rival);
        self.rivals = rivals.into();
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
    /// The row is deleted with `TokenTracked`. Servers only, from `Feature::NamedTokens` on.
    TokenName(TokenId, Arc<str>),
    /// The id and the token of a removed server, until a server joins under its name. The row is
    /// deleted with the token. Servers only, from `Feature::ReturningServers` on.
    FormerServer(Folded, Option<(NodeId, TokenId)>),
    /// The only server that a token admits. The row is deleted with `TokenTracked`. Servers only,
    /// from `Feature::ServerTokens` on.
    TokenServer(TokenId, Folded),
    /// The token's policies also decide what its agents register. The row is deleted with
    /// `TokenTracked`. Servers only, from `Feature::RegistrationByPolicy` on.
    TokenRegistersByPolicy(TokenId),
    /// Whether a member has joined with such a token.
    MemberRegistersByPolicy(NodeId, bool),
    /// A member's apps have ended with its clean stop. The row lasts as long as its claim is released.
    /// Servers only, from `Feature::EndedApps` on.
    AppsEnded(NodeId),
    /// The last removed agent whose host may hold this token, which admits any server. The row is
    /// deleted with the token. Servers only, from `Feature::ServerTokens` on.
    TokenLeftBehind(TokenId, Folded),
    /// The token with which an excluded agent had joined. The row is deleted with the exclusion. Servers
    /// only, from `Feature::ServerTokens` on.
    ExcludedToken(Folded, TokenId),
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
    pub token_names: OrdMap<TokenId, Arc<str>>,
    pub former_servers: OrdMap<Folded, (NodeId, TokenId)>,
    pub token_servers: OrdMap<TokenId, Folded>,
    pub tokens_by_policy: OrdSet<TokenId>,
    /// A set, as a map for the sake of `table_diff`.
    pub members_by_policy: OrdMap<NodeId, ()>,
    pub apps_ended: OrdSet<NodeId>,
    pub tokens_left_behind: OrdMap<TokenId, Folded>,
    pub excluded_tokens: OrdMap<Folded, TokenId>,
}

impl Names {
    pub fn apply(&mut self, change: &NameChange, touch: &mut Touch) {
        match change {
            NameChange::Claim(id, row) => {
                put_row(&mut self.claims, id, row.as_ref());
                if row.as_ref().is_none_or(|claim| !claim.released) {
                    self.apps_ended.remove(id);
                }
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
                self.token_names.remove(id);
                self.token_servers.remove(id);
                self.tokens_by_policy.remove(id);
            }
            NameChange::TokenServer(id, name) => _ = self.token_servers.insert(*id, name.clone()),
            NameChange::TokenRegistersByPolicy(id) => _ = self.tokens_by_policy.insert(*id),
            NameChange::MemberRegistersByPolicy(id, applies) => {
                put_row(&mut self.members_by_policy, id, applies.then_some(&()));
                touch.topics.insert(Topic::Policies(*id));
            }
            NameChange::TokenCreated(id, index) => _ = self.token_indexes.insert(*id, *index),
            NameChange::Exclusion(name, row) => {
                put_row(&mut self.exclusions, name, row.as_ref());
                self.excluded_tokens.remove(name);
            }
            NameChange::ExcludedToken(name, id) => {
                self.excluded_tokens.insert(name.clone(), *id);
            }
            NameChange::TokenName(id, name) => _ = self.token_names.insert(*id, name.clone()),
            NameChange::FormerServer(name, row) => {
                put_row(&mut self.former_servers, name, row.as_ref());
            }
            NameChange::AppsEnded(id) => _ = self.apps_ended.insert(*id),
            NameChange::TokenLeftBehind(id, name) => {
                self.tokens_left_behind.insert(*id, name.clone());
            }
            NameChange::LostAt(id, index) => _ = self.lost_at.insert(*id, *index),
        }
    }

    /// Returns the claims and the lists of services, which all agents have.
    pub fn shared_rows(&self) -> impl Iterator<Item = NameChange> {
        let claims = puts(&self.claims, NameChange::Claim);
        claims.chain(puts(&self.member_services, NameChange::MemberServices))
    }
}
