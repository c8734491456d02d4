//! Watchers: some record all keys, some report the end of keys on leases.

use remora_testkit::history::Watch;
use remora_testkit::wire::Protocol;

use crate::clients::PREFIX;

use super::deletions::Deletions;
use super::watcher::{WatchUpdate, Watcher};
use super::{Caller, leases, locks};

/// Records what a watch of all keys receives.
pub async fn recorder(caller: Caller, protocol: Protocol) {
    let shared = caller.client.shared.clone();
    let (name, prefix) = (caller.client.name.clone(), PREFIX.to_owned());
    let mut watcher = Watcher::new(caller, protocol, &prefix, shared.first_revision);
    let mut watch = Watch { name, prefix, from: shared.first_revision, ..Watch::default() };
    while let Some(update) = watcher.next().await {
        let had = watch.events.len();
        match update {
            WatchUpdate::Events(events) => watch.events.extend(events),
            WatchUpdate::Upto(revision) => watch.bookmarks.push((revision, had)),
            WatchUpdate::Resumed(revision) => watch.resumed.push((revision, had)),
        }
    }
    shared.history.lock().unwrap().watches.push(watch);
}

/// Records deleted keys. Each agent has one such watcher for leases and one for locks.
pub async fn report_deletions(caller: Caller, deletions: Deletions, of_locks: bool) {
    let shared = caller.client.shared.clone();
    let prefix = if of_locks { locks::PREFIX } else { leases::PREFIX };
    let mut watcher = Watcher::new(caller, Protocol::Grpc, prefix, shared.first_revision);
    while let Some(update) = watcher.next().await {
        let WatchUpdate::Events(events) = update else { continue };
        for event in events.into_iter().filter(|event| event.value.is_none()) {
            deletions.record(event.key, event.revision, shared.now());
        }
    }
}
