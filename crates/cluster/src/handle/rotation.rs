//! Rotates the agents' certificate authority.
//!
//! 1. [`Cluster::begin_rotation`] creates a successor, and names its root in the log. The old root
//!    certifies the new one, so every agent accepts certificates of both without being told.
//! 2. The servers pass it to each other (`server/rotation.rs`), and issue from it. Edges and relays
//!    renew their certificates. Each agent reports in the log that it has moved.
//! 3. [`Cluster::finish_rotation`] makes the new root the trusted one. Each agent pins it, and closes
//!    the connections of those that have not moved (`membership/credentials/rotation.rs`).
//!
//! Until the last step, nothing that worked before is rejected, so a rotation can rest or be repeated
//! at any point. An edge that has missed it still recognizes the servers, and joins with its token.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::sleep;

use remora_identity::Key;
use remora_lifecycle::run_blocking;
use remora_model::{Feature, Member};
use remora_state::rotation::{RotationCommand, RotationRejected};
use remora_state::{Command, CommandRejected, State, Topic};

use super::{Cluster, Consistency};
use crate::server::leader::admin::AdminError;
use crate::server::{Server, rotation};

/// How often an agent looks whether it has moved, during a rotation.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The secrets in one log entry.
const RESEAL_BATCH: usize = 512;
/// The agents that an error names.
const MAX_NAMED: usize = 5;

/// An agent that has no certificate of the next root.
#[derive(Debug, Clone)]
pub struct UnmovedAgent {
    pub member: Arc<Member>,
    pub is_running: bool,
    /// The cluster still has the join token or the login with which it has joined.
    pub can_rejoin: bool,
    is_pod: bool,
}

impl UnmovedAgent {
    pub fn all_of(state: &State) -> Vec<UnmovedAgent> {
        let describe = |member: &Arc<Member>| UnmovedAgent {
            member: member.clone(),
            is_running: state.is_running(member),
            can_rejoin: state.admits_again(member),
            is_pod: state.has_joined_by_login(member.id),
        };
        state.unmoved_agents().map(describe).collect()
    }

    /// Returns whether the end of the rotation may interrupt the agent, or lock it out. Nobody knows
    /// whether a host that is away still has its token, or reaches a server. A stopped pod is gone.
    fn may_be_harmed(&self) -> bool {
        self.is_running || !self.is_pod
    }
}

