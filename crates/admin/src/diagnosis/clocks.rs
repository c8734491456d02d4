//! Wrong clocks. They make certificates invalid, so their agents can look stopped or firewalled.

use std::time::Duration;

use remora_admin_api::{AgentStatus, Kind, Level, Member, Problem};
use remora_text::units::human_duration;

use super::list_names;

/// Returns a problem for each agent whose clock is wrong, this one first.
pub(super) fn find(status: &AgentStatus) -> Vec<Problem> {
    let own = status.clock_offset_s.map(|offset| describe(&status.node, offset));
    let others = status.members.iter().filter(|member| member.id != status.id);
    let others = others.filter_map(|member| Some(describe(&member.name, member.clock_offset_s?)));
    own.into_iter().chain(others).collect()
}

fn describe(node: &str, offset: i64) -> Problem {
    let amount = human_duration(Duration::from_secs(offset.unsigned_abs()));
    let direction = if offset < 0 { "behind" } else { "ahead of" };
    let summary = format!("its clock is {amount} {direction} the servers' time");
    let advice = "Synchronize its clock and the servers', for example with NTP. Otherwise \
                  certificates are rejected when agents reconnect.";
    Problem { advice: advice.to_owned(), ..Problem::new(Level::Warning, Kind::Node, node, summary) }
}

/// Returns the advice for failed connections with these members, if a clock may be their cause.
pub(super) fn advice<'a>(
    status: &AgentStatus,
    members: impl IntoIterator<Item = &'a Member>,
) -> Option<String> {
    if status.clock_offset_s.is_some() {
        return Some("Correct this agent's clock first.".to_owned());
    }
    let wrong = members.into_iter().filter(|member| member.clock_offset_s.is_some());
    let names: Vec<&str> = wrong.map(|member| member.name.as_str()).collect();
    (!names.is_empty()).then(|| format!("Correct the clock of {} first.", list_names(&names)))
}
