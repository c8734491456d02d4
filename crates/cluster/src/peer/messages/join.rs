//! What agents exchange to bootstrap or join a cluster.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use remora_identity::{BootstrapPromise, Proof, Sha256};
use remora_model::{AclId, NodeId, NodeName, TokenId};
use remora_state::{Admission, State};

use super::auth::JwtLogin;
use super::denial::Denial;
use crate::peer::error::ProposeError;

/// An agent that can bootstrap a cluster together with others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapCandidate {
    pub name: NodeName,
    /// Distinguishes the agent from another one with the same name. It is as durable as the
    /// promise.
    pub nonce: u128,
    /// The number of pledges needed to bootstrap.
    pub expect: u32,
    pub promise: BootstrapPromise,
}

/// An agent's request to join the cluster.
#[derive(Debug, Serialize, Deserialize)]
pub struct JoinRequest {
    pub token: TokenId,
    /// Certificate signing request for the agent's key: PKCS#10, DER.
    pub request: Vec<u8>,
    pub admission: Admission,
    /// Made with the token's key, over this connection and the agent's key.
    pub proof: Proof,
    /// The largest state that a server can hold. Older releases do not know this field.
    #[serde(deserialize_with = "super::if_sent")]
    pub capacity: Option<u64>,
    /// The server that this agent's data directory has belonged to. Older releases do not send it.
    #[serde(deserialize_with = "super::if_sent")]
    pub former: Option<NodeId>,
}

/// An edge's request to join with a JWT.
#[derive(Debug, Serialize, Deserialize)]
pub struct LoginJoinRequest {
    pub login: JwtLogin,
    /// As in [`JoinRequest`].
    pub request: Vec<u8>,
    pub admission: Admission,
    /// The services in the agent's config. A refusal names one that is not granted.
    pub services: Vec<Arc<str>>,
}

/// A join request with either kind of credential.
#[derive(Debug, Serialize, Deserialize)]
pub enum AnyJoinRequest {
    Token(Box<JoinRequest>),
    Login(Box<LoginJoinRequest>),
}

impl AnyJoinRequest {
    /// Returns the admission and the certificate signing request.
    pub fn parts(&self) -> (&Admission, &[u8]) {
        match self {
            AnyJoinRequest::Token(join) => (&join.admission, &join.request),
            AnyJoinRequest::Login(join) => (&join.admission, &join.request),
        }
    }

    pub fn token(&self) -> Option<TokenId> {
        match self {
            AnyJoinRequest::Token(join) => Some(join.token),
            AnyJoinRequest::Login(_) => None,
        }
    }
}

/// What an agent has in a cluster, or would have after a join.
#[derive(Debug, Serialize, Deserialize)]
pub struct JoinPreview {
    pub cluster: u128,
    /// False until the first write of a key, or a restore.
    pub has_data: bool,
    /// The names of those that grant anything.
    pub policies: BTreeSet<Arc<str>>,
}

impl JoinPreview {
    pub fn new(state: &State, policies: Option<&Arc<[AclId]>>) -> JoinPreview {
        let ids = policies.into_iter().flat_map(|ids| ids.iter());
        let policies =
            ids.filter_map(|id| state.acl().policy(*id)).filter(|it| !it.text.is_empty());
        // An earlier restore may have appended the id.
        let policies = policies.map(|it| it.name.trim_end_matches(&format!("-{}", it.id)).into());
        let has_data = state.has_data();
        JoinPreview { cluster: state.identity().cluster, has_data, policies: policies.collect() }
    }

    /// Names something that `old` has, and this lacks.
    pub fn lacks(&self, old: &JoinPreview) -> Option<String> {
        if old.has_data && !self.has_data {
            return Some("data".to_owned());
        }
        old.policies.difference(&self.policies).next().map(|name| format!("the policy {name}"))
    }
}

/// The response to an admitted agent: its id, its cluster and its certificates.
#[derive(Serialize, Deserialize)]
pub struct JoinResponse {
    pub id: NodeId,
    pub cluster: u128,
    /// Certificate chain in DER, the new member's own certificate first.
    pub chain: Vec<Vec<u8>>,
    /// The certificate authority with its key. Sent to servers only, which admit other agents with
    /// it.
    pub authority: Option<Vec<u8>>,
}

impl fmt::Debug for JoinResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let JoinResponse { id, cluster, .. } = self;
        write!(f, "JoinResponse({id} of {cluster:032x}, redacted)")
    }
}

/// The reason why an agent is not admitted.
pub enum JoinRefusal {
    /// Sent to the joining agent, and logged.
    Denied(Denial),
    /// The agent is not at fault, and retries with the same role.
    NotYet(ProposeError),
}

/// Returns the hash of an agent's nonce. An agent that knows another one's nonce can take its id.
/// So the member table, which every agent has, and the answers of candidates to unknown agents
/// contain this hash instead.
pub fn nonce_hash(nonce: u128) -> u128 {
    let mut sum = Sha256::default();
    sum.update(&nonce.to_be_bytes());
    sum.finish().iter().take(16).fold(0, |all, byte| (all << 8) | u128::from(*byte))
}
