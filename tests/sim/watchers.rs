//! Clients that keep a copy of the keys: by etcd's watches, which they resume at other agents, and
//! by Consul's blocking queries.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::mpsc::UnboundedReceiver;

use remora_state::State;
use remora_testkit::history::{Event, Watch};

use super::api::{Api, CALL_TIMEOUT, Call, Client, Failure, Part, decode, encode, items, number};
use super::faults::millis;
use super::tasks::{Journal, Tasks, sleep, timeout, wait_until};

/// The watched keys begin with `PREFIX`, and so are below `RANGE_END`.
const PREFIX: &str = "k";
const RANGE_END: &str = "l";
/// Time after which a watch moves to another agent, in milliseconds.
const CONNECTION_TIME: std::ops::Range<u64> = 500..3000;
const RECONNECT_DELAY: Duration = Duration::from_millis(40);

type Keys = BTreeMap<String, String>;

/// All watchers. The first two use etcd's API.
#[derive(Default)]
pub struct Watchers(Vec<Rc<Watcher>>);

impl Watchers {
    pub fn start(&mut self, tasks: &mut Tasks, api: &Api, journal: &Journal) {
        for (host, name) in ["watcher 1", "watcher 2", "the blocking query"].into_iter().enumerate()
        {
            self.0.push(Rc::new(Watcher {
                name,
                client: Client::new(api, host),
                journal: journal.clone(),
                is_online: Cell::new(true),
                keys: RefCell::default(),
                version: Cell::new(0),
                watches: RefCell::default(),
            }));
        }
        tasks.spawn(self.0[0].clone().list_and_watch());
        tasks.spawn(self.0[1].clone().list_and_watch());
        tasks.spawn(self.0[2].clone().run_blocking_queries());
    }

    /// Disconnects the first watcher until `reconnect`.
    pub fn disconnect_one(&self) {
        self.0[0].is_online.set(false);
    }

    pub fn disconnect_all(&self) {
        self.0.iter().for_each(|watcher| watcher.is_online.set(false));
    }

    pub fn reconnect(&self) {
        self.0.iter().for_each(|watcher| watcher.is_online.set(true));
    }

    /// Describes a watcher whose copy differs from the state, if there is one.
    pub fn find_stale(&self, state: &State) -> Option<String> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let rows = state.keys_with_prefix(PREFIX.as_bytes());
        let expected: Keys = rows.map(|(key, row)| (text(key), text(&row.value))).collect();
        let watcher = self.0.iter().find(|watcher| *watcher.keys.borrow() != expected)?;
        let keys = watcher.keys.borrow();
        let key =
            keys.keys().chain(expected.keys()).find(|it| keys.get(*it) != expected.get(*it))?;
        Some(format!(
            "{} got neither an update nor an error: at revision {} it has {key} = {:?}, but the \
             cluster at {} has {:?}",
            watcher.name,
            watcher.version.get(),
            keys.get(key),
            state.revision(),
            expected.get(key),
        ))
    }

    /// Returns what the watches have received so far.
    pub fn watches(&self) -> Vec<Watch> {
        self.0.iter().flat_map(|watcher| watcher.watches.borrow().clone()).collect()
    }
}

struct Watcher {
    name: &'static str,
    client: Client,
    journal: Journal,
    is_online: Cell<bool>,
    keys: RefCell<Keys>,
    /// The revision or index of `keys`.
    version: Cell<u64>,
    /// One for each listing of the keys. The last one is in progress.
    watches: RefCell<Vec<Watch>>,
}

impl Watcher {
    /// Replaces the copy. Its version must not fall, and must not stand for two contents.
    fn update(&self, version: u64, keys: Keys) {
        let (name, before) = (self.name, self.version.replace(version));
        if version < before {
            self.journal.violation(format!("{name} saw revision {version} after {before}"));
        } else if version == before && keys != *self.keys.borrow() {
            self.journal.violation(format!("{name} saw revision {version} twice, with other keys"));
        }
        *self.keys.borrow_mut() = keys;
    }

