//! Watches on every server, which resume by revision after restarts.

use std::time::Duration;

use remora_testkit::history::{Event, Watch};

use super::clients::at;
use super::clock::Now;
use super::host::Host;

const POLL_INTERVAL: Duration = Duration::from_millis(14);
/// Interval of bookmarks. It is long, because each one is checked against all events.
const BOOKMARK_INTERVAL: Duration = Duration::from_millis(900);

struct Watcher {
    watch: Watch,
    cursor: i64,
    next: Now,
    next_bookmark: Now,
    messages: u64,
    /// The watcher's connection broke.
    broken: bool,
}

/// The watcher of each host, if it has one.
pub struct Watchers(Vec<Option<Watcher>>);

impl Watchers {
    pub fn new(hosts: &[Host]) -> Watchers {
        let watcher = |host: &Host| Watcher {
            watch: Watch { name: format!("h{}", host.index), from: 2, ..Watch::default() },
            cursor: 2,
            next: Now::ZERO,
            next_bookmark: Now::ZERO,
            messages: 0,
            broken: false,
        };
        Watchers(hosts.iter().map(|host| host.is_server().then(|| watcher(host))).collect())
    }

    pub fn step(&mut self, now: Now, hosts: &[Host]) {
        for (watcher, host) in self.0.iter_mut().zip(hosts) {
            let Some(watcher) = watcher.as_mut().filter(|watcher| watcher.next <= now) else {
                continue;
            };
            watcher.next = now + POLL_INTERVAL;
            if !host.paused {
                watcher.poll(now, host);
            }
        }
    }

    pub fn host_stopped(&mut self, host: usize) {
        if let Some(Some(watcher)) = self.0.get_mut(host) {
            watcher.broken = true;
        }
    }

    pub fn into_watches(self) -> Vec<Watch> {
        self.0.into_iter().flatten().map(|watcher| watcher.watch).collect()
    }
}

impl Watcher {
    fn poll(&mut self, now: Now, host: &Host) {
        let Some(cluster) = host.cluster() else { return };
        let state = cluster.snapshot();
        let Some(history) = state.history().filter(|_| state.revision() >= self.cursor) else {
            return;
        };
        assert!(history.compacted() < self.cursor, "nothing is as old as to be compacted");
        if std::mem::take(&mut self.broken) {
            self.watch.resumed.push((at(self.cursor), self.watch.events.len()));
        }
        for (revision, log) in history.from(self.cursor) {
            self.watch.events.extend(log.events.iter().map(|event| Event {
                revision: at(revision),
                key: String::from_utf8_lossy(&event.key).into_owned(),
                value: event.row.as_ref().map(|row| String::from_utf8_lossy(&row.value).into()),
                message: self.messages,
            }));
            self.cursor = revision + 1;
        }
        self.messages += 1;
        if self.next_bookmark <= now {
            self.next_bookmark = now + BOOKMARK_INTERVAL;
            self.watch.bookmarks.push((at(state.revision()), self.watch.events.len()));
        }
    }
}
