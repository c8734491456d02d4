//! Gets an agent's name, keeps it against rivals, and writes only while the agent holds it.

use std::net::IpAddr;
use std::time::Duration;

use futures::FutureExt;
use tokio::time::{sleep, timeout};

use remora_lifecycle::{Backoff, StatusBoard};
use remora_model::{NodeId, limits};
use remora_replica::Replica;
use remora_state::names::NameCommand;
use remora_state::{CatalogOp, Command, CommandRejected, Outcome, State, Topic};

use super::name_conflict::{NameConflict, conflict_text};
use crate::backend::Backend;
use crate::edge::Edge;
use crate::handle::Cluster;
use crate::peer::error::ProposeError;
use crate::peer::messages::Heartbeat;
use crate::peer::retry::{self, LeaderClient};

/// Interval of the heartbeats for a challenged holder: a third of the shortest TTL.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(330);
/// Added to the wait for a challenge, because the leader's clock decides when it expires.
const EXPIRY_MARGIN: Duration = Duration::from_millis(20);
const TOPICS: [Topic; 2] = [Topic::Claims, Topic::Members];

/// Proposes a command that asks for a name, and repeats it until the holder's challenge is decided.
pub async fn acquire(
    client: &impl LeaderClient,
    replica: &Replica,
    command: &Command,
) -> Result<Outcome, ProposeError> {
    loop {
        let (outcome, _) = retry::propose_and_wait(client, replica, command).await?;
        let Outcome::Challenged(holder) = outcome else { return Ok(outcome) };
        tokio::select! {
            () = until_decided(replica, holder) => {}
            () = keep_node_alive(client, holder) => {}
        }
    }
}

/// Returns once the holder's challenge is answered, or has expired.
async fn until_decided(replica: &Replica, holder: NodeId) {
    let mut watch = replica.watch([Topic::Claims]);
    let challenge = || replica.snapshot().claim(holder).and_then(|claim| claim.challenge);
    let Some(open) = challenge() else { return };
    let rest = open.expires.since(replica.snapshot().stamp()) + EXPIRY_MARGIN;
    let answered = async {
        while challenge() == Some(open) {
            watch.changed().await;
        }
    };
    let _ = timeout(rest, answered).await;
}

/// Sends the holder's heartbeats. If the holder has crashed, its node would otherwise fail while
/// the successor waits, and the sessions on it would end.
async fn keep_node_alive(client: &impl LeaderClient, holder: NodeId) {
    loop {
        let _ = client.confirm(vec![Heartbeat::Presence(holder)]).await;
        sleep(HEARTBEAT_INTERVAL).await;
    }
}

impl Edge {
    /// Returns true if this process may write as its member.
    pub fn holds_name(&self, state: &State) -> bool {
        !state.has_claims() || self.holder(state) == Some(self.run)
    }

    fn holder(&self, state: &State) -> Option<u128> {
        state.claim(self.id())?.run
    }

    fn must_claim(&self, state: &State) -> bool {
        let is_challenged = state.claim(self.id()).is_some_and(|claim| claim.challenge.is_some());
        state.agent(self.id()).is_some() && (is_challenged || !self.holds_name(state))
    }

    /// Returns why this process does not get its name, once that is decided.
    fn name_refusal(&self, state: &State) -> Option<CommandRejected> {
        let agent = state.agent(self.id())?;
        if state.claim(agent.id).is_some_and(|claim| claim.has_refused(self.run)) {
            return Some(CommandRejected::name_held(agent));
        }
        state.check_not_external(agent.name.as_str()).err()
    }

    /// Claims the name for this process, and answers challenges.
    pub async fn keep_name(&self, addr: IpAddr, status_board: &StatusBoard) {
        let mut watch = self.replica.watch(TOPICS);
        let mut conflict = NameConflict::new(status_board);
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));
        loop {
            if !self.must_claim(&self.replica.snapshot()) {
                conflict.clear();
                watch.changed().await;
                continue;
            }
            let claim = Command::Name(NameCommand::Claim { id: self.id(), run: self.run, addr });
            match acquire(self, &self.replica, &claim).await {
                Ok(Outcome::Done) => backoff.reset(),
                Ok(Outcome::Refused(refusal)) => match conflict_text(&refusal) {
                    Some(text) => sleep(conflict.report(&text)).await,
                    None => sleep(backoff.next_delay()).await,
                },
                Ok(_) | Err(_) => sleep(backoff.next_delay()).await,
            }
        }
    }
}

impl Cluster {
    fn as_edge(&self) -> Option<&Edge> {
        match self.backend_slot.backend() {
            Some(Backend::Edge(edge)) => Some(edge),
            _ => None,
        }
    }

    /// Returns true if this agent may change its node.
    pub fn holds_name(&self) -> bool {
        let state = self.snapshot();
        // A member that was removed after it failed gets its row back first.
        let is_member = |edge: &Edge| !state.has_claims() || state.member(edge.id()).is_some();
        self.as_edge().is_none_or(|edge| edge.holds_name(&state) && is_member(edge))
    }

    /// Returns true if another process runs with this agent's member id. Heartbeats of this one
    /// would hide a failure of the other.
    pub fn is_duplicate(&self) -> bool {
        let state = self.snapshot();
        self.as_edge().is_some_and(|edge| edge.holder(&state).is_some_and(|run| run != edge.run))
    }

    /// Waits up to `limits::LEADER_TIMEOUT` until this agent holds its name, or is refused it.
    pub async fn wait_for_name(&self) -> Result<Outcome, ProposeError> {
        let mut watch = self.watch(TOPICS);
        let decided = async {
            while !self.holds_name() {
                let refusal = self.as_edge().and_then(|edge| edge.name_refusal(&self.snapshot()));
                match refusal {
                    Some(refusal) => return Outcome::Refused(refusal),
                    None => watch.changed().await,
                }
            }
            Outcome::Done
        };
        timeout(limits::LEADER_TIMEOUT, decided).await.map_err(|_| ProposeError::NoLeader)
    }

    /// Changes this agent's own node. The servers reject that once another process has the name.
    /// With `releases` the agent stops: its name is free at once, and it never asks for it again.
    pub async fn update_node(
        &self,
        ops: Vec<CatalogOp>,
        releases: bool,
    ) -> Result<Outcome, ProposeError> {
        let edge = self.as_edge().filter(|_| self.snapshot().has_claims());
        let command = match edge {
            Some(edge) => {
                Command::Name(NameCommand::Write { id: edge.id(), run: edge.run, ops, releases })
            }
            None => Command::Catalog(ops),
        };
        let outcome = self.propose(command).boxed().await?;
        if let Some(edge) = self.as_edge().filter(|_| releases && outcome == Outcome::Done) {
            edge.released.begin();
        }
        Ok(outcome)
    }
}
