//! The network between hosts: delays, cuts in one or both directions, connections torn down.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::mpsc;
use tokio::time::sleep;

use remora_net::{BindError, Connection, PeerListener, PeerNetwork, ResolveError};

use super::pipe::{End, Pipe};

/// Time after which a connection attempt without a response fails.
const CONNECT: Duration = Duration::from_secs(2);

/// Returns the name by which others join a host.
pub fn dns_name(host: usize) -> String {
    format!("h{host}.sim:8300")
}

/// Returns the host that a name stands for.
fn parse_name(name: &str) -> Option<usize> {
    name.strip_prefix('h')?.strip_suffix(".sim:8300")?.parse().ok()
}

fn address(host: usize, has_moved: bool) -> SocketAddr {
    let subnet = if has_moved { 2 } else { 1 };
    SocketAddr::from(([127, 0, subnet, u8::try_from(host.wrapping_add(1)).unwrap()], 8300))
}

/// A caller and a listener.
pub type Link = (usize, usize);

/// How a firewall blocks the connections that one host opens to another. Those that are opened in
/// the other direction work, and carry bytes both ways.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Block {
    /// Drops all packets, also those of open connections.
    Drop,
    /// Resets open connections, and refuses new ones.
    Refuse,
    /// Drops new connections. Open ones survive, as behind a stateful firewall.
    DropNew,
    /// Like `DropNew`, but only the oldest connection survives, such as a replication stream.
    KeepOldest,
}

impl Block {
    pub const ALL: [Block; 4] = [Block::Drop, Block::Refuse, Block::DropNew, Block::KeepOldest];
}

struct LinkState {
    random: SmallRng,
    /// Pairs of sender and receiver between which no bytes are delivered.
    cut: BTreeSet<(usize, usize)>,
    blocked: BTreeMap<Link, Block>,
    slow: BTreeMap<(usize, usize), Duration>,
    /// Delay between any two hosts, plus or minus a tenth.
    latency: Duration,
    /// Hosts without power, which don't respond. (The host of a dead process refuses connections.)
    powered_off: BTreeSet<usize>,
    /// Hosts that have a new address. Nothing responds at their old one.
    moved: BTreeSet<usize>,
    /// Hosts that still resolve names to the old addresses.
    stale_resolvers: BTreeSet<usize>,
}

/// State of the network, which every pipe checks before it delivers bytes.
#[derive(Clone)]
pub struct Links(Arc<Mutex<LinkState>>);

impl Links {
    pub fn is_open(&self, from: usize, to: usize) -> bool {
        !self.0.lock().unwrap().cut.contains(&(from, to))
    }

    pub fn block_of(&self, link: Link) -> Option<Block> {
        self.0.lock().unwrap().blocked.get(&link).copied()
    }

    fn is_powered_off(&self, host: usize) -> bool {
        self.0.lock().unwrap().powered_off.contains(&host)
    }

    pub fn delay(&self, from: usize, to: usize) -> Duration {
        let mut state = self.0.lock().unwrap();
        let jitter = Duration::from_micros(state.random.random_range(200..2500));
        let latency = state.latency.mul_f64(state.random.random_range(0.9..1.1));
        state.slow.get(&(from, to)).copied().unwrap_or_default() + latency + jitter
    }
}

type Incoming = (Connection, SocketAddr);

#[derive(Default)]
struct Ports {
    listening: BTreeMap<SocketAddr, mpsc::UnboundedSender<Incoming>>,
    pipes: Vec<Pipe>,
}

/// A handle of the simulated network.
#[derive(Clone)]
pub struct Net {
    pub links: Links,
    ports: Arc<Mutex<Ports>>,
}

impl Net {
    pub fn new(seed: u64) -> Net {
        let state = LinkState {
            random: SmallRng::seed_from_u64(seed),
            cut: BTreeSet::new(),
            blocked: BTreeMap::new(),
            slow: BTreeMap::new(),
            latency: Duration::ZERO,
            powered_off: BTreeSet::new(),
            moved: BTreeSet::new(),
            stale_resolvers: BTreeSet::new(),
        };
        Net { links: Links(Arc::new(Mutex::new(state))), ports: Arc::default() }
    }

    /// Returns the network as one host uses it.
    pub fn seen_from(&self, host: usize) -> Arc<dyn PeerNetwork> {
        Arc::new(HostNetwork { net: self.clone(), host })
    }

    fn pipes(&self, which: impl Fn(&Pipe) -> bool) -> Vec<Pipe> {
        let mut ports = self.ports.lock().unwrap();
        ports.pipes.retain(Pipe::is_alive);
        ports.pipes.iter().filter(|pipe| which(pipe)).cloned().collect()
    }

    pub fn cut(&self, from: usize, to: usize) {
        self.links.0.lock().unwrap().cut.insert((from, to));
    }

    pub fn block(&self, link: Link, block: Block) {
        self.links.0.lock().unwrap().blocked.insert(link, block);
        let spared_pipes = match block {
            Block::Drop | Block::DropNew => usize::MAX,
            // A connection has a pipe for each direction.
            Block::KeepOldest => 2,
            Block::Refuse => 0,
        };
        self.pipes(|pipe| pipe.link == link).iter().skip(spared_pipes).for_each(Pipe::reset);
    }

    pub fn unblock(&self, link: Link) {
        self.links.0.lock().unwrap().blocked.remove(&link);
        self.pipes(|pipe| pipe.link == link).iter().for_each(Pipe::wake_reader);
    }

    /// Returns the current address of a host.
    pub fn address(&self, host: usize) -> SocketAddr {
        address(host, self.links.0.lock().unwrap().moved.contains(&host))
    }

