//! Which instances of an upstream get calls, by their checks. Pure.

use remora_model::{CheckKind, Health, UNCHECKED_SINCE_RETURN, has_only_timeouts, is_check_silent};
use remora_state::{CheckRow, InstanceView, State};

use crate::balance::Tier;

/// Why an instance may get calls, the best reason first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Eligibility {
    #[default]
    Healthy,
    /// It will be stopped, and its own checks pass. As for kube-proxy, that is better than none.
    Drained,
    /// Its checks only time out. Load does that to all instances together, and they still serve.
    TimedOut,
    /// It was healthy when its agent vanished, which says nothing about the app. If the agent is back,
    /// it has not probed the instance yet.
    AgentLost,
}

impl Eligibility {
    /// Returns none for an instance that never gets a call: it has reported a failure, is in
    /// maintenance, or another host may have its address.
    pub(super) fn of(view: &InstanceView<'_>, state: &State) -> Option<Eligibility> {
        let failing = || view.all_checks().filter(|check| check.status == Health::Critical);
        if failing().next().is_none() {
            Some(Eligibility::Healthy)
        } else if failing().all(|check| check.def.is_drained()) {
            Some(Eligibility::Drained)
        } else if failing().all(|check| is_timed_out(check)) {
            Some(Eligibility::TimedOut)
        } else {
            // The cluster notices only that a node's address is taken, not a container's.
            let address = &view.instance.def.address;
            let is_at_node = address.is_empty() || *address == view.node.def.address;
            let is_alive = is_at_node
                && failing().all(|check| {
                    state.is_only_agent_gone(check) || is_unchecked_since_return(check)
                });
            is_alive.then_some(Eligibility::AgentLost)
        }
    }
}

/// The probes of a linked datacenter are static checks here. An app writes the output of a TTL check.
fn is_probe(check: &CheckRow) -> bool {
    matches!(check.def.kind, CheckKind::Probe { .. } | CheckKind::Static)
}

fn is_timed_out(check: &CheckRow) -> bool {
    is_probe(check) && has_only_timeouts(&check.output)
}

/// The next result replaces this output, at the latest when a TTL expires.
fn is_unchecked_since_return(check: &CheckRow) -> bool {
    &*check.output == UNCHECKED_SINCE_RETURN
}

/// Returns whether one of the instance's own probes is slow, or has timed out.
pub(super) fn has_silent_check(view: &InstanceView<'_>) -> bool {
    view.checks.iter().any(|check| is_probe(check) && is_check_silent(&check.output))
}

/// Returns the instances with the best eligibility, and that. Those of stale links may be gone, so they
/// displace no other: they are selected by themselves, and the balancer uses them last.
pub(super) fn select<T>(candidates: Vec<(Eligibility, Tier, T)>) -> (Eligibility, Vec<(Tier, T)>) {
    let [current, stale] = [false, true].map(|is_stale| {
        candidates.iter().filter(|(_, tier, _)| tier.is_stale == is_stale).map(|it| it.0).min()
    });
    let selected = candidates.into_iter().filter_map(|(eligibility, tier, instance)| {
        let best = if tier.is_stale { stale } else { current };
        (best == Some(eligibility)).then_some((tier, instance))
    });
    (current.or(stale).unwrap_or_default(), selected.collect())
}

#[cfg(test)]
mod tests {
    use super::Eligibility::{AgentLost, Drained, Healthy, TimedOut};
    use super::*;

    #[test]
    fn the_best_instances_are_selected_and_a_stale_link_displaces_none() {
        let (local, stale) = (Tier::default(), Tier { is_stale: true, ..Tier::default() });
        let fallback = Tier { priority: 1, ..local };
        for (candidates, eligibility, expected) in [
            (&[(Healthy, local), (Drained, local), (TimedOut, local)][..], Healthy, &[0][..]),
            (&[(TimedOut, local), (Drained, local)], Drained, &[1]),
            (&[(TimedOut, local), (TimedOut, local)], TimedOut, &[0, 1]),
            (&[(TimedOut, local), (Healthy, fallback)], Healthy, &[1]),
            (&[(Drained, local), (Healthy, stale)], Drained, &[0, 1]),
            (&[(TimedOut, local), (Healthy, stale), (TimedOut, stale)], TimedOut, &[0, 1]),
            (&[(TimedOut, stale)], TimedOut, &[0]),
            (&[(AgentLost, local), (Healthy, fallback)], Healthy, &[1]),
            (&[(AgentLost, local), (TimedOut, local)], TimedOut, &[1]),
            (&[(AgentLost, local)], AgentLost, &[0]),
        ] {
            let numbered = candidates.iter().enumerate().map(|(i, it)| (it.0, it.1, i));
            let (best, selected) = select(numbered.collect());
            let selected = Vec::from_iter(selected.into_iter().map(|it| it.1));
            assert_eq!((best, &*selected), (eligibility, expected), "{candidates:?}");
        }
    }
}
