//! The agents that keep asking to join in vain. They are no members, so nothing else shows that
//! their apps are missing.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use remora_model::Folded;
use remora_state::State;

pub const SUBJECT: &str = "cluster/refused";
/// Longer than the pause between an agent's attempts.
const TTL: Duration = Duration::from_secs(25);
const MAX_LISTED: usize = 8;

#[derive(Default)]
pub struct RefusedJoins(BTreeMap<Folded, (Instant, String)>);

impl RefusedJoins {
    pub fn record(&mut self, name: Folded, why: String) {
        if self.0.len() < MAX_LISTED || self.0.contains_key(&name) {
            self.0.insert(name, (Instant::now(), why));
        }
    }

    /// Returns the warning, with the first agent's reason. An agent may have joined through another
    /// server since, and one that an operator has removed is no problem.
    pub fn describe(&mut self, state: &State) -> Option<String> {
        self.0.retain(|name, (at, _)| {
            at.elapsed() < TTL
                && !state.is_excluded(name)
                && !state.member_named(name.as_str()).is_some_and(|member| state.is_running(member))
        });
        let (_, why) = self.0.values().next()?;
        let names: Vec<&str> = self.0.keys().map(Folded::as_str).collect();
        Some(format!("{} cannot join: {why}", names.join(", ")))
    }
}
