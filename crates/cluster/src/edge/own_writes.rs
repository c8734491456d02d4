//! The writes of an edge's own node, which do not depend on its replica: an edge that lags or has no
//! stream still reports its checks.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::timeout;

use remora_state::names::NameCommand;
use remora_state::{Command, Outcome, State};

use super::Edge;
use crate::peer::error::ProposeError;
use crate::peer::retry::{self, LeaderClient as _};

/// How long a write waits for the replica, so that the app finds its registration at its own agent.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(3);

/// The log index of a command.
#[derive(Debug, Clone, Copy, Default)]
struct Position {
    lineage: u64,
    index: u64,
}

impl Position {
    fn is_in(self, state: &State) -> bool {
        // The indexes of another history say nothing.
        self.lineage != state.identity().lineage || self.index <= state.applied().index
    }
}

/// The positions of this process's last command, and of its last claim.
#[derive(Debug, Default)]
pub struct OwnWrites {
    last: Mutex<Position>,
    claim: Mutex<Position>,
}

impl Edge {
    /// Returns whether a state includes every command of [`Edge::write_own`].
    pub fn has_own_writes(&self, state: &State) -> bool {
        self.own_writes.last.lock().is_in(state)
    }

    /// Returns whether a state includes the last claim of [`Edge::write_own`].
    pub fn has_own_claim(&self, state: &State) -> bool {
        self.own_writes.claim.lock().is_in(state)
    }

    /// Proposes a command. Waits briefly for the replica, unless that was already behind.
    pub async fn write_own(&self, command: NameCommand) -> Result<Outcome, ProposeError> {
        let is_claim = matches!(command, NameCommand::Claim { .. });
        let (effect, index) = retry::propose(self, &Command::Name(command)).await?;
        if index == 0 {
            // It was refused before the log.
            return Ok(effect.outcome);
        }
        let was_current = self.has_own_writes(&self.replica.snapshot());
        let position = Position { lineage: self.replica.snapshot().identity().lineage, index };
        *self.own_writes.last.lock() = position;
        if is_claim {
            *self.own_writes.claim.lock() = position;
        }
        if was_current {
            // The command has its outcome, however long the replica takes.
            let _ = timeout(REPLICA_TIMEOUT, self.catch_up(&self.replica, index)).await;
        }
        Ok(effect.outcome)
    }
}