impl Cluster {
    /// Begins a rotation to `key`, or to a generated key. Does nothing if that is in progress. Without
    /// `keep_token`, it fails while the host of a removed agent could join as a server.
    pub fn begin_rotation(
        &self,
        key: Option<Key>,
        keep_token: bool,
    ) -> BoxFuture<'_, Result<(), AdminError>> {
        Box::pin(async move {
            let (server, state) = self.read_for_rotation().await?;
            server.credentials.check_rotatable().map_err(refused)?;
            if !keep_token {
                check_tokens_left_behind(&state)?;
            }
            let authority = server.credentials.authority();
            let authority =
                authority.ok_or_else(|| refused("this cluster uses no certificates"))?;
            let next_root = state.rotation().next_root();
            let is_held = next_root == Some(authority.root())
                || state.servers().any(|server| state.rotation().has_moved(server.id));
            if is_held {
                return match key.filter(|key| Some(key.digest()) != next_root) {
                    Some(_) => Err(CommandRejected::from(RotationRejected::InProgress).into()),
                    None => Ok(()),
                };
            }
            let key = key.map_or_else(Key::generate, Ok).map_err(refused)?;
            let successor = authority.successor(key).map_err(refused)?;
            // The log comes first, and so decides between rotations that begin at the same time.
            self.decide(Command::Rotation(RotationCommand::Begin(successor.root()))).await?;
            rotation::install(&server, successor).await.map_err(refused)
        })
    }

    /// Retires the old root, and encrypts the secrets in the state with the new key. Without `force`,
    /// it fails if that may harm an edge or relay. `keep_token` is as for the beginning.
    pub fn finish_rotation(
        &self,
        force: bool,
        keep_token: bool,
    ) -> BoxFuture<'_, Result<(), AdminError>> {
        Box::pin(async move {
            let (server, state) = self.read_for_rotation().await?;
            if let Some(root) = state.rotation().next_root() {
                if !keep_token {
                    check_tokens_left_behind(&state)?;
                }
                if !force {
                    check_harmless(&UnmovedAgent::all_of(&state))?;
                }
                self.decide(Command::Rotation(RotationCommand::Finish(root))).await?;
            }
            // The rest also runs without a rotation: the last call may have been interrupted here.
            let (credentials, state) = (server.credentials.clone(), self.snapshot());
            let updated = run_blocking(move || credentials.update_trust(&state)).await;
            updated.map_err(refused)?.map_err(refused)?;
            for secrets in server.authenticator.reseal(&self.snapshot()).chunks(RESEAL_BATCH) {
                self.decide(Command::Rotation(RotationCommand::Reseal(secrets.to_vec()))).await?;
            }
            Ok(())
        })
    }

    /// Returns the root that this agent verifies its peers by.
    #[cfg(feature = "test-util")]
    pub fn pinned_root(&self) -> Option<remora_model::Digest> {
        self.agent_credentials.pinned_root()
    }

    async fn read_for_rotation(&self) -> Result<(Arc<Server>, Arc<State>), AdminError> {
        self.require_server()?;
        let state = self.read(Consistency::Linearizable).await.map_err(refused)?;
        let server = self.backend_slot.server();
        let server = server.ok_or_else(|| refused("this cluster uses no certificates"))?;
        if !state.supports(Feature::Rotation) {
            return Err(refused(
                "some agents run an older release, as `remora members` shows: upgrade them first, or \
                 remove those that are gone with `remora force-leave --prune NAME`",
            ));
        }
        Ok((server, state))
    }
}

fn refused(why: impl std::fmt::Display) -> AdminError {
    AdminError::Refused(why.to_string())
}

/// A server that joins gets the key of the new CA, which would undo the rotation.
fn check_tokens_left_behind(state: &State) -> Result<(), AdminError> {
    let Some((agent, token)) = state.server_token_left_behind() else { return Ok(()) };
    Err(refused(format!(
        "the former host of {agent} may have the join token {token}, with which it could join as a \
         server and get the new key. Give new tokens to the agents that use this one, or an offline \
         token that was created with it, and run `remora join-token retire {token}`. If you trust all \
         former hosts, add --keep-token instead"
    )))
}

/// Leaves the servers to the command, which rejects them also with `--force`.
fn check_harmless(unmoved: &[UnmovedAgent]) -> Result<(), AdminError> {
    let harmed = unmoved.iter().filter(|it| it.member.role.follows() && it.may_be_harmed());
    let names: Vec<&str> = harmed.map(|agent| agent.member.name.as_str()).collect();
    if names.is_empty() {
        return Ok(());
    }
    let more = if names.len() > MAX_NAMED { " and others" } else { "" };
    Err(refused(format!(
        "these agents have not moved to the new CA: {}{more}. `remora agent-ca status` lists them. \
         Start them, or add --force: each then needs a valid join token, and a direct connection to \
         a server",
        names[..names.len().min(MAX_NAMED)].join(", ")
    )))
}

/// Reports that this agent has a certificate of the next root, whenever a rotation is in progress.
pub async fn report_move(cluster: Cluster) {
    let mut watch = cluster.watch([Topic::Members]);
    loop {
        let Some(root) = cluster.snapshot().rotation().next_root() else {
            watch.changed().await;
            continue;
        };
        let credentials = &cluster.agent_credentials;
        if let (Some(me), Some(report)) = (credentials.me(), credentials.moved_to(root))
            && cluster.snapshot().rotation().report_of(me.id).is_none_or(|known| **known != report)
        {
            // The next round repeats it.
            let _ = cluster.propose(Command::Rotation(RotationCommand::Move(me.id, report))).await;
        }
        sleep(REPORT_INTERVAL).await;
    }
}
