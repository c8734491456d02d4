//! A network inside the test process; each direction of each link can be cut.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use remora_net::{BindError, Connection, PeerListener, PeerNetwork, ResolveError};

use crate::Environment;

/// Bytes in flight that the receiver has not read yet.
const WINDOW: usize = 64 * 1024;
const FIRST_PORT: u16 = 40_000;

#[derive(Default)]
struct Topology {
    /// Name and queue of the agent that listens on each address.
    owners: BTreeMap<SocketAddr, (String, mpsc::UnboundedSender<Accepted>)>,
    ports: u16,
    /// Links that hold back what the first agent sends to the second.
    cut: BTreeSet<(String, String)>,
    /// Pairs of agents without a route: connecting fails at once.
    blocked: BTreeSet<(String, String)>,
    /// The bytes per second of each connection from the first agent to the second.
    rates: BTreeMap<(String, String), u32>,
}

type Accepted = (Connection, SocketAddr);

/// The simulated network.
#[derive(Clone)]
pub(super) struct TestNetwork {
    plan: Arc<Mutex<Topology>>,
    changed: Arc<watch::Sender<()>>,
}

/// One agent's access to the network.
struct Endpoint {
    test_network: TestNetwork,
    name: String,
}

impl TestNetwork {
    pub fn new() -> TestNetwork {
        TestNetwork { plan: Arc::default(), changed: Arc::new(watch::Sender::new(())) }
    }

    /// Returns the environment of the agent with that name.
    pub fn environment(&self, name: &str) -> Environment {
        let port = Endpoint { test_network: self.clone(), name: name.to_owned() };
        Environment { network: Arc::new(port), ..Environment::default() }
    }

    fn plan(&self) -> MutexGuard<'_, Topology> {
        self.plan.lock()
    }

    fn change(&self, change: impl FnOnce(&mut Topology)) {
        change(&mut self.plan());
        self.changed.send_replace(());
    }

    /// Holds back everything that `from` sends to `to`.
    pub fn cut(&self, from: &str, to: &str) {
        self.change(|plan| _ = plan.cut.insert((from.to_owned(), to.to_owned())));
    }

    /// Cuts the link in both directions.
    pub fn cut_both_ways(&self, one: &str, other: &str) {
        self.cut(one, other);
        self.cut(other, one);
    }

    /// Limits the rate at which `from` sends to `to`, on each connection.
    pub fn throttle(&self, from: &str, to: &str, bytes_per_second: u32) {
        self.plan().rates.insert((from.to_owned(), to.to_owned()), bytes_per_second);
    }

    /// Restores all links, and delivers what was held back.
    pub fn heal(&self) {
        self.change(|plan| plan.cut.clear());
    }

    /// Makes connections between the two agents fail at once.
    pub fn block(&self, one: &str, other: &str) {
        let (one, other) = (one.to_owned(), other.to_owned());
        self.change(|plan| plan.blocked.extend([(one.clone(), other.clone()), (other, one)]));
    }

    /// Makes only the connections that `from` opens to `to` fail.
    pub fn block_one_way(&self, from: &str, to: &str) {
        self.change(|plan| _ = plan.blocked.insert((from.to_owned(), to.to_owned())));
    }

    pub fn open(&self, one: &str, other: &str) {
        let among = |pair: &(String, String)| {
            [pair.0.as_str(), pair.1.as_str()] == [one, other]
                || [pair.1.as_str(), pair.0.as_str()] == [one, other]
        };
        self.change(|plan| plan.blocked.retain(|pair| !among(pair)));
    }

    async fn until(&self, holds: impl Fn(&Topology) -> bool) {
        let mut changed = self.changed.subscribe();
        while !holds(&self.plan()) {
            changed.changed().await.unwrap();
        }
    }

    async fn passes(&self, from: &str, to: &str) {
        let link = (from.to_owned(), to.to_owned());
        self.until(|plan| !plan.cut.contains(&link)).await;
    }
}

/// Copies bytes from `from` to `to`. The end of the stream also waits while the link is cut.
async fn carry(
    test_network: TestNetwork,
    link: (String, String),
    mut from: ReadHalf<DuplexStream>,
    mut to: WriteHalf<DuplexStream>,
) {
    let mut bytes = vec![0; 16 * 1024];
    loop {
        let read = from.read(&mut bytes).await.unwrap_or(0);
        let rate = test_network.plan().rates.get(&link).copied();
        if let Some(rate) = rate {
            sleep(Duration::from_secs(read as u64) / rate).await;
        }
        test_network.passes(&link.0, &link.1).await;
        if read == 0 || to.write_all(&bytes[..read]).await.is_err() {
            let _ = to.shutdown().await;
            return;
        }
    }
}

impl PeerNetwork for Endpoint {
    fn connect(&self, to: SocketAddr) -> BoxFuture<'static, io::Result<Connection>> {
        let (test_network, name) = (self.test_network.clone(), self.name.clone());
        async move {
            let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
            let known = test_network.plan().owners.get(&to).cloned();
            let (owner, arrivals) = known.ok_or_else(refused)?;
            if test_network.plan().blocked.contains(&(name.clone(), owner.clone())) {
                return Err(io::ErrorKind::HostUnreachable.into());
            }
            // A new connection needs both directions.
            test_network.passes(&name, &owner).await;
            test_network.passes(&owner, &name).await;
            let (mine, near) = duplex(WINDOW);
            let (far, theirs) = duplex(WINDOW);
            let ((near_read, near_write), (far_read, far_write)) = (split(near), split(far));
            let (there, back) = ((name.clone(), owner.clone()), (owner, name));
            tokio::spawn(carry(test_network.clone(), there, near_read, far_write));
            tokio::spawn(carry(test_network, back, far_read, near_write));
            let from = SocketAddr::from(([127, 0, 0, 1], 1));
            arrivals.send((Box::new(theirs), from)).map_err(|_| refused())?;
            Ok(Box::new(mine) as Connection)
        }
        .boxed()
    }

    fn listen(&self, _: &str, at: SocketAddr) -> Result<Box<dyn PeerListener>, BindError> {
        let (sender, queue) = mpsc::unbounded_channel();
        let mut plan = self.test_network.plan();
        let mut addr = at;
        if addr.port() == 0 {
            addr.set_port(FIRST_PORT + plan.ports);
            plan.ports += 1;
        }
        plan.owners.insert(addr, (self.name.clone(), sender));
        Ok(Box::new(Socket { addr, queue }))
    }

    fn resolve(&self, name: &str) -> BoxFuture<'static, Result<Vec<SocketAddr>, ResolveError>> {
        let addr = name.parse().unwrap();
        async move { Ok(vec![addr]) }.boxed()
    }
}

struct Socket {
    addr: SocketAddr,
    queue: mpsc::UnboundedReceiver<Accepted>,
}

impl PeerListener for Socket {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.addr)
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        async move { self.queue.recv().await.ok_or_else(|| io::ErrorKind::NotConnected.into()) }
            .boxed()
    }
}
