//! Listening sockets that outlive the agent. A service manager such as systemd keeps them while it
//! restarts the agent, so clients wait for a moment instead of being refused.
//!
//! The protocol is systemd's: `FDSTORE=1` hands a socket over, and the next process finds it by
//! `LISTEN_FDS` (sd_notify(3), sd_listen_fds(3)). Sockets of a `.socket` unit come the same way.
//! Those on which no upstream listens are for the app of `remora run`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::{env, io};

use listenfd::ListenFd;
use parking_lot::Mutex;
use socket2::{Domain, SockRef, Type};
use tokio::net::TcpListener;

use remora_lifecycle::process::NamedSocket;

use crate::service_manager;

/// The sockets that the service manager has passed to this process. Clones share them.
#[derive(Clone, Default)]
pub struct SocketStore {
    inherited: Arc<Mutex<Vec<NamedSocket>>>,
    /// The addresses of the sockets that the service manager has.
    kept: Arc<Mutex<BTreeSet<SocketAddr>>>,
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
        SocketStore { inherited: Arc::new(Mutex::new(inherited.collect())), kept: Arc::default() }
    }

    /// Returns the inherited socket that listens on this address, if there is one.
    pub fn take(&self, addr: SocketAddr) -> Option<TcpListener> {
        let mut inherited = self.inherited.lock();
        let position = inherited.iter().position(|one| tcp_address(one) == Some(addr))?;
        let listener = std::net::TcpListener::from(inherited.remove(position).socket);
        listener.set_nonblocking(true).ok()?;
        self.kept.lock().insert(addr);
        TcpListener::from_std(listener).ok()
    }

    /// Has the service manager keep a socket for the next process.
    pub fn keep(&self, listener: &TcpListener) {
        if let Ok(addr) = listener.local_addr()
            && self.kept.lock().insert(addr)
        {
            service_manager::notify(
                &format!("FDSTORE=1\nFDNAME={}", name(addr)),
                Some(listener.as_fd()),
            );
        }
    }

    /// Has the service manager close its copy. Otherwise clients would go on connecting to a socket
    /// that nobody serves.
    pub fn forget(&self, addr: SocketAddr) {
        self.kept.lock().remove(&addr);
        service_manager::notify(&format!("FDSTOREREMOVE=1\nFDNAME={}", name(addr)), None);
    }

    /// Closes the sockets that an earlier agent has stored, and that the config no longer names.
    pub fn forget_rest(&self) {
        self.inherited.lock().retain(|one| {
            let stored = tcp_address(one).filter(|addr| one.name == name(*addr));
            stored.inspect(|addr| self.forget(*addr)).is_none()
        });
    }

    /// Returns copies of the sockets that no upstream has taken.
    pub fn for_app(&self) -> io::Result<Vec<NamedSocket>> {
        let inherited = self.inherited.lock();
        inherited
            .iter()
            .map(|one| Ok(NamedSocket { name: one.name.clone(), socket: one.socket.try_clone()? }))
            .collect()
    }
}

/// Takes a socket, and marks it close-on-exec so that no check or reload holds it open.
fn take_socket(passed: &mut ListenFd, i: usize) -> Option<OwnedFd> {
    let tcp = passed.take_tcp_listener(i).ok().flatten().map(OwnedFd::from);
    tcp.or_else(|| Some(passed.take_udp_socket(i).ok()??.into()))
        .or_else(|| Some(passed.take_unix_listener(i).ok()??.into()))
        .or_else(|| Some(passed.take_unix_datagram(i).ok()??.into()))
        .or_else(|| passed.take_custom(i, Domain::UNIX.into(), Type::SEQPACKET.into(), "").ok()?)
}

fn tcp_address(named: &NamedSocket) -> Option<SocketAddr> {
    let socket = SockRef::from(&named.socket);
    socket.local_addr().ok()?.as_socket().filter(|_| socket.r#type().ok() == Some(Type::STREAM))
}

/// Returns the name of a socket for the service manager, which allows no colons.
fn name(addr: SocketAddr) -> String {
    format!("upstream-{}", addr.to_string().replace(':', "-"))
}