    /// Gives stopped hosts new addresses. The hosts in `late` don't learn them by name until
    /// `refresh_names`.
    pub fn move_hosts(&self, hosts: &[usize], late: &[usize]) {
        let mut state = self.links.0.lock().unwrap();
        state.moved.extend(hosts);
        state.stale_resolvers.extend(late);
    }

    pub fn refresh_names(&self) {
        self.links.0.lock().unwrap().stale_resolvers.clear();
    }

    /// Resets all connections between two hosts, and refuses new ones in both directions.
    pub fn reject(&self, one: usize, other: usize) {
        self.block((one, other), Block::Refuse);
        self.block((other, one), Block::Refuse);
    }

    /// Sets the delay between hosts.
    pub fn set_latency(&self, latency: Duration) {
        self.links.0.lock().unwrap().latency = latency;
    }

    pub fn slow(&self, from: usize, to: usize, by: Duration) {
        self.links.0.lock().unwrap().slow.insert((from, to), by);
    }

    pub fn repair(&self, from: usize, to: usize) {
        let mut state = self.links.0.lock().unwrap();
        state.cut.remove(&(from, to));
        state.blocked.remove(&(from, to));
        state.slow.remove(&(from, to));
        drop(state);
        for pipe in self.pipes(|pipe| (pipe.from, pipe.to) == (from, to)) {
            pipe.wake_reader();
        }
    }

    /// Resets all connections between two hosts.
    pub fn reset_connections(&self, one: usize, other: usize) {
        for pipe in self.pipes(|p| (p.from, p.to) == (one, other) || (p.to, p.from) == (one, other))
        {
            pipe.reset();
        }
    }

    /// Closes the connections of a stopped process. Its peers are notified at once, or not at all
    /// if the host lost its power.
    pub fn host_stopped(&self, host: usize, power: bool) {
        let at = self.address(host);
        self.ports.lock().unwrap().listening.remove(&at);
        for pipe in self.pipes(|pipe| pipe.from == host || pipe.to == host) {
            if power { pipe.lose() } else { pipe.reset() }
        }
        if power {
            self.links.0.lock().unwrap().powered_off.insert(host);
        }
    }

    /// Marks a host as running again, and resets the connections to its former process.
    pub fn host_started(&self, host: usize) {
        self.links.0.lock().unwrap().powered_off.remove(&host);
        let ports = self.ports.lock().unwrap();
        for pipe in ports.pipes.iter().filter(|pipe| pipe.from == host || pipe.to == host) {
            pipe.reset();
        }
    }

    async fn connect(self, from: usize, to: SocketAddr) -> io::Result<Connection> {
        let host = usize::from(match to.ip() {
            std::net::IpAddr::V4(ip) => ip.octets()[3],
            std::net::IpAddr::V6(_) => 0,
        })
        .wrapping_sub(1);
        sleep(self.links.delay(from, host) + self.links.delay(host, from)).await;
        let block = self.links.block_of((from, host));
        let reachable = self.links.is_open(from, host)
            && self.links.is_open(host, from)
            && matches!(block, None | Some(Block::Refuse))
            && to == self.address(host);
        if !reachable || self.links.is_powered_off(host) {
            sleep(CONNECT).await;
            return Err(io::ErrorKind::TimedOut.into());
        }
        if block == Some(Block::Refuse) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let out = Pipe::new(&self.links, from, host, (from, host));
        let back = Pipe::new(&self.links, host, from, (from, host));
        let mut ports = self.ports.lock().unwrap();
        let arrivals = ports.listening.get(&to).ok_or(io::ErrorKind::ConnectionRefused)?;
        let theirs: Connection = Box::new(End::new(out.clone(), back.clone()));
        if arrivals.send((theirs, self.address(from))).is_err() {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        ports.pipes.push(out.clone());
        ports.pipes.push(back.clone());
        Ok(Box::new(End::new(back, out)))
    }
}

struct HostNetwork {
    net: Net,
    host: usize,
}

impl PeerNetwork for HostNetwork {
    fn connect(&self, to: SocketAddr) -> BoxFuture<'static, io::Result<Connection>> {
        self.net.clone().connect(self.host, to).boxed()
    }

    fn listen(&self, _: &str, at: SocketAddr) -> Result<Box<dyn PeerListener>, BindError> {
        let (sender, queue) = mpsc::unbounded_channel();
        self.net.ports.lock().unwrap().listening.insert(at, sender);
        Ok(Box::new(Listener { at, queue }))
    }

    fn resolve(&self, name: &str) -> BoxFuture<'static, Result<Vec<SocketAddr>, ResolveError>> {
        let is_stale = self.net.links.0.lock().unwrap().stale_resolvers.contains(&self.host);
        let known = match parse_name(name) {
            Some(host) if is_stale => Some(address(host, false)),
            Some(host) => Some(self.net.address(host)),
            None => name.parse::<SocketAddr>().ok(),
        };
        let unknown = ResolveError {
            name: name.to_owned(),
            why: "the simulation has no such name".to_owned(),
        };
        async move { known.map(|addr| vec![addr]).ok_or(unknown) }.boxed()
    }
}

struct Listener {
    at: SocketAddr,
    queue: mpsc::UnboundedReceiver<Incoming>,
}

impl PeerListener for Listener {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.at)
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Connection, SocketAddr)>> {
        async move {
            match self.queue.recv().await {
                Some(arrived) => Ok(arrived),
                None => std::future::pending().await,
            }
        }
        .boxed()
    }
}
