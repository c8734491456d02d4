//! Listening sockets that outlive the agent. A service manager such as systemd keeps them while it
//! restarts the agent, so clients wait for a moment instead of being refused.
//!
//! The protocol is systemd's: `FDSTORE=1` hands a socket over, and the next process finds it by
//! `LISTEN_FDS` (sd_notify(3), sd_listen_fds(3)). Sockets of a `.socket` unit come the same way.
//! Those on which the agent does not listen are for the app of `remora run`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, io, thread};

use listenfd::ListenFd;
use parking_lot::Mutex;
use socket2::{Domain, SockRef, Type};
use tokio::net::{TcpListener, UdpSocket, UnixListener};

use remora_lifecycle::process::NamedSocket;

use crate::{BindError, ListenAddr, UnixBindError, listen, service_manager};

/// How long a bind is retried while the service manager closes a socket that is in its way.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
const RELEASE_POLL: Duration = Duration::from_millis(20);

/// The sockets that the service manager has passed to this process. Clones share them.
#[derive(Clone, Default)]
pub struct SocketStore(Arc<Mutex<Sockets>>);

#[derive(Default)]
struct Sockets {
    /// Those that no listener has taken.
    inherited: Vec<NamedSocket>,
    /// The addresses of those that an earlier agent has stored. Empty once the start is complete.
    stored: Vec<ListenAddr>,
    /// The names of the sockets in use that the service manager has.
    kept: BTreeSet<String>,
    is_available: bool,
}

impl SocketStore {
    /// Takes the sockets that were passed to this process. Without a service manager the store is
    /// empty, and keeps nothing.
    pub fn of_this_process() -> SocketStore {
        let mut passed = ListenFd::from_env();
        let names = env::var("LISTEN_FDNAMES").unwrap_or_default();
        let inherited = (0..passed.len()).filter_map(|i| {
            let name = names.split(':').nth(i).filter(|name| !name.is_empty()).unwrap_or("unknown");
            Some(NamedSocket { name: name.to_owned(), socket: take_socket(&mut passed, i)? })
        });
        SocketStore::of(inherited.collect())
    }

    fn of(inherited: Vec<NamedSocket>) -> SocketStore {
        let stored: Vec<ListenAddr> = inherited
            .iter()
            .filter_map(|one| address(&one.socket).filter(|addr| one.name == name(addr)))
            .collect();
        // systemd announces a store from version 254 on. The packaged unit does so for earlier ones.
        let is_announced = env::var("FDSTORE").is_ok_and(|max| max != "0");
        let is_available = service_manager::is_present() && (is_announced || !stored.is_empty());
        let sockets = Sockets { inherited, stored, kept: BTreeSet::new(), is_available };
        SocketStore(Arc::new(Mutex::new(sockets)))
    }

    /// Returns the inherited socket for this address, or opens one as [`listen::bind_tcp`] does.
    pub fn bind_tcp(
        &self,
        setting: &str,
        addr: SocketAddr,
        all: &[SocketAddr],
    ) -> Result<TcpListener, BindError> {
        let inherited = self.take(&ListenAddr::Tcp(addr)).pop();
        match inherited.and_then(|socket| TcpListener::from_std(socket.into()).ok()) {
            Some(listener) => Ok(listener),
            None => self.open(addr.port(), || listen::bind_tcp(setting, addr, all)),
        }
    }

    /// Returns all inherited sockets for this address, because the kernel delivers datagrams to each.
    /// If there is none, opens `count` that share the address.
    pub fn bind_udp(
        &self,
        setting: &str,
        addr: SocketAddr,
        all: &[SocketAddr],
        count: usize,
    ) -> Result<Vec<UdpSocket>, BindError> {
        let inherited = self.take(&ListenAddr::Udp(addr)).into_iter();
        let inherited: Vec<UdpSocket> =
            inherited.filter_map(|socket| UdpSocket::from_std(socket.into()).ok()).collect();
        if !inherited.is_empty() {
            return Ok(inherited);
        }
        let bind = || listen::bind_udp(setting, addr, all, count > 1);
        (0..count).map(|_| self.open(addr.port(), bind)).collect()
    }

