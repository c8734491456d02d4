//! Log of recently changed services, so that caches revalidate only these.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;

use remora_model::{Folded, Index, limits};

use crate::topic::Topic;

/// The services that changed after index `since`, up to `upto`. Bounded: the oldest entries are
/// evicted first.
#[derive(Debug, Clone, Default)]
pub struct RecentChanges {
    since: Index,
    upto: Index,
    log: OrdMap<Index, Arc<[Folded]>>,
}

impl RecentChanges {
    fn after(index: Index) -> RecentChanges {
        RecentChanges { since: index, upto: index, log: OrdMap::new() }
    }

    /// Records the topics touched by an entry that moved the state's index from `before` to
    /// `index`. If `before` doesn't match the last recorded index, as after loading a snapshot, the
    /// log restarts there.
    pub fn push(&mut self, before: Index, index: Index, touched: &BTreeSet<Topic>) {
        if before != self.upto {
            *self = RecentChanges::after(before);
        }
        self.upto = index;
        let services = touched.iter().filter_map(|topic| match topic {
            Topic::Service(name) => Some(name.clone()),
            _ => None,
        });
        let services: Vec<Folded> = services.collect();
        if services.is_empty() {
            return;
        }
        if index <= before || services.len() > limits::CHANGED_SERVICES {
            *self = RecentChanges::after(index);
            return;
        }
        self.log.insert(index, services.into());
        if self.log.len() > limits::RECENT_CHANGES
            && let Some((oldest, _)) = self.log.get_min()
        {
            self.since = *oldest;
            self.log.remove(&self.since);
        }
    }

    /// Returns the services that changed after `since`. Returns `None` if the log doesn't cover
    /// everything from there to `index`, which is the state's index.
    pub fn since(&self, since: Index, index: Index) -> Option<impl Iterator<Item = &Folded>> {
        let known = self.since <= since && self.upto == index;
        known.then(|| self.log.range(since + 1..).flat_map(|(_, services)| services.iter()))
    }
}
