//! The user events that match this agent.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use remora_cluster::Cluster;
use remora_go::regexp::PatternBudget;
use remora_lifecycle::{Gate, ReadinessGates};
use remora_model::{NodeName, limits};
use remora_state::{EventDef, State, Topic};

use crate::row_json::is_registered;

/// An event with its number.
pub type NumberedEvent = (u64, Arc<EventDef>);

/// A buffer of the recent user events that match this agent.
#[derive(Debug, Default)]
pub struct UserEvents(Mutex<Ring>);

#[derive(Debug, Default)]
struct Ring {
    /// The lineage and the number of the last event that was matched. `None` before the first
    /// state.
    upto: Option<(u64, u64)>,
    events: VecDeque<NumberedEvent>,
}

impl UserEvents {
    /// Adds the events that are new in a state and match this agent. Events in the first state are
    /// skipped, because they were fired before this agent started. So are those in the first state
    /// of another lineage, which numbers its events anew.
    pub fn collect_new(&self, state: &State, agent: &NodeName) {
        let mut ring = self.0.lock();
        let (lineage, last) = (state.identity().lineage, state.user_events().last());
        let newest = last.map_or(0, |(number, _)| number);
        let upto = match ring.upto {
            Some((of, upto)) if of == lineage => upto,
            _ => newest,
        };
        ring.upto = Some((lineage, upto.max(newest)));
        let new = state.user_events().filter(|(number, _)| *number > upto);
        ring.events.extend(
            new.filter(|(_, event)| is_for(state, agent, event))
                .map(|(number, event)| (number, event.clone())),
        );
        let surplus = ring.events.len().saturating_sub(limits::EVENTS);
        ring.events.drain(..surplus);
    }

    /// Returns the events, oldest first.
    pub fn all(&self) -> Vec<NumberedEvent> {
        self.0.lock().events.iter().cloned().collect()
    }

    /// Collects events as they are fired, even if no client lists them.
    pub async fn follow(self: Arc<Self>, cluster: Cluster, readiness_gates: ReadinessGates) {
        readiness_gates.wait(Gate::Synced).await;
        let mut watch = cluster.watch([Topic::Events]);
        loop {
            self.collect_new(&cluster.snapshot(), cluster.name());
            watch.changed().await;
        }
    }
}

/// Returns whether an event is for this agent. An empty pattern matches everything.
fn is_for(state: &State, agent: &NodeName, event: &EventDef) -> bool {
    let mut budget = PatternBudget::default();
    let patterns = [&event.node, &event.service, &event.tag].map(|text| budget.compile(text));
    let [Ok(node), Ok(service), Ok(tag)] = patterns else { return false };
    if !node.matches(agent.as_str()) {
        return false;
    }
    if event.service.is_empty() {
        return true;
    }
    let folded = agent.folded();
    let mut services = state.instances_on_node(&folded).filter(|row| is_registered(row.source));
    services.any(|row| {
        let tags = &row.def.tags;
        service.matches(&row.def.name)
            && (event.tag.is_empty() || tags.iter().any(|text| tag.matches(text)))
    })
}
