//! A writer, a watcher, two contenders for a lock and a DNS client, which run across the move.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread::{self, Scope, ScopedJoinHandle};
use std::time::Duration;

use parking_lot::RwLock;
use serde_json::json;

use remora_testkit::{Client, dig, wait_until};

use super::setup::{put, value};

/// The pause between two requests of a client.
const PACE: Duration = Duration::from_millis(10);

/// Tries to acquire a lock with a new session, and returns the session if that succeeds.
pub fn acquire(client: &Client, key: &str) -> Option<String> {
    let session = put(client, "/v1/session/create", json!({ "LockDelay": "1ms" }));
    let session = session["ID"].as_str().unwrap();
    let is_held = put(client, &format!("/v1/kv/{key}?acquire={session}"), session) == true;
    is_held.then(|| session.to_owned())
}

#[derive(Default)]
struct Counts {
    written: AtomicU64,
    watched: AtomicU64,
    locked: AtomicU64,
    resolved: AtomicU64,
}

pub struct Clients {
    /// Where the writer and the contenders send requests. They pause while it is replaced.
    pub side: RwLock<Client>,
    remora: Client,
    counts: Counts,
    is_held: AtomicBool,
    is_stopping: AtomicBool,
}

/// Stops the clients when it is dropped, so that a failed test ends.
pub struct Running<'a> {
    clients: &'a Clients,
    threads: Vec<ScopedJoinHandle<'a, ()>>,
}

impl Clients {
    pub fn new(consul: Client, remora: Client) -> Clients {
        Clients {
            side: RwLock::new(consul),
            remora,
            counts: Counts::default(),
            is_held: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
        }
    }

    pub fn start<'a>(&'a self, scope: &'a Scope<'a, '_>, dns: Ipv4Addr) -> Running<'a> {
        let mut index = 0;
        let threads = vec![
            scope.spawn(|| self.repeat(|| self.write())),
            scope.spawn(move || self.repeat(|| self.watch(&mut index))),
            scope.spawn(|| self.repeat(|| self.lock())),
            scope.spawn(|| self.repeat(|| self.lock())),
            scope.spawn(move || self.repeat(|| self.resolve(dns))),
        ];
        Running { clients: self, threads }
    }

    /// Waits until every client has succeeded once more.
    pub fn wait_for_progress(&self) {
        let Counts { written, watched, locked, resolved } = &self.counts;
        for count in [written, watched, locked, resolved] {
            let before = count.load(SeqCst);
            wait_until("a client makes progress", || count.load(SeqCst) > before);
        }
    }

    fn repeat(&self, mut step: impl FnMut()) {
        while !self.is_stopping.load(SeqCst) {
            step();
            thread::sleep(PACE);
        }
    }

    fn write(&self) {
        let side = self.side.read();
        let last = self.counts.written.load(SeqCst);
        assert_eq!(value(&side, "count"), (last > 0).then(|| last.to_string()));
        put(&side, &format!("/v1/kv/log/{last}"), "");
        put(&side, "/v1/kv/count", last + 1);
        self.counts.written.store(last + 1, SeqCst);
    }

    fn watch(&self, index: &mut u64) {
        let answer = self.remora.get(&format!("/v1/kv/count?raw&wait=1s&index={index}")).unwrap();
        *index = answer.header("x-consul-index").unwrap().parse().unwrap();
        let count = answer.text().parse().unwrap_or(0);
        assert!(self.counts.watched.swap(count, SeqCst) <= count, "the count went backwards");
    }

    fn lock(&self) {
        let side = self.side.read();
        let Some(session) = acquire(&side, "job") else { return };
        assert!(!self.is_held.swap(true, SeqCst), "the lock has two holders");
        thread::sleep(PACE);
        self.is_held.store(false, SeqCst);
        put(&side, &format!("/v1/kv/job?release={session}"), "");
        self.counts.locked.fetch_add(1, SeqCst);
    }

    fn resolve(&self, dns: Ipv4Addr) {
        for name in ["web.service.consul", "api.service.consul"] {
            assert_eq!(dig(dns, name, "A").len(), 1, "{name}");
        }
        self.counts.resolved.fetch_add(1, SeqCst);
    }
}

impl Running<'_> {
    /// Stops the clients, and checks that Remora has every acknowledged write.
    pub fn finish(mut self) {
        let Clients { remora, counts, is_stopping, .. } = self.clients;
        is_stopping.store(true, SeqCst);
        for thread in self.threads.drain(..) {
            thread.join().unwrap();
        }
        let log = remora.get("/v1/kv/log/?keys").unwrap().json();
        assert_eq!(log.as_array().unwrap().len() as u64, counts.written.load(SeqCst));
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.clients.is_stopping.store(true, SeqCst);
    }
}
