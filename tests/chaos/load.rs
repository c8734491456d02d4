//! The load: clients that write and read through every agent, and record the answers.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use remora_testkit::history::{Action, History, OpResult, Pending};

use super::http_client::HttpClient;
use super::node::Node;

/// Pause between two requests of one client. It leaves CPU time for the agents.
const PAUSE: Duration = Duration::from_millis(20);
/// A client chooses another agent once in this many requests, even without an error.
const SWITCH_AGENT_ONE_IN: u32 = 30;

/// Current address of each agent.
pub type Addresses = Arc<RwLock<Vec<Ipv4Addr>>>;

/// State that all clients share.
pub struct Shared {
    pub http: HttpClient,
    pub addresses: Addresses,
    pub history: Mutex<History>,
    /// The revision at which the history begins. Nothing compacts it, so watches can start here.
    pub first_revision: u64,
    /// Descriptions of further errors.
    pub errors: Mutex<Vec<String>>,
    begun: Instant,
    stopped: AtomicBool,
    /// The revision up to which watchers have to receive everything. 0 while the load runs.
    goal: AtomicU64,
    acknowledged: AtomicU64,
    /// When the last write was acknowledged, and the longest gap between two writes since the last
    /// call of [`Shared::longest_gap`].
    gap: Mutex<(Instant, Duration)>,
}

/// The running clients and watchers, with their runtime.
pub struct Load {
    pub shared: Arc<Shared>,
    runtime: Runtime,
    clients: Vec<JoinHandle<()>>,
    watchers: Vec<JoinHandle<()>>,
}

/// One client. It stays with one agent until a request fails, as an app does with its sidecar.
#[derive(Clone)]
pub struct Client {
    pub shared: Arc<Shared>,
    pub name: String,
    agent: usize,
    count: u64,
}

impl Load {
    pub fn new(addresses: Addresses, first_revision: u64) -> Load {
        let runtime = Runtime::new().unwrap();
        let http = runtime.block_on(async { HttpClient::new() });
        let shared = Arc::new(Shared {
            http,
            addresses,
            history: Mutex::default(),
            first_revision,
            errors: Mutex::default(),
            begun: Instant::now(),
            stopped: AtomicBool::new(false),
            goal: AtomicU64::new(0),
            acknowledged: AtomicU64::new(0),
            gap: Mutex::new((Instant::now(), Duration::ZERO)),
        });
        Load { shared, runtime, clients: Vec::new(), watchers: Vec::new() }
    }

    /// Starts `count` clients of a kind, which run until the load stops.
    pub fn start_clients<C>(&mut self, kind: &str, count: usize, run: impl Fn(Client) -> C)
    where
        C: Future<Output = ()> + Send + 'static,
    {
        let clients = self.spawn(kind, count, run);
        self.clients.extend(clients);
    }

    /// Starts `count` watchers, which run until they have received every write.
    pub fn start_watchers<C>(&mut self, kind: &str, count: usize, run: impl Fn(Client) -> C)
    where
        C: Future<Output = ()> + Send + 'static,
    {
        let watchers = self.spawn(kind, count, run);
        self.watchers.extend(watchers);
    }

    fn spawn<C>(&self, kind: &str, count: usize, run: impl Fn(Client) -> C) -> Vec<JoinHandle<()>>
    where
        C: Future<Output = ()> + Send + 'static,
    {
        let clients = (0..count).map(|number| Client::new(self.shared.clone(), kind, number));
        clients.map(|client| self.runtime.spawn(run(client))).collect()
    }

    /// Returns a client that the test controls itself.
    pub fn client(&self, name: &str) -> Client {
        Client::new(self.shared.clone(), name, 0)
    }

    /// Stops the clients, and waits for requests in flight.
    pub fn stop(&mut self) {
        self.shared.stopped.store(true, Ordering::Relaxed);
        for client in self.clients.drain(..) {
            self.runtime.block_on(client).expect("a client does not panic");
        }
    }

