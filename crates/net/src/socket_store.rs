//! Listening sockets that outlive the agent. A service manager such as systemd keeps them while it
//! restarts the agent, so clients wait for a moment instead of being refused.
//!
//! The protocol is systemd's: `FDSTORE=1` hands a socket over, and the next process finds it by
//! `LISTEN_FDS` (sd_notify(3), sd_listen_fds(3)). Sockets of a `.socket` unit come the same way.

use std::collections::BTreeSet;
use std::net::{self, SocketAddr};
use std::os::fd::AsFd as _;
use std::sync::Arc;

use listenfd::ListenFd;
use parking_lot::Mutex;
use rustix::io::{FdFlags, fcntl_setfd};
use tokio::net::TcpListener;

use crate::service_manager;

/// The sockets that the service manager has passed to this process. Clones share them.
#[derive(Clone, Default)]
pub struct SocketStore {
    inherited: Arc<Mutex<Vec<net::TcpListener>>>,
    /// The addresses of the sockets that the service manager has.
    kept: Arc<Mutex<BTreeSet<SocketAddr>>>,
}

impl SocketStore {
    /// Takes the sockets that were passed to this process. Without a service manager the store is
    /// empty, and keeps nothing.
    pub fn of_this_process() -> SocketStore {
        let mut passed = ListenFd::from_env();
        let inherited = (0..passed.len()).filter_map(|i| {
            let listener = passed.take_tcp_listener(i).ok()??;
            // The programs that the agent runs must not hold the socket open.
            fcntl_setfd(&listener, FdFlags::CLOEXEC).ok()?;
            Some(listener)
        });
        SocketStore { inherited: Arc::new(Mutex::new(inherited.collect())), kept: Arc::default() }
    }

    /// Returns the inherited socket that listens on this address, if there is one.
    pub fn take(&self, addr: SocketAddr) -> Option<TcpListener> {
        let mut inherited = self.inherited.lock();
        let position = inherited.iter().position(|one| one.local_addr().ok() == Some(addr))?;
        let listener = inherited.remove(position);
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

    /// Closes the inherited sockets that nobody has taken. The config names them no more.
    pub fn forget_rest(&self) {
        let mut inherited = self.inherited.lock();
        for addr in inherited.drain(..).filter_map(|listener| listener.local_addr().ok()) {
            self.forget(addr);
        }
    }
}

/// Returns the name of a socket for the service manager, which allows no colons.
fn name(addr: SocketAddr) -> String {
    format!("upstream-{}", addr.to_string().replace(':', "-"))
}
