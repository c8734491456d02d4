//! Clients that write, compare-and-set, delete and read through several agents, and record a
//! history.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use rand::RngExt;
use serde_json::{Value, json};

use remora_lifecycle::rng::Rng;
use remora_testkit::history::{Action, History, OpResult, Pending, ReadResult, Revision};

use super::api::{Api, CALL_TIMEOUT, Call, Failure, Reply, decode, encode, number};
use super::clock::{Now, micros};
use super::trace::Trace;

const KEYS: u32 = 6;
const COUNT: usize = 8;
/// Number of an additional client, which only reads. The others soon wait for a write if their
/// agent is cut off.
const READER: usize = COUNT;
/// Padding of each value. It is large enough that the log reaches the size for a snapshot within
/// seconds.
const PADDING: usize = 60;

/// Parts of the errors with which an agent rejects a write before it reaches the log. The calls
/// have no deadline of their own, so an exceeded one is the agent's wait for a leader.
const NOT_APPLIED: [&str; 5] = [
    "etcdserver: no leader",
    "etcdserver: too many requests",
    "database space exceeded",
    "context deadline exceeded",
    "No cluster leader",
];

/// All clients of a run, and their history.
pub struct Clients {
    clients: Vec<Client>,
    written: u64,
    pub history: History,
    /// The last revision that a client read of each key.
    known: Vec<Revision>,
    /// Clients start operations only while this is true.
    pub open: bool,
    /// The host that the reader uses. Without one, the reader is idle.
    pub reader_host: Option<usize>,
}

struct Client {
    next: Now,
    busy: Option<Busy>,
}

struct Busy {
    host: usize,
    pending: Pending,
    call: LocalBoxFuture<'static, OpResult>,
}

impl Clients {
    pub fn new() -> Clients {
        let clients = (0..=READER).map(|_| Client { next: Now::ZERO, busy: None }).collect();
        Clients {
            clients,
            written: 0,
            history: History::default(),
            known: vec![0; KEYS as usize],
            open: true,
            reader_host: None,
        }
    }

    pub fn are_idle(&self) -> bool {
        self.clients.iter().all(|client| client.busy.is_none())
    }

    /// Starts an operation for each idle client, and records finished ones.
    pub fn step(&mut self, now: Now, api: &Api, trace: &mut Trace) {
        for number in 0..self.clients.len() {
            let client = &self.clients[number];
            if self.open && client.busy.is_none() && client.next <= now {
                self.start_operation(number, api);
            }
            let client = &mut self.clients[number];
            let end = client.busy.as_mut().and_then(|busy| busy.call.as_mut().now_or_never());
            let Some(end) = end else { continue };
            let Some(busy) = client.busy.take() else { continue };
            client.next = now + Duration::from_millis(Rng.random_range(4..110));
            if matches!(end, OpResult::Failed | OpResult::Unknown) {
                client.next += Duration::from_millis(100);
            }
            self.record(number, busy, end, trace);
        }
    }

    fn record(&mut self, number: usize, busy: Busy, end: OpResult, trace: &mut Trace) {
        let at = micros();
        let operation = busy.pending.end(end, at);
        let key: usize = operation.action.key()[1..].parse().unwrap();
        if let OpResult::Read(ReadResult { value: Some((_, revision)), .. }) = &operation.end {
            self.known[key] = *revision;
        }
        let name = match &operation.action {
            Action::Put { value, .. } => format!("put {}", &value[..8]),
            Action::Cas { value, expected, .. } => format!("cas {expected} {}", &value[..8]),
            Action::Delete { .. } => "delete".to_owned(),
            Action::Get { .. } => "get".to_owned(),
            Action::StaleGet { .. } => "stale get".to_owned(),
        };
        let end = match &operation.end {
            OpResult::Read(ReadResult { revision, value }) => {
                format!("read {revision} {:?}", value.as_ref().map(|(_, revision)| revision))
            }
            other => format!("{other:?}"),
        };
        let (host, called) = (busy.host, operation.called);
        trace.note(format!("c{number} h{host} k{key} {name}, {called}..{at}: {end}"));
        self.history.record(operation);
    }

