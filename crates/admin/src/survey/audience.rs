//! Whose answers a caller may see, and why an agent has none.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;

use remora_access::{Caller, Denied};
use remora_admin_api::{AgentEntry, AgentState, Coverage};
use remora_cluster::Absence;
use remora_model::{Index, KeyRange, Member, NodeId, limits};
use remora_state::State;

use super::scheduler::Results;
use crate::agent_access::AgentAccess;
use crate::problem_reports::SYNC_META;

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
    /// Agents that the cluster has removed for their silence after `since` still count as missing.
    /// With a `key`, those that may not read it do not.
    pub(super) fn visit<T: DeserializeOwned>(
        &self,
        results: &Results,
        since: Index,
        key: Option<&KeyRange>,
        mut visit: impl FnMut(&Member, Vec<T>),
    ) -> Coverage {
        let refresh_ms = u64::try_from(results.reuse.as_millis()).unwrap_or(u64::MAX);
        let mut coverage = Coverage { complete: true, refresh_ms, ..Coverage::default() };
        for member in self.state.members().chain(self.state.members_lost_after(since)) {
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
                _ if self.is_gone_for_good(member) => continue,
                _ if key.is_some_and(|key| !self.may_read(member, key)) => continue,
                AgentState::Stopped => coverage.stopped += 1,
                AgentState::Unreachable => coverage.unreachable += 1,
                _ => coverage.not_reported += 1,
            }
            coverage.missing.push(AgentEntry { node: member.name.to_string(), state, cause });
        }
        limit_agents(&mut coverage.missing);
        coverage
    }

    /// A pod stops as a whole, and the Kubernetes sync has no app.
    fn is_gone_for_good(&self, member: &Member) -> bool {
        let has_ended = self.state.has_left(member) || self.state.member(member.id).is_none();
        let node = self.state.node(member.name.as_str());
        let is_sync = node.is_some_and(|node| node.def.meta.get(SYNC_META).is_some());
        self.state.have_apps_ended(member.id)
            || has_ended && (is_sync || self.state.has_joined_by_login(member.id))
    }

    fn may_read(&self, member: &Member, key: &KeyRange) -> bool {
        let policies = self.state.policies_of(member.id);
        policies.is_none_or(|policies| self.state.acl().policies_read(policies, key))
    }

    fn explain_absence(&self, member: &Member) -> (AgentState, String) {
        let (state, cause) = match Absence::of(member, self.state, self.unreachable) {
            Some(Absence::Removed) => {
                (AgentState::Unreachable, "the cluster has removed it after a long absence")
            }
            Some(Absence::Stopped) => {
                (AgentState::Stopped, "it was shut down, but its apps may still run")
            }
            Some(Absence::Unreachable) => (AgentState::Unreachable, "it sends no heartbeats"),
            Some(Absence::Outdated) => {
                let cause = format!("it runs version {}: upgrade it", member.version);
                return (AgentState::NotReported, cause);
            }
            None => (AgentState::NotReported, "it has not answered in time"),
        };
        (state, cause.to_owned())
    }
}

/// Sorts a list of agents, and cuts it to its limit.
pub(super) fn limit_agents(agents: &mut Vec<AgentEntry>) {
    agents.sort_by(|a, b| (a.state, &a.node).cmp(&(b.state, &b.node)));
    agents.truncate(limits::SURVEY_NAMES);
}

/// Cuts a sorted table to its limit, and returns the number of rows that it has lost.
pub(super) fn limit_rows<T>(rows: &mut Vec<T>) -> usize {
    let omitted = rows.len().saturating_sub(limits::SURVEY_ROWS);
    rows.truncate(limits::SURVEY_ROWS);
    omitted
}
