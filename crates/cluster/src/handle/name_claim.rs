//! Changes this agent's node only while the agent holds its name.

use std::sync::atomic::Ordering;

use futures::FutureExt as _;
use tokio::time::timeout;

use remora_model::{Feature, limits};
use remora_state::names::NameCommand;
use remora_state::{CatalogOp, Command, Outcome, State};

use super::Cluster;
use crate::edge::Edge;
use crate::edge::name_claim::TOPICS;
use crate::peer::error::ProposeError;

impl Cluster {
    /// Returns true if this agent may change its node.
    pub fn holds_name(&self) -> bool {
        let state = self.snapshot();
        // A member that was removed after it failed gets its row back first.
        let is_member = |edge: &Edge| !state.has_claims() || state.member(edge.id()).is_some();
        let is_settled = |edge: &Edge| !edge.has_unsettled_write.load(Ordering::Relaxed);
        self.backend_slot
            .edge()
            .is_none_or(|edge| edge.holds_name(&state) && is_member(&edge) && is_settled(&edge))
    }

    /// Returns whether a state shows all that this agent has written to its node. If not, the state
    /// is no evidence of what the catalog has there.
    pub fn has_own_writes(&self, state: &State) -> bool {
        self.backend_slot.edge().is_none_or(|edge| edge.has_own_writes(state))
    }

    /// Returns true if another process runs with this agent's member id. Heartbeats of this one
    /// would hide a failure of the other.
    pub fn is_duplicate(&self) -> bool {
        let state = self.snapshot();
        self.backend_slot
            .edge()
            .is_some_and(|edge| edge.holder(&state).is_some_and(|run| run != edge.run))
    }

    /// Waits up to `limits::LEADER_TIMEOUT` until this agent holds its name, or is refused it.
    pub async fn wait_for_name(&self) -> Result<Outcome, ProposeError> {
        self.cancel_unsettled_write().boxed().await?;
        let mut watch = self.watch(TOPICS);
        let decided = async {
            while !self.holds_name() {
                let refusal =
                    self.backend_slot.edge().and_then(|edge| edge.name_refusal(&self.snapshot()));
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
        let outcome = match self.backend_slot.edge().filter(|_| self.snapshot().has_claims()) {
            Some(edge) => self.write_node(&edge, ops, releases).boxed().await?,
            None => self.write_unclaimed(Command::Catalog(ops)).boxed().await?,
        };
        if let Some(edge) =
            self.backend_slot.edge().filter(|_| releases && outcome == Outcome::Done)
        {
            edge.released.begin();
        }
        Ok(outcome)
    }

    async fn write_unclaimed(&self, command: Command) -> Result<Outcome, ProposeError> {
        let Some(server) = self.backend_slot.server() else { return self.propose(command).await };
        self.proposal_metrics.measure(server.write_own(command).boxed()).await
    }

    /// A write whose outcome is unknown may wait at a former source, and undo later ones when it
    /// arrives. A new claim cancels it.
    async fn cancel_unsettled_write(&self) -> Result<(), ProposeError> {
        let Some(edge) = self.backend_slot.edge() else { return Ok(()) };
        let (id, run) = (edge.id(), edge.run);
        let addr = self.snapshot().agent(id).map(|agent| agent.peer_addr.ip());
        if let Some(addr) = addr.filter(|_| edge.has_unsettled_write.load(Ordering::Relaxed)) {
            self.write_own(&edge, NameCommand::Claim { id, run, addr }).await?;
        }
        edge.has_unsettled_write.store(false, Ordering::Relaxed);
        Ok(())
    }

    async fn write_node(
        &self,
        edge: &Edge,
        ops: Vec<CatalogOp>,
        releases: bool,
    ) -> Result<Outcome, ProposeError> {
        let (id, run) = (edge.id(), edge.run);
        // Only the replica tells the index of a claim. Without it, a write that arrives late stands
        // until the replica has returned and shows the difference.
        if !self.snapshot().supports(Feature::FencedWrite) || !edge.has_own_claim(&self.snapshot())
        {
            return self.write_own(edge, NameCommand::Write { id, run, ops, releases }).await;
        }
        let claim_index = || self.snapshot().claim(id).map_or(0, |claim| claim.index);
        loop {
            let claimed = claim_index();
            let write = NameCommand::FencedWrite { id, run, claimed, ops: ops.clone(), releases };
            let result = self.write_own(edge, write).await;
            // The answer to a rival's challenge is a new claim too.
            if matches!(result, Ok(Outcome::Refused(_))) && claim_index() != claimed {
                continue;
            }
            let is_unknown = matches!(result, Err(ProposeError::Unknown(_)));
            edge.has_unsettled_write.store(is_unknown, Ordering::Relaxed);
            return result;
        }
    }

    async fn write_own(&self, edge: &Edge, command: NameCommand) -> Result<Outcome, ProposeError> {
        self.proposal_metrics.measure(edge.write_own(command).boxed()).await
    }
}
