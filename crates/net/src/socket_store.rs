//! Listening sockets that outlive the agent. A service manager such as systemd keeps them while it
//! restarts the agent, so clients wait for a moment instead of being refused.
//!
//! The protocol is systemd's: `FDSTORE=1` hands a socket over, and the next process finds it by
//! `LISTEN_FDS` (sd_notify(3), sd_listen_fds(3)). Sockets of a `.socket` unit come the same way.

use std::collections::BTreeSet;
use std::env;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::net::{self, SocketAddr};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr as UnixAddr, UnixDatagram};
use std::sync::Arc;

use listenfd::ListenFd;
use parking_lot::Mutex;
use rustix::cmsg_space;
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use tokio::net::TcpListener;

use remora_model::limits;
use remora_telemetry::{Output, OutputMessage, dropped_output};

const NOTIFY_FAILED: &str = "cannot notify the service manager about a socket";

/// The sockets that the service manager has passed to this process. Clones share them.
#[derive(Clone, Default)]
pub struct SocketStore {
    inherited: Arc<Mutex<Vec<net::TcpListener>>>,
    /// The addresses of the sockets that the service manager has.
    kept: Arc<Mutex<BTreeSet<SocketAddr>>>,
    manager: Option<Output>,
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
        let manager = connect_manager()
            .inspect_err(|error| tracing::debug!(%error, "the service manager keeps no sockets"));
        SocketStore {
            inherited: Arc::new(Mutex::new(inherited.collect())),
            kept: Arc::default(),
            manager: manager.ok().flatten(),
        }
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
            self.tell(&format!("FDSTORE=1\nFDNAME={}", name(addr)), Some(listener.as_fd()));
        }
    }

    /// Has the service manager close its copy. Otherwise clients would go on connecting to a socket
    /// that nobody serves.
    pub fn forget(&self, addr: SocketAddr) {
        self.kept.lock().remove(&addr);
        self.tell(&format!("FDSTOREREMOVE=1\nFDNAME={}", name(addr)), None);
    }

    /// Closes the inherited sockets that nobody has taken. The config names them no more.
    pub fn forget_rest(&self) {
        let mut inherited = self.inherited.lock();
        for addr in inherited.drain(..).filter_map(|listener| listener.local_addr().ok()) {
            self.forget(addr);
        }
    }

    fn tell(&self, message: &str, fd: Option<BorrowedFd<'_>>) {
        let Some(manager) = &self.manager else { return };
        match fd.map(|fd| fd.try_clone_to_owned()).transpose() {
            Ok(fd) => manager.push(OutputMessage { text: message.into(), fd }),
            Err(error) => tracing::warn!(%error, "{NOTIFY_FAILED}"),
        }
    }
}

/// Sends a notification. Blocks while the service manager does not read its socket.
fn notify(manager: &UnixDatagram, message: &OutputMessage) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    let fds: Vec<BorrowedFd<'_>> = message.fd.iter().map(|fd| fd.as_fd()).collect();
    if !fds.is_empty() {
        control.push(SendAncillaryMessage::ScmRights(&fds));
    }
    let text = [IoSlice::new(&message.text)];
    sendmsg(manager, &text, &mut control, SendFlags::NOSIGNAL)
        .inspect_err(|error| tracing::warn!(%error, "{NOTIFY_FAILED}"))?;
    Ok(())
}

/// Connects to the socket in `NOTIFY_SOCKET`: a path, or `@` and an abstract name.
fn connect_manager() -> io::Result<Option<Output>> {
    let Some(path) = env::var_os("NOTIFY_SOCKET") else { return Ok(None) };
    let addr = match path.as_bytes().strip_prefix(b"@") {
        Some(name) => UnixAddr::from_abstract_name(name)?,
        None => UnixAddr::from_pathname(&path)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.connect_addr(&addr)?;
    let sink = move |message: &OutputMessage| notify(&socket, message);
    Output::start("systemd", limits::NOTIFY_QUEUE, dropped_output("systemd"), sink).map(Some)
}

/// Returns the name of a socket for the service manager, which allows no colons.
fn name(addr: SocketAddr) -> String {
    format!("upstream-{}", addr.to_string().replace(':', "-"))
}
