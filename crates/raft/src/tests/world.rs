//! Shared helpers: directories, commands, and servers that can be killed.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use remora_lifecycle::disk::{Disk as _, RealDisk};
use remora_model::{CallError, LeaseId, LogMark, NodeId, NodeName, Role};
use remora_replica::Replica;
use remora_rpc::RpcChannel;
use remora_state::{Admission, ClusterBootstrap, Command, Put, Settings, SnapshotScope};
use remora_telemetry::Metrics;

use super::faulty_disk::{FaultyDisk, SharedDisk};
use crate::network::messages::{self, ChunkReply, Response};
use crate::{Config, LogSizes, Marker, ProposeError, RaftHandle, Status, Transport};

/// Returns a directory below the build directory, as syncs on its file system reach a disk.
pub fn dir() -> TempDir {
    let base = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/raft-tests");
    std::fs::create_dir_all(&base).unwrap();
    tempfile::tempdir_in(base).unwrap()
}

/// Bytes of a snapshot that are sent in one request.
pub const CHUNK: usize = 4096;

pub fn config(id: u64, dir: &TempDir) -> Config {
    let sizes = LogSizes {
        segment_bytes: 64 * 1024,
        keep_entries: 2,
        cache_bytes: 0,
        snapshot_chunk: CHUNK,
        ..LogSizes::default()
    };
    Config { sizes, ..Config::new(NodeId(id), dir.path()) }
}

/// A transport that reaches no server.
pub struct NoTransport;

