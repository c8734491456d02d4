//! UDP upstreams. The runtime has one thread, so the proxy reads nothing of a burst until the test
//! waits. The tests play the instances themselves.

mod delivery;
mod instances;
mod sessions;

use socket2::{Domain, SockRef, Socket, Type};
use tokio::net::UdpSocket;

use super::*;

const DROPPED: &str = "remora_proxy_dropped_datagrams_total";
const ERRORS: &str = "remora_proxy_instance_errors_total";
const ACTIVE: &str = "remora_proxy_active";

fn config() -> UpstreamConfig {
    config_at("127.0.0.1:0")
}

fn config_at(listen: &str) -> UpstreamConfig {
    let mut config =
        UpstreamConfig::new("api", Listen::Udp(listen.parse().unwrap()), Protocol::Udp);
    config.insecure = true;
    config.balance = Policy::RoundRobin;
    config.timeouts.drain = 2 * DEADLINE;
    config
}

/// A client or an instance.
struct Peer(UdpSocket);

impl Peer {
    fn new() -> Peer {
        Peer::bind("127.0.0.1:0".parse().unwrap(), false).unwrap()
    }

    fn bind(addr: SocketAddr, is_shared: bool) -> std::io::Result<Peer> {
        let socket = Socket::new(Domain::for_address(addr), Type::DGRAM.nonblocking(), None)?;
        socket.set_reuse_address(is_shared)?;
        socket.set_recv_buffer_size(1 << 20)?;
        socket.bind(&addr.into())?;
        UdpSocket::from_std(socket.into()).map(Peer)
    }

    fn addr(&self) -> SocketAddr {
        self.0.local_addr().unwrap()
    }

    /// Sends without yielding to the proxy.
    fn send(&self, payload: &[u8], to: SocketAddr) {
        SockRef::from(&self.0).send_to(payload, &to.into()).unwrap();
    }

    async fn receive(&self) -> (Vec<u8>, SocketAddr) {
        let mut payload = vec![0; 65_535];
        let (length, source) = soon(self.0.recv_from(&mut payload)).await.unwrap();
        payload.truncate(length);
        (payload, source)
    }

    /// Asserts that the next datagram has this payload. Returns its source.
    async fn expect(&self, expected: &[u8]) -> SocketAddr {
        let (payload, source) = self.receive().await;
        assert_eq!(payload, expected);
        source
    }

    /// Sends a datagram through the proxy. Returns the address from which the instance gets it.
    async fn reach(&self, harness: &Harness, instance: &Peer) -> SocketAddr {
        self.send(b"ping", harness.addr);
        instance.expect(b"ping").await
    }
}

/// A port that no other test gets. It is closed unless an instance from `open` exists.
struct Port(Peer);

impl Port {
    fn new() -> Port {
        let holder = Peer::new();
        let socket = SockRef::from(&holder.0);
        socket.set_reuse_address(true).unwrap();
        // A connected socket does not count as a receiver for other senders.
        socket.connect(&holder.addr().into()).unwrap();
        Port(holder)
    }

    fn addr(&self) -> SocketAddr {
        self.0.addr()
    }

    fn open(&self) -> Peer {
        Peer::bind(self.addr(), true).unwrap()
    }
}

/// Starts a proxy with one instance, whose id is `one`.
async fn start_with(config: UpstreamConfig, instance: SocketAddr) -> Harness {
    let harness = Harness::of(config).await;
    add(&harness, "one", instance).await;
    harness
}

async fn add(harness: &Harness, id: &str, addr: SocketAddr) {
    harness.register(id, &addr.ip().to_string(), addr.port(), 1).await;
    wait_for_state(harness, id, Some("ok")).await;
}

/// Returns the state of an instance, or none if it is not in the set.
fn state(harness: &Harness, id: &str) -> Option<String> {
    let mut rows = harness.proxy.status().into_iter();
    rows.find(|row| row.instance.as_ref().is_some_and(|known| known.id == id)).map(|row| row.state)
}

async fn wait_for_state(harness: &Harness, id: &str, expected: Option<&str>) {
    let what = format!("{id} is {expected:?}");
    eventually(&what, async || state(harness, id).as_deref() == expected).await;
}

async fn wait_for_metric(harness: &Harness, name: &str, label: &str, expected: u32) {
    let what = format!("{name} with {label} is {expected}");
    eventually(&what, async || harness.metric(name, label) == f64::from(expected)).await;
}
