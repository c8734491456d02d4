//! Keeps the name of an edge or a relay against other processes that ask for it.

use std::net::IpAddr;
use std::time::Duration;

use tokio::time::sleep;

use remora_lifecycle::{Backoff, StatusBoard};
use remora_state::names::NameCommand;
use remora_state::{Command, CommandRejected, Outcome, State, Topic};

use super::Edge;
use crate::membership::name_claim::acquire;
use crate::membership::name_conflict::NameConflict;
use crate::peer::messages::denial::Denial;

/// The topics under which the holder of a name changes.
pub const TOPICS: [Topic; 2] = [Topic::Claims, Topic::Members];

impl Edge {
    /// Returns true if this process may write as its member.
    pub fn holds_name(&self, state: &State) -> bool {
        !state.has_claims() || self.holder(state) == Some(self.run)
    }

    pub fn holder(&self, state: &State) -> Option<u128> {
        state.claim(self.id())?.run
    }

    fn must_claim(&self, state: &State) -> bool {
        // Servers cannot tell this process's own join from that of a copy. If it answered that
        // challenge, they would refuse it for as long as it lives.
        let own = *self.rejoining_as.borrow();
        let is_challenged = state.claim(self.id()).is_some_and(|claim| {
            let is_own = claim.rivals.last().is_some_and(|rival| Some(rival.key) == own);
            let has_other = claim.rivals.iter().any(|it| !it.refused && Some(it.key) != own);
            claim.challenge.is_some() && (has_other || !is_own)
        });
        state.agent(self.id()).is_some() && (is_challenged || !self.holds_name(state))
    }

    /// Returns why this process does not get its name, once that is decided.
    pub fn name_refusal(&self, state: &State) -> Option<CommandRejected> {
        let agent = state.agent(self.id())?;
        if state.claim(agent.id).is_some_and(|claim| claim.has_refused(self.run)) {
            return Some(CommandRejected::name_held(agent));
        }
        state.check_not_external(agent.name.as_str()).err()
    }

    /// Claims the name for this process, and answers challenges.
    pub async fn keep_name(&self, addr: IpAddr, status_board: &StatusBoard) {
        let mut watch = self.replica.watch(TOPICS);
        let mut rejoining_as = self.rejoining_as.subscribe();
        let mut conflict = NameConflict::new(status_board);
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));
        loop {
            if !self.must_claim(&self.replica.snapshot()) {
                conflict.clear();
                tokio::select! {
                    biased;
                    () = watch.changed() => {}
                    _ = rejoining_as.changed() => {}
                }
                continue;
            }
            let claim = Command::Name(NameCommand::Claim { id: self.id(), run: self.run, addr });
            match acquire(self, &self.replica, &claim).await {
                Ok(Outcome::Done) => backoff.reset(),
                Ok(Outcome::Refused(refusal)) => match Denial::from(refusal) {
                    denial @ Denial::NameConflict(_) => {
                        sleep(conflict.report(&denial.to_string())).await
                    }
                    _ => sleep(backoff.next_delay()).await,
                },
                Ok(_) | Err(_) => sleep(backoff.next_delay()).await,
            }
        }
    }
}
