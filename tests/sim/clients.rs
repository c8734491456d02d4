//! Clients that write, compare-and-set, delete and read through several agents, and record a
//! history.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;

use remora_cluster::{Cluster, Consistency, ProposeError};
use remora_lifecycle::rng::Rng;
use remora_model::KeyRange;
use remora_state::{Command, DeleteRange, KvCommand, Outcome, Put, State};
use remora_testkit::history::{Action, History, Micros, OpResult, Pending, ReadResult, Revision};

use super::clock::{Now, micros};
use super::host::Host;
use super::trace::Trace;

const KEYS: u32 = 6;
const COUNT: usize = 8;
/// Number of an additional client, which only reads. The others soon wait for a write if their
/// agent is cut off.
const READER: usize = COUNT;
/// Padding of each value. It is large enough that the log reaches the size for a snapshot within
/// seconds.
const PADDING: usize = 60;

/// Outcomes of operations, as reported by the tasks that ran them.
type Finished = Arc<Mutex<Vec<(usize, u64, OpResult, Micros)>>>;

/// All clients of a run, and their history.
pub struct Clients {
    clients: Vec<Client>,
    finished: Finished,
    written: u64,
    serial: u64,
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
    serial: u64,
    host: usize,
    pending: Pending,
}

impl Clients {
    pub fn new() -> Clients {
        let clients = (0..=READER).map(|_| Client { next: Now::ZERO, busy: None }).collect();
        Clients {
            clients,
            finished: Arc::default(),
            written: 0,
            serial: 0,
            history: History::default(),
            known: vec![0; KEYS as usize],
            open: true,
            reader_host: None,
        }
    }

    pub fn are_idle(&self) -> bool {
        self.clients.iter().all(|client| client.busy.is_none())
    }

    /// Records finished operations, and starts one for each idle client.
    pub fn step(&mut self, now: Now, hosts: &[Host], trace: &mut Trace) {
        let ended: Vec<_> = std::mem::take(&mut *self.finished.lock().unwrap());
        for (number, serial, end, at) in ended {
            let client = &mut self.clients[number];
            if client.busy.as_ref().is_none_or(|busy| busy.serial != serial) {
                continue;
            }
            let Some(busy) = client.busy.take() else { continue };
            client.next = now + Duration::from_millis(Rng.random_range(4..110));
            if end == OpResult::Failed {
                client.next += Duration::from_millis(100);
            }
            self.record(number, busy, end, at, trace);
        }
        for number in 0..self.clients.len() {
            let client = &self.clients[number];
            if self.open && client.busy.is_none() && client.next <= now {
                self.start_operation(number, hosts);
            }
        }
    }

    fn record(&mut self, number: usize, busy: Busy, end: OpResult, at: Micros, trace: &mut Trace) {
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

    fn start_operation(&mut self, number: usize, hosts: &[Host]) {
        let Some(host) = self.draw_host(number, hosts.len()) else { return };
        let Some(cluster) = hosts[host].cluster() else {
            self.clients[number].next += Duration::from_millis(20);
            return;
        };
        let action = self.draw(number);
        self.serial += 1;
        let (serial, finished, cluster) = (self.serial, self.finished.clone(), cluster.clone());
        let pending = Pending::call(format!("c{number} at h{host}"), action.clone(), micros());
        self.clients[number].busy = Some(Busy { serial, host, pending });
        hosts[host].spawn(async move {
            let end = execute(&cluster, &action).await;
            finished.lock().unwrap().push((number, serial, end, micros()));
        });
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

    /// Records the operations in flight on a stopped host. Their outcome is unknown.
    pub fn host_stopped(&mut self, host: usize, trace: &mut Trace) {
        let now = micros();
        for number in 0..self.clients.len() {
            let Some(busy) = self.clients[number].busy.take_if(|busy| busy.host == host) else {
                continue;
            };
            self.record(number, busy, OpResult::Unknown, now, trace);
        }
    }
}

/// Converts a revision to the history's type.
pub fn at(revision: i64) -> Revision {
    u64::try_from(revision).unwrap()
}

async fn execute(cluster: &Cluster, action: &Action) -> OpResult {
    let key = Bytes::from(action.key().to_owned());
    let command = match action {
        Action::Get { .. } => {
            return match cluster.read(Consistency::Linearizable).await {
                Ok(state) => OpResult::Read(seen(&state, &key)),
                Err(_) => OpResult::Failed,
            };
        }
        Action::StaleGet { .. } => {
            return match cluster.read(Consistency::Local).await {
                Ok(state) => OpResult::Read(seen(&state, &key)),
                Err(_) => OpResult::Failed,
            };
        }
        Action::Put { value, .. } => Command::Put(Put {
            key: key.clone(),
            value: value.clone().into(),
            lease: Default::default(),
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        }),
        Action::Cas { value, expected, .. } => Command::Kv(KvCommand::Set {
            key: key.clone(),
            value: value.clone().into(),
            flags: 0,
            cas: Some(i64::try_from(*expected).unwrap()),
        }),
        Action::Delete { .. } => {
            let range = KeyRange::one(key.clone());
            Command::DeleteRange(DeleteRange { range, prev_kv: false })
        }
    };
    match cluster.propose(command).await {
        Ok(Outcome::Put { revision, .. }) => OpResult::Wrote(Some(at(revision))),
        Ok(Outcome::Deleted { count: 0, revision, .. }) => {
            OpResult::Read(ReadResult { revision: at(revision), value: None })
        }
        Ok(Outcome::Deleted { revision, .. }) => OpResult::Wrote(Some(at(revision))),
        Ok(Outcome::Kv(true)) => OpResult::Wrote(own_revision(&cluster.snapshot(), &key, action)),
        Ok(_) => OpResult::Failed,
        Err(ProposeError::Unknown(_)) => OpResult::Unknown,
        Err(_) => OpResult::Failed,
    }
}

pub fn seen(state: &State, key: &Bytes) -> ReadResult {
    let value = state
        .key(key)
        .map(|row| (String::from_utf8_lossy(&row.value).into_owned(), at(row.modified)));
    ReadResult { revision: at(state.revision()), value }
}

/// Returns the revision of a write whose response doesn't contain it, or none if the key was
/// overwritten since.
fn own_revision(state: &State, key: &Bytes, action: &Action) -> Option<Revision> {
    let row = state.key(key)?;
    let Action::Cas { value, .. } = action else { return None };
    (row.value == value.as_bytes()).then(|| at(row.modified))
}