    async fn run_blocking_queries(self: Rc<Self>) {
        loop {
            sleep(millis(100..400)).await;
            wait_until(|| self.is_online.get()).await;
            let path = format!("kv/{PREFIX}?recurse&wait=1s&index={}", self.version.get());
            match self.client.send(&Call::consul_get(&path), CALL_TIMEOUT).await {
                Ok(reply) => {
                    let rows = items(&reply.json).map(|row| {
                        (row["Key"].as_str().unwrap().to_owned(), decode(&row["Value"]))
                    });
                    self.update(reply.index, rows.collect());
                    self.client.switch_agent();
                }
                Err(Failure::Status(404, _)) => self.keys.borrow_mut().clear(),
                Err(_) => {}
            }
        }
    }

    /// Lists the keys, and watches from there. Lists them again only if the watch is cancelled.
    async fn list_and_watch(self: Rc<Self>) {
        let range = json!({ "key": encode(PREFIX), "range_end": encode(RANGE_END) });
        let list = Call::etcd("kv/range", &range);
        loop {
            wait_until(|| self.is_online.get()).await;
            let Ok(reply) = self.client.send(&list, CALL_TIMEOUT).await else { continue };
            let rows = items(&reply.json["kvs"]);
            let keys = rows.map(|row| (decode(&row["key"]), decode(&row["value"]))).collect();
            self.update(reply.revision(), keys);
            self.watches.borrow_mut().push(Watch {
                name: self.name.to_owned(),
                prefix: PREFIX.to_owned(),
                from: reply.revision() + 1,
                ..Watch::default()
            });
            while timeout(millis(CONNECTION_TIME), self.is_cancelled_at_agent()).await != Some(true)
            {
                self.client.switch_agent();
                sleep(RECONNECT_DELAY).await;
            }
            self.journal.note(format!("the watch of {} is cancelled", self.name));
        }
    }

    /// Resumes the watch after the last revision that it has seen. Returns true if the agent
    /// cancels it, and false if the connection ends.
    async fn is_cancelled_at_agent(&self) -> bool {
        wait_until(|| self.is_online.get()).await;
        let from = self.version.get() + 1;
        let create = json!({
            "create_request": {
                "key": encode(PREFIX),
                "range_end": encode(RANGE_END),
                "start_revision": from.to_string(),
            },
        });
        let response = self.client.api.open(self.client.host(), &Call::etcd("watch", &create));
        let Some(mut response) = response else { return false };
        if let Some(watch) = self.watches.borrow_mut().last_mut() {
            watch.resumed.push((from, watch.events.len()));
        }
        let Some(Part::Head { status: 200, .. }) = response.recv().await else { return false };
        let mut unread: Vec<u8> = Vec::new();
        while let Some(Part::Data(data)) = self.receive(&mut response).await {
            unread.extend_from_slice(&data);
            while let Some(end) = unread.iter().position(|byte| *byte == b'\n') {
                let line: Value = serde_json::from_slice(&unread[..end]).unwrap();
                unread.drain(..=end);
                if line["result"]["canceled"] == Value::Bool(true) {
                    return true;
                }
                self.apply(&line["result"]["events"]);
            }
        }
        false
    }

    /// Returns the next part of a response, or none as soon as the watcher is disconnected.
    async fn receive(&self, response: &mut UnboundedReceiver<Part>) -> Option<Part> {
        wait_until(|| !self.is_online.get() || !response.is_empty() || response.is_closed()).await;
        response.try_recv().ok().filter(|_| self.is_online.get())
    }

    /// Applies the events of one message.
    fn apply(&self, events: &Value) {
        let mut watches = self.watches.borrow_mut();
        let Some(watch) = watches.last_mut() else { return };
        let message = watch.events.last().map_or(0, |event| event.message + 1);
        for event in items(events) {
            let row = &event["kv"];
            let (key, revision) = (decode(&row["key"]), number(&row["mod_revision"]));
            let is_deletion = event["type"].as_str() == Some("DELETE");
            let value = (!is_deletion).then(|| decode(&row["value"]));
            // Each write of the clients changes one key, so each event has a revision of its own.
            let mut keys = self.keys.borrow().clone();
            match &value {
                Some(value) => keys.insert(key.clone(), value.clone()),
                None => keys.remove(&key),
            };
            self.update(revision, keys);
            watch.events.push(Event { revision, key, value, message });
        }
    }
}