impl Transport for NoTransport {
    fn call(
        &self,
        to: NodeId,
        _: RpcChannel,
        _: Bytes,
        _: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CallError>> {
        Box::pin(async move { Err(CallError::NotSent(format!("there is no way to {to}"))) })
    }
}

pub fn bootstrap_command() -> Command {
    Command::Bootstrap(ClusterBootstrap {
        cluster: 7,
        lineage: 1,
        settings: Settings::default(),
        founder: Admission {
            name: NodeName::new("one").unwrap(),
            nonce: 1,
            role: Role::Server,
            peer_addr: ([127, 0, 0, 1], 8300).into(),
            client_urls: Vec::new(),
            version: "test".to_owned(),
            level: remora_state::LEVEL,
            token: None,
        },
        trust: Default::default(),
        acl: None,
    })
}

pub fn put(key: &str, value: impl Into<Bytes>) -> Command {
    Command::Put(Put {
        key: key.as_bytes().to_vec().into(),
        value: value.into(),
        lease: LeaseId::NONE,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}

/// Carries messages between the servers of one process, along links that can be cut.
#[derive(Default)]
struct Switch {
    servers: Mutex<BTreeMap<u64, RaftHandle>>,
    cut: Mutex<BTreeSet<u64>>,
    pieces: Mutex<Pieces>,
    /// The next response that reports an installed snapshot is lost.
    drop_installed: AtomicBool,
}

/// Counts the requests with a snapshot chunk.
#[derive(Default)]
struct Pieces {
    carried: usize,
    /// Chunks are lost from this one on.
    stop_at: Option<usize>,
}

impl Switch {
    /// Returns true if a response reaches the sender.
    fn returns(&self, answer: &Bytes) -> bool {
        let taken =
            matches!(messages::decode(answer), Ok(Response::Chunk(ChunkReply::Installed(_))));
        !(taken && self.drop_installed.swap(false, Ordering::SeqCst))
    }

    /// Returns true if a chunk reaches the receiver.
    fn carries(&self) -> bool {
        let mut pieces = self.pieces.lock();
        if pieces.stop_at.is_some_and(|most| pieces.carried >= most) {
            return false;
        }
        pieces.carried += 1;
        true
    }
}

struct Port {
    from: u64,
    switch: Arc<Switch>,
}

impl Transport for Port {
    fn call(
        &self,
        to: NodeId,
        channel: RpcChannel,
        body: Bytes,
        within: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CallError>> {
        if channel == RpcChannel::Snapshot && body.len() > CHUNK && !self.switch.carries() {
            return Box::pin(async { Err(CallError::Lost("broken off".to_owned())) });
        }
        let is_cut = |id: u64| self.switch.cut.lock().contains(&id);
        let target = self.switch.servers.lock().get(&to.0).cloned();
        let Some(target) = target.filter(|_| !is_cut(self.from) && !is_cut(to.0)) else {
            return Box::pin(async move { Err(CallError::NotSent(format!("{to} is away"))) });
        };
        let mut answer = Box::pin(target.handle(&body));
        // Polled once at the moment of the call, which keeps calls in order.
        let first = answer.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        let switch = self.switch.clone();
        Box::pin(async move {
            let answer = match first {
                Poll::Ready(answer) => answer,
                Poll::Pending => timeout(within, answer)
                    .await
                    .map_err(|_| CallError::Lost("no answer in time".to_owned()))?,
            };
            let lost = || CallError::Lost("the answer was lost".to_owned());
            switch.returns(&answer).then_some(answer).ok_or_else(lost)
        })
    }
}

/// Starts a voter in each directory, all on the current runtime. Returns the leader.
pub async fn start_here(dirs: &[TempDir]) -> RaftHandle {
    let switch = Arc::new(Switch::default());
    for (id, dir) in (1..).zip(dirs) {
        let sizes = LogSizes { segment_bytes: 4 << 20, ..LogSizes::default() };
        let config = Config { sizes, ..config(id, dir) };
        let port = Arc::new(Port { from: id, switch: switch.clone() });
        let (writer, _) = remora_replica::new(SnapshotScope::Server);
        let raft = RaftHandle::open(config, writer, port, &Metrics::default()).await.unwrap();
        switch.servers.lock().insert(id, raft);
    }
    let first = switch.servers.lock()[&1].clone();
    form_cluster(&first, dirs.len() as u64).await;
    first
}

async fn form_cluster(first: &RaftHandle, servers: u64) {
    first.bootstrap().await.unwrap();
    first.propose(bootstrap_command()).await.unwrap();
    for id in 2..=servers {
        first.add_learner(NodeId(id)).await.unwrap();
    }
    first
        .change_voters_from(&[NodeId(1)].into(), (1..=servers).map(NodeId).collect())
        .await
        .unwrap();
}

struct Server {
    runtime: Runtime,
    raft: RaftHandle,
    replica: Replica,
}

/// Servers that each have a runtime of their own, so that one can be killed.
pub struct Cluster {
    here: Runtime,
    switch: Arc<Switch>,
    dirs: BTreeMap<u64, TempDir>,
    disks: BTreeMap<u64, Arc<FaultyDisk>>,
    /// The log mark that each server has stored.
    marks: BTreeMap<u64, Arc<Mutex<Option<LogMark>>>>,
    servers: BTreeMap<u64, Server>,
    /// How long a leader may be silent before an election. `None`: as in production.
    silence: Option<Duration>,
    /// The memory of servers at their next start, if it is not that of the machine.
    pub memory: BTreeMap<u64, usize>,
}

pub const TIMEOUT: Duration = Duration::from_secs(30);

impl Cluster {
    /// Starts servers that are all voters, with a bootstrapped state.
    pub fn new(servers: u64) -> Cluster {
        Cluster::of(servers, None)
    }

    /// Like [`Cluster::new`], but the first server stays the leader, however busy the machine is.
    pub fn with_fixed_leader(servers: u64) -> Cluster {
        Cluster::of(servers, Some(2 * TIMEOUT))
    }

    /// Like [`Cluster::new`], but a leader may be silent for `silence` before an election.
    pub fn with_election_timeout(servers: u64, silence: Duration) -> Cluster {
        Cluster::of(servers, Some(silence))
    }

    fn of(servers: u64, silence: Option<Duration>) -> Cluster {
        let here = Runtime::new().unwrap();
        let dirs = (1..=servers).map(|id| (id, dir())).collect();
        let disks = (1..=servers).map(|id| (id, Arc::default())).collect();
        let marks = (1..=servers).map(|id| (id, Arc::default())).collect();
        let switch = Arc::default();
        let mut cluster = Cluster {
            here,
            switch,
            dirs,
            disks,
            marks,
            servers: BTreeMap::new(),
            silence,
            memory: BTreeMap::new(),
        };
        (1..=servers).for_each(|id| cluster.start(id));
        let first = cluster.raft(1);
        cluster.here.block_on(form_cluster(&first, servers));
        cluster
    }

    pub fn start(&mut self, id: u64) {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let mark = self.marks[&id].clone();
        // The lost entries are above the floor, so only the other servers can detect the loss.
        let known = mark.lock().map(|mark| LogMark { floor: 0, ..mark });
        let keep = move |now| {
            *mark.lock() = Some(now);
            Ok(())
        };
        let marker = Marker(Arc::new(keep));
        let mut config = Config { mark: known, marker, ..config(id, &self.dirs[&id]) };
        if let Some(limit) = self.memory.get(&id) {
            config.memory = remora_lifecycle::memory::ServerMemory::new(*limit);
        }
        if let Some(silence) = self.silence {
            (config.election_min, config.election_max) = (silence, 2 * silence);
            config.proposal_timeout = Duration::from_secs(10);
        }
        let port = Arc::new(Port { from: id, switch: self.switch.clone() });
        let (writer, replica) = remora_replica::new(SnapshotScope::Server);
        let metrics = Metrics::default();
        let disk = Arc::new(SharedDisk(self.disks[&id].clone()));
        let opening = RaftHandle::open_on(disk, config, writer, port, &metrics);
        let raft = runtime.block_on(opening).unwrap();
        self.switch.servers.lock().insert(id, raft.clone());
        self.servers.insert(id, Server { runtime, raft, replica });
    }

    /// Kills a server between two instructions, without a shutdown.
    pub fn kill(&mut self, id: u64) {
        self.switch.servers.lock().remove(&id);
        let Server { runtime, raft, .. } = self.servers.remove(&id).unwrap();
        runtime.shutdown_timeout(Duration::from_secs(5));
        drop(raft);
        // A server with a request to it in flight keeps it alive for a moment.
        let lock = self.dirs[&id].path().join("lock");
        self.wait("its files are closed", || RealDisk.lock(&lock).is_ok());
    }

    pub fn stop_all(&mut self) {
        for (id, server) in std::mem::take(&mut self.servers) {
            self.switch.servers.lock().remove(&id);
            server.runtime.block_on(server.raft.shutdown());
        }
    }

    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.here.block_on(future)
    }

    pub fn raft(&self, id: u64) -> RaftHandle {
        self.servers[&id].raft.clone()
    }

    pub fn status(&self, id: u64) -> Status {
        Status::clone(&self.servers[&id].raft.status())
    }

    pub fn key_count(&self, id: u64) -> usize {
        self.servers[&id].replica.snapshot().key_count()
    }

    pub fn wait(&self, what: &str, done: impl Fn() -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !done() {
            assert!(Instant::now() < deadline, "timed out waiting until: {what}");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Returns the server that leads in the highest term. Waits until there is one.
    pub fn leader(&self) -> u64 {
        let find = || {
            let all = self.servers.keys().map(|id| (self.status(*id), *id));
            all.filter(|(status, _)| status.leads()).max_by_key(|(status, _)| status.term)
        };
        // It may have been deposed by the time of a second look.
        let found = Cell::new(None);
        self.wait("a server leads", || {
            found.set(find().map(|(_, id)| id));
            found.get().is_some()
        });
        found.get().unwrap()
    }

    /// Writes through the leader. Retries proposals that were never appended.
    pub fn write(&self, key: &str) {
        self.write_value(key, 1);
    }

    pub fn write_large(&self, key: &str) {
        self.write_value(key, 4000);
    }

    pub fn write_value(&self, key: &str, size: usize) {
        self.write_bytes(key, vec![7; size]);
    }

    fn write_bytes(&self, key: &str, value: Vec<u8>) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            assert!(Instant::now() < deadline, "nobody takes {key}");
            match self.here.block_on(self.raft(self.leader()).propose(put(key, value.clone()))) {
                Ok(_) => return,
                Err(
                    ProposeError::NoLeader
                    | ProposeError::Unknown(_)
                    | ProposeError::NoSpace
                    | ProposeError::Stopped(_),
                ) => {
                    std::thread::sleep(Duration::from_millis(5));
                }
                Err(error) => panic!("{error}"),
            }
        }
    }

    pub fn all_have(&self, keys: &[String]) {
        for (id, server) in &self.servers {
            self.wait(&format!("server {id} has every key"), || {
                let state = server.replica.snapshot();
                keys.iter().all(|key| state.key(key.as_bytes()).is_some())
            });
        }
    }

    pub fn disk(&self, id: u64) -> &FaultyDisk {
        &self.disks[&id]
    }

    /// Deletes all data of a server that was killed.
    pub fn wipe(&mut self, id: u64) {
        self.dirs.insert(id, dir());
        self.marks.insert(id, Arc::default());
    }

    /// Removes the last frames from the log of a server that was killed, as if never written.
    pub fn shorten(&mut self, id: u64, frames: usize) {
        let wal = self.dirs[&id].path().join("wal");
        let segments = std::fs::read_dir(&wal).unwrap().map(|file| file.unwrap().path());
        let last = segments.filter(|path| path.extension().is_some_and(|e| e == "wal")).max();
        let path = last.unwrap();
        let mut bytes = std::fs::read(&path).unwrap();
        let starts = crate::storage::wal::frames(&bytes);
        let from = starts[starts.len() - frames];
        bytes[from..].fill(0);
        std::fs::write(&path, bytes).unwrap();
    }

    /// Returns how many full snapshot chunks were sent so far.
    pub fn pieces(&self) -> usize {
        self.switch.pieces.lock().carried
    }

    /// Lets this many full chunks through, and then none. `None`: lets all of them through.
    pub fn stop_pieces_at(&self, most: Option<usize>) {
        self.switch.pieces.lock().stop_at = most;
    }

    /// Loses the next response that reports an installed snapshot.
    pub fn drop_install_response(&self) {
        self.switch.drop_installed.store(true, Ordering::SeqCst);
    }

    /// Writes a value that cannot be compressed.
    pub fn write_noise(&self, key: &str, size: usize) {
        let noise: Vec<u8> = std::iter::repeat_with(rand::random).take(size).collect();
        self.write_bytes(key, noise);
    }

    pub fn snapshot_dir(&self, id: u64) -> std::path::PathBuf {
        self.dirs[&id].path().join("snapshots")
    }

    /// Returns the names and sizes of the files in a server's snapshot directory.
    pub fn snapshot_files(&self, id: u64) -> Vec<(String, u64)> {
        let files = std::fs::read_dir(self.dirs[&id].path().join("snapshots")).unwrap();
        let files = files.map(|file| file.unwrap());
        files
            .map(|file| (file.file_name().into_string().unwrap(), file.metadata().unwrap().len()))
            .collect()
    }

    /// Cuts off a server: no message reaches it or comes from it.
    pub fn cut(&self, id: u64) {
        self.switch.cut.lock().insert(id);
    }

    pub fn heal(&self) {
        self.switch.cut.lock().clear();
    }

    pub fn snapshot(&self, id: u64) {
        self.servers[&id].runtime.block_on(self.servers[&id].raft.snapshot_now()).unwrap();
    }

    /// Returns the index of the oldest entry in a server's log.
    pub fn first_entry(&self, id: u64) -> u64 {
        self.servers[&id].raft.first_entry()
    }

    pub fn has_snapshot(&self, id: u64) -> bool {
        std::fs::read_dir(self.dirs[&id].path().join("snapshots"))
            .unwrap()
            .any(|file| file.unwrap().file_name().to_string_lossy().ends_with(".snap"))
    }
}