    /// Returns the inherited socket for this path, or opens one as [`listen::bind_unix`] does.
    pub fn bind_unix(&self, setting: &str, path: &Path) -> Result<UnixListener, UnixBindError> {
        let addr = ListenAddr::Unix(path.to_owned());
        // No client can reach a socket whose file was removed.
        if !path.exists() && self.0.lock().stored.contains(&addr) {
            self.forget(&addr);
        }
        match self.take(&addr).pop().and_then(|socket| UnixListener::from_std(socket.into()).ok()) {
            Some(listener) => Ok(listener),
            None => listen::bind_unix(setting, path),
        }
    }

    fn take(&self, addr: &ListenAddr) -> Vec<OwnedFd> {
        let mut sockets = self.0.lock();
        let is_wanted = |one: &mut NamedSocket| {
            address(&one.socket).as_ref() == Some(addr)
                && SockRef::from(&one.socket).set_nonblocking(true).is_ok()
        };
        let taken: Vec<OwnedFd> =
            sockets.inherited.extract_if(.., is_wanted).map(|one| one.socket).collect();
        if !taken.is_empty() {
            sockets.kept.insert(name(addr));
        }
        taken
    }

    /// Binds a new socket. If the config has moved a listener to another address with the same port,
    /// the stored socket may be in its way, at this start and at every later one.
    fn open<T>(&self, port: u16, bind: impl Fn() -> Result<T, BindError>) -> Result<T, BindError> {
        let is_in_use = |bound: &Result<T, BindError>| {
            bound.as_ref().is_err_and(|error| error.source.kind() == io::ErrorKind::AddrInUse)
        };
        let mut bound = bind();
        if !is_in_use(&bound) {
            return bound;
        }
        let mut rivals = self.0.lock().stored.clone();
        rivals.retain(
            |it| matches!(it, ListenAddr::Tcp(at) | ListenAddr::Udp(at) if at.port() == port),
        );
        rivals.iter().for_each(|addr| self.forget(addr));
        let begun = Instant::now();
        while !rivals.is_empty() && is_in_use(&bound) && begun.elapsed() < RELEASE_TIMEOUT {
            // Only a start gets here, and its thread may block.
            thread::sleep(RELEASE_POLL);
            bound = bind();
        }
        bound
    }

    /// Has the service manager keep the sockets of one address for the next process.
    pub fn keep(&self, sockets: &[impl AsFd]) {
        let Some(name) = sockets.first().and_then(address).as_ref().map(name) else { return };
        if self.0.lock().kept.insert(name.clone()) {
            for socket in sockets {
                service_manager::notify(&format!("FDSTORE=1\nFDNAME={name}"), Some(socket.as_fd()));
            }
        }
    }

    /// Returns whether sockets outlive this process. A unit may have notifications, but no store.
    pub fn is_available(&self) -> bool {
        self.0.lock().is_available
    }

    /// Returns whether the socket for this address outlives this process.
    pub fn keeps(&self, addr: &ListenAddr) -> bool {
        self.is_available() && self.0.lock().kept.contains(&name(addr))
    }

    /// Has the service manager close every socket, after a start that has failed. The next may fail too,
    /// and clients are better refused than kept waiting.
    pub fn forget_all(&self) {
        self.forget_rest();
        for name in std::mem::take(&mut self.0.lock().kept) {
            remove_from_store(&name);
        }
    }

    /// Has the service manager close its copies. Otherwise clients would go on connecting to a socket
    /// that nobody serves.
    pub fn forget(&self, addr: &ListenAddr) {
        let (name, mut sockets) = (name(addr), self.0.lock());
        sockets.kept.remove(&name);
        sockets.stored.retain(|stored| stored != addr);
        sockets.inherited.retain(|one| one.name != name);
        remove_from_store(&name);
    }

    /// Closes the sockets that an earlier agent has stored, and that the config no longer names. Has to
    /// be called once all listeners are bound.
    pub fn forget_rest(&self) {
        let stored = std::mem::take(&mut self.0.lock().stored);
        for addr in stored {
            let is_unused = !self.0.lock().kept.contains(&name(&addr));
            if is_unused {
                self.forget(&addr);
            }
        }
    }

