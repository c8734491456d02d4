//! The newest user events.

use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use remora_access::table_diff::put_row;
use remora_model::limits;

use crate::State;
use crate::topic::{Topic, Touch};

/// A user event as it was fired. The filters are patterns for nodes, and for a service and its tags
/// on them. An empty filter matches everything.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventDef {
    /// A UUID.
    pub id: u128,
    pub name: String,
    pub payload: Bytes,
    pub node: String,
    pub service: String,
    pub tag: String,
}

impl EventDef {
    /// Returns the approximate size in bytes of Consul's message for the event.
    pub fn size(&self) -> usize {
        const FRAME: usize = 88;
        let texts = [&self.name, &self.node, &self.service, &self.tag];
        FRAME + self.payload.len() + texts.iter().map(|text| text.len()).sum::<usize>()
    }
}

/// Events by number. Numbers count events, and are never reused.
pub type Events = OrdMap<u64, Arc<EventDef>>;

impl State {
    /// Returns the newest events with their numbers, oldest first.
    pub fn user_events(&self) -> impl Iterator<Item = (u64, &Arc<EventDef>)> {
        self.events.iter().map(|(number, event)| (*number, event))
    }

    pub fn apply_event(&mut self, number: u64, event: Option<&Arc<EventDef>>, touch: &mut Touch) {
        put_row(&mut self.events, &number, event);
        touch.topics.insert(Topic::Events);
    }

    /// Returns the number of the next event, and the numbers of the old events to evict for it.
    pub fn next_event(&self) -> (u64, Vec<u64>) {
        let next = self.events.get_max().map_or(1, |(newest, _)| newest + 1);
        let surplus = (self.events.len() + 1).saturating_sub(limits::EVENTS);
        (next, self.events.keys().take(surplus).copied().collect())
    }
}