    fn start_operation(&mut self, number: usize, api: &Api) {
        let Some(host) = self.draw_host(number, api.hosts()) else { return };
        let action = self.draw(number);
        let pending = Pending::call(format!("c{number} at h{host}"), action.clone(), micros());
        let call = execute(api.clone(), host, action).boxed_local();
        self.clients[number].busy = Some(Busy { host, pending, call });
    }

    /// Returns mostly the client's own host. So the clients of other agents go on while one agent
    /// is cut off.
    fn draw_host(&self, number: usize, hosts: usize) -> Option<usize> {
        if number == READER {
            return self.reader_host;
        }
        match Rng.random_range(0..10) {
            0 => Some(Rng.random_range(0..hosts)),
            _ => Some(number % hosts),
        }
    }

    fn draw(&mut self, number: usize) -> Action {
        let place = Rng.random_range(0..KEYS);
        let key = format!("k{place}");
        if number == READER {
            return Action::Get { key };
        }
        self.written += 1;
        let value = format!("v{number}.{:05}{}", self.written, "x".repeat(PADDING));
        match Rng.random_range(0..100) {
            0..40 => Action::Put { key, value },
            40..52 => Action::Cas { key, expected: self.known[place as usize], value },
            52..57 => Action::Delete { key },
            57..90 => Action::Get { key },
            _ => Action::StaleGet { key },
        }
    }
}

/// Converts a revision to the history's type.
pub fn at(revision: i64) -> Revision {
    u64::try_from(revision).unwrap()
}

async fn execute(api: Api, host: usize, action: Action) -> OpResult {
    let is_read = matches!(action, Action::Get { .. } | Action::StaleGet { .. });
    match api.send(host, &request(&action), CALL_TIMEOUT).await {
        Ok(reply) => parse_result(&action, &reply),
        Err(Failure::Refused) => OpResult::Failed,
        Err(Failure::Status(_, text)) if NOT_APPLIED.iter().any(|part| text.contains(*part)) => {
            OpResult::Failed
        }
        Err(_) if is_read => OpResult::Failed,
        Err(_) => OpResult::Unknown,
    }
}

fn request(action: &Action) -> Call {
    match action {
        Action::Get { key } => Call::etcd_get(key),
        Action::StaleGet { key } => {
            Call::etcd("kv/range", &json!({ "key": encode(key), "serializable": true }))
        }
        // Only some, because Consul's response has no revision to check.
        Action::Put { key, value } if Rng.random_bool(0.2) => {
            Call::consul_put(&format!("kv/{key}"), value.clone())
        }
        Action::Put { key, value } => Call::etcd_put(key, value),
        Action::Cas { key, expected, value } => {
            let key = encode(key);
            let txn = json!({
                "compare": [{ "key": key, "target": "MOD", "mod_revision": expected }],
                "success": [{ "request_put": { "key": key, "value": encode(value) } }],
            });
            Call::etcd("kv/txn", &txn)
        }
        Action::Delete { key } => Call::etcd_delete(key),
    }
}

fn parse_result(action: &Action, reply: &Reply) -> OpResult {
    let revision = reply.revision();
    match action {
        Action::Get { .. } | Action::StaleGet { .. } => {
            let row = reply.json["kvs"].get(0);
            let value = row.map(|row| (decode(&row["value"]), number(&row["mod_revision"])));
            OpResult::Read(ReadResult { revision, value })
        }
        Action::Put { .. } if reply.json == Value::Bool(true) => OpResult::Wrote(None),
        Action::Cas { .. } if reply.json["succeeded"] != Value::Bool(true) => OpResult::Failed,
        Action::Delete { .. } if number(&reply.json["deleted"]) == 0 => {
            OpResult::Read(ReadResult { revision, value: None })
        }
        Action::Put { .. } | Action::Cas { .. } | Action::Delete { .. } => {
            OpResult::Wrote(Some(revision))
        }
    }
}