    /// Waits until the watchers have received everything up to a revision.
    pub fn catch_up(&mut self, goal: u64) {
        self.shared.goal.store(goal, Ordering::Relaxed);
        for watcher in self.watchers.drain(..) {
            self.runtime.block_on(watcher).expect("a watcher does not panic");
        }
    }

    pub fn run<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }
}

impl Shared {
    /// Returns the time of the history's clock, in microseconds.
    pub fn now(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_micros()).unwrap()
    }

    pub fn authority(&self, agent: usize) -> String {
        Node::authority(self.addresses.read().unwrap()[agent])
    }

    /// Runs `work`, and records its outcome for each of the operations that it carries out at once.
    async fn record(
        &self,
        client: &str,
        actions: Vec<Action>,
        work: impl Future<Output = OpResult>,
    ) -> OpResult {
        let writes =
            actions.iter().any(|action| matches!(action, Action::Put { .. } | Action::Cas { .. }));
        let called = self.now();
        let pending = actions.into_iter().map(|action| Pending::call(client, action, called));
        let end = work.await;
        let returned = self.now();
        let operations = pending.map(|pending| pending.end(end.clone(), returned));
        self.history.lock().unwrap().operations.extend(operations);
        if writes && matches!(end, OpResult::Wrote(_)) {
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
            let (last, longest) = &mut *self.gap.lock().unwrap();
            *longest = last.elapsed().max(*longest);
            *last = Instant::now();
        }
        end
    }

    pub fn stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }

    /// Returns the revision up to which watchers have to receive everything, or none while the load
    /// runs.
    pub fn goal(&self) -> Option<u64> {
        Some(self.goal.load(Ordering::Relaxed)).filter(|goal| *goal > 0)
    }

    pub fn add_error(&self, why: String) {
        self.errors.lock().unwrap().push(why);
    }

    /// Returns the number of acknowledged writes.
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// Returns the longest time without an acknowledged write since the last call.
    pub fn longest_gap(&self) -> Duration {
        let (last, longest) = &mut *self.gap.lock().unwrap();
        std::mem::take(longest).max(last.elapsed())
    }
}

impl Client {
    fn new(shared: Arc<Shared>, kind: &str, number: usize) -> Client {
        let agent = number % shared.addresses.read().unwrap().len();
        Client { shared, name: format!("{kind}-{number}"), agent, count: 0 }
    }

    /// Returns a unique name: the client's name and a number.
    pub fn next(&mut self) -> String {
        self.count += 1;
        format!("{}/{}", self.name, self.count)
    }

    /// Returns the address of the client's current agent.
    pub fn agent(&self) -> String {
        self.shared.authority(self.agent)
    }

    /// Pauses. Returns false once the load has stopped.
    pub async fn next_iteration(&mut self) -> bool {
        self.pause().await;
        if rand::random_ratio(1, SWITCH_AGENT_ONE_IN) {
            self.switch_agent();
        }
        !self.shared.stopped()
    }

    /// Pauses between two requests.
    pub async fn pause(&self) {
        tokio::time::sleep(PAUSE).await;
    }

    pub fn switch_agent(&mut self) {
        self.agent = rand::random_range(0..self.shared.addresses.read().unwrap().len());
    }

    /// Runs an operation and records its outcome. After an error the client chooses another agent.
    pub async fn record(
        &mut self,
        action: Action,
        work: impl Future<Output = OpResult>,
    ) -> OpResult {
        self.record_all(vec![action], work).await
    }

    /// Like [`Client::record`], for several operations that are carried out at once.
    pub async fn record_all(
        &mut self,
        actions: Vec<Action>,
        work: impl Future<Output = OpResult>,
    ) -> OpResult {
        let compares = actions.iter().any(|action| matches!(action, Action::Cas { .. }));
        let end = self.shared.record(&self.name, actions, work).await;
        if matches!(end, OpResult::Failed | OpResult::Unknown) && !compares {
            self.switch_agent();
        }
        end
    }
}
