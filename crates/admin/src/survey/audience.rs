//! Whose answers a caller may see, and why an agent has none.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;

use remora_access::{Caller, Denied};
use remora_admin_api::{AgentEntry, AgentState, Coverage};
use remora_model::{Feature, Member, NodeId, limits};
use remora_state::State;

use super::scheduler::Results;
use crate::agent_access::AgentAccess;

/// The members of the cluster, as one caller sees them.
pub(super) struct Audience<'a> {
    pub(super) state: &'a State,
    pub(super) access: AgentAccess<'a>,
    unreachable: &'a BTreeSet<NodeId>,
}

impl<'a> Audience<'a> {
    pub(super) fn new(
        state: &'a State,
        caller: &'a Caller,
        unreachable: &'a BTreeSet<NodeId>,
    ) -> Result<Audience<'a>, Denied> {
        Ok(Audience { state, access: AgentAccess::new(state, caller)?, unreachable })
    }

    /// Calls `visit` with each answer that the caller may see. Only one is decoded at a time.
    pub(super) fn visit<T: DeserializeOwned>(
        &self,
        results: &Results,
        mut visit: impl FnMut(&Member, Vec<T>),
    ) -> Coverage {
        let refresh_ms = u64::try_from(results.reuse.as_millis()).unwrap_or(u64::MAX);
        let mut coverage = Coverage { complete: true, refresh_ms, ..Coverage::default() };
        for member in self.state.members() {
            if !self.access.may_read(member.name.as_str()) {
                coverage.complete = false;
                continue;
            }
            let (state, cause) = match results.answers.get(&member.id) {
                Some(answer) if answer.is_empty() => {
                    (AgentState::NotReported, "its answer exceeds a size limit".to_owned())
                }
                Some(answer) => match serde_json::from_slice(answer) {
                    Ok(rows) => {
                        coverage.reported += 1;
                        visit(member, rows);
                        continue;
                    }
                    Err(_) => (AgentState::NotReported, "its answer is invalid".to_owned()),
                },
                None => self.explain_absence(member),
            };
            match state {
                // A stopped pod never returns.
                AgentState::Stopped if self.state.has_joined_by_login(member.id) => continue,
                AgentState::Stopped => coverage.stopped += 1,
                AgentState::Unreachable => coverage.unreachable += 1,
                _ => coverage.not_reported += 1,
            }
            coverage.missing.push(AgentEntry { node: member.name.to_string(), state, cause });
        }
        keep_worst(&mut coverage.missing);
        coverage
    }

    fn explain_absence(&self, member: &Member) -> (AgentState, String) {
        let (state, cause) = if self.state.has_left(member) {
            // Its instances stay listed for a while, because its apps may still run.
            if self.state.is_alive(member) {
                (AgentState::Unreachable, "it has just stopped, and may be restarting")
            } else {
                (AgentState::Stopped, "it renders its files when it starts again")
            }
        } else if self.unreachable.contains(&member.id) {
            (AgentState::Unreachable, "it sends no heartbeats")
        } else if member.level < Feature::Surveys.level() {
            let cause = format!("it runs version {}: upgrade it", member.version);
            return (AgentState::NotReported, cause);
        } else {
            (AgentState::NotReported, "it has not answered in time")
        };
        (state, cause.to_owned())
    }
}

/// Sorts a list of agents, and cuts it to its limit.
pub(super) fn keep_worst(agents: &mut Vec<AgentEntry>) {
    agents.sort_by(|a, b| (a.state, &a.node).cmp(&(b.state, &b.node)));
    agents.truncate(limits::SURVEY_NAMES);
}