    /// Returns copies of the sockets that no listener has taken.
    pub fn for_app(&self) -> io::Result<Vec<NamedSocket>> {
        let sockets = self.0.lock();
        let copy = |one: &NamedSocket| {
            Ok(NamedSocket { name: one.name.clone(), socket: one.socket.try_clone()? })
        };
        sockets.inherited.iter().map(copy).collect()
    }
}

fn remove_from_store(name: &str) {
    service_manager::notify(&format!("FDSTOREREMOVE=1\nFDNAME={name}"), None);
}

/// Takes a socket, and marks it close-on-exec so that no check or reload holds it open.
fn take_socket(passed: &mut ListenFd, i: usize) -> Option<OwnedFd> {
    let tcp = passed.take_tcp_listener(i).ok().flatten().map(OwnedFd::from);
    tcp.or_else(|| Some(passed.take_udp_socket(i).ok()??.into()))
        .or_else(|| Some(passed.take_unix_listener(i).ok()??.into()))
        .or_else(|| Some(passed.take_unix_datagram(i).ok()??.into()))
        .or_else(|| passed.take_custom(i, Domain::UNIX.into(), Type::SEQPACKET.into(), "").ok()?)
}

fn address(socket: &impl AsFd) -> Option<ListenAddr> {
    let socket = SockRef::from(socket);
    let local = socket.local_addr().ok()?;
    match (socket.r#type().ok()?, local.as_socket()) {
        (Type::STREAM, Some(addr)) => Some(ListenAddr::Tcp(addr)),
        (Type::DGRAM, Some(addr)) => Some(ListenAddr::Udp(addr)),
        (Type::STREAM, None) => local.as_pathname().map(|path| ListenAddr::Unix(path.to_owned())),
        _ => None,
    }
}

/// Returns the name of a socket for the service manager, which allows only ASCII without colons.
fn name(addr: &ListenAddr) -> String {
    let name = match addr {
        // Earlier releases have stored sockets under this name.
        ListenAddr::Tcp(addr) => format!("upstream-{addr}"),
        ListenAddr::Udp(addr) => format!("udp-{addr}"),
        ListenAddr::Unix(path) => format!("unix-{}", path.as_os_str().as_bytes().escape_ascii()),
    };
    name.replace(':', "-")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(socket: impl Into<OwnedFd>) -> NamedSocket {
        let socket = socket.into();
        NamedSocket { name: name(&address(&socket).unwrap()), socket }
    }

    #[tokio::test]
    async fn a_datagram_that_arrives_between_two_agents_is_kept() {
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let addr = socket.local_addr().unwrap();
        socket.send_to(b"query", addr).unwrap();
        let store = SocketStore::of(vec![stored(socket)]);
        let sockets = store.bind_udp("dns.listen", addr, &[addr], 4).unwrap();
        assert_eq!(sockets.len(), 1);
        assert_eq!(sockets[0].recv(&mut [0; 9]).await.unwrap(), 5);
    }

    #[tokio::test]
    async fn a_stored_socket_makes_room_for_another_address_with_its_port() {
        let old = std::net::TcpListener::bind("0.0.0.0:0").unwrap();
        let addr = SocketAddr::from(([127, 0, 0, 1], old.local_addr().unwrap().port()));
        let store = SocketStore::of(vec![stored(old)]);
        assert_eq!(
            store.bind_tcp("dns.listen", addr, &[addr]).unwrap().local_addr().unwrap(),
            addr
        );
    }

    #[test]
    fn an_app_gets_only_the_sockets_of_a_socket_unit() {
        let [old, own] = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let own = NamedSocket { name: "web".to_owned(), socket: own.into() };
        let store = SocketStore::of(vec![stored(old), own]);
        store.forget_rest();
        assert_eq!(Vec::from_iter(store.for_app().unwrap().into_iter().map(|it| it.name)), ["web"]);
    }
}
