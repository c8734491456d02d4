//! The sessions of one listener. When there is no room for another, the longest idle one is closed:
//! nothing shows that a UDP client has gone, so most idle sessions will never be used again.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::task::{Id, JoinSet};
use tokio::time::Instant;

use remora_text::errors::os_error_text;

use super::search::{Route, Search};
use super::session::Session;
use super::socket::{self, DatagramSocket, Flow};

/// Sessions that are evicted at most for one new socket. Another part of the agent may take a
/// descriptor that was freed.
const MAX_EVICTIONS: usize = 8;
/// A listener with no more sessions than the limit of file descriptors divided by this is not what
/// makes them scarce.
const SMALL_SHARE_DIVISOR: u64 = 32;

pub(super) struct SessionTable {
    listener: Arc<DatagramSocket>,
    listener_addr: Option<SocketAddr>,
    /// By the id of the session's task.
    entries: HashMap<Id, Entry>,
    /// The session that gets a client's datagrams. Its earlier ones only forward replies.
    current: HashMap<Flow, Id>,
    /// By [`Entry::listed`]. Only an eviction updates the order, so a datagram costs nothing here.
    by_use: BTreeSet<(Instant, Id)>,
    /// The source and the destination of each session's socket.
    addresses: HashSet<(SocketAddr, SocketAddr)>,
    tasks: JoinSet<()>,
}

struct Entry {
    session: Arc<Session>,
    addresses: Option<(SocketAddr, SocketAddr)>,
    /// The session's last use, as far as the table knows it.
    listed: Instant,
}

pub(super) enum AttachError {
    /// This host lacks the resources, which says nothing about the instance.
    NoSocket,
    /// The search goes on with the other instances.
    Unreachable(Box<Search>),
}

impl SessionTable {
    pub(super) fn new(listener: Arc<DatagramSocket>) -> SessionTable {
        SessionTable {
            listener_addr: listener.local_addr(),
            listener,
            entries: HashMap::new(),
            current: HashMap::new(),
            by_use: BTreeSet::new(),
            addresses: HashSet::new(),
            tasks: JoinSet::new(),
        }
    }

    /// Returns the session that gets the client's datagrams.
    pub(super) fn get(&self, flow: Flow) -> Option<&Arc<Session>> {
        let entry = self.entries.get(self.current.get(&flow)?)?;
        Some(&entry.session)
    }

    /// Returns whether the client is one of these sessions. Its address alone does not show that: a
    /// session may have got the port of a client that closed its socket right after sending.
    pub(super) fn is_own(&self, flow: Flow) -> bool {
        let Some(mut destination) = self.listener_addr else { return false };
        if let Some(ip) = flow.local {
            destination.set_ip(ip);
        }
        self.addresses.contains(&(socket::canonical(flow.client), socket::canonical(destination)))
    }

    /// Gives the client a session with the instance that was found for it.
    pub(super) async fn attach(&mut self, route: Route) -> Result<(), AttachError> {
        let flow = route.search.flow;
        if let Some(previous) = self.get(flow) {
            if previous.follows(&route) && previous.touch() {
                previous.renew(route);
                return Ok(());
            }
            if previous.has_failed()
                && let Some(id) = self.current.get(&flow).copied()
            {
                self.close(id).await;
            }
        }
        while self.entries.len() >= route.search.upstream.config.connections {
            if !self.evict().await {
                return Err(AttachError::NoSocket);
            }
        }
        match self.connect(route.addr).await {
            Ok(socket) => {
                self.insert(route, socket);
                Ok(())
            }
            Err(error) if socket::is_shortage(&error) => Err(AttachError::NoSocket),
            Err(error) => {
                let Route { mut search, picked, addr: _ } = route;
                search.attempts.unreachable(&picked.target, os_error_text(&error));
                Err(AttachError::Unreachable(Box::new(search)))
            }
        }
    }

    /// Opens a socket, in place of an idle session's if resources are short. Sessions stop growing
    /// before the descriptors run out, because the rest of the agent needs some, too.
    async fn connect(&mut self, addr: SocketAddr) -> io::Result<DatagramSocket> {
        match DatagramSocket::connect(addr) {
            Ok(socket) if socket.has_scarce_descriptor() && self.has_large_share() => {
                drop(socket);
            }
            Err(error) if socket::is_shortage(&error) => {}
            result => return result,
        }
        let mut evictions = 0;
        loop {
            let has_evicted = self.evict().await;
            evictions += 1;
            let result = DatagramSocket::connect(addr);
            let is_short = result.as_ref().is_err_and(socket::is_shortage);
            if !is_short || !has_evicted || evictions == MAX_EVICTIONS {
                return result;
            }
        }
    }

    fn has_large_share(&self) -> bool {
        self.entries.len() as u64 > remora_lifecycle::process::file_limit() / SMALL_SHARE_DIVISOR
    }

    fn insert(&mut self, route: Route, socket: DatagramSocket) {
        let addresses = socket.addresses();
        let session = Arc::new(Session::new(route, socket));
        let listed = session.last_used();
        let id = self.tasks.spawn(session.clone().run(self.listener.clone())).id();
        self.current.insert(session.flow, id);
        self.by_use.insert((listed, id));
        self.addresses.extend(addresses);
        self.entries.insert(id, Entry { session, addresses, listed });
    }

    /// Closes the session that has been idle for longest. Returns false if there is none.
    pub(super) async fn evict(&mut self) -> bool {
        let Some(id) = self.longest_idle() else { return false };
        self.close(id).await;
        true
    }

    fn longest_idle(&mut self) -> Option<Id> {
        let begun = Instant::now();
        loop {
            let (listed, id) = *self.by_use.first()?;
            let entry = self.entries.get_mut(&id)?;
            let used = entry.session.last_used();
            // Replies may keep moving the times of all sessions.
            if used == listed || listed > begun {
                return Some(id);
            }
            entry.listed = used;
            self.by_use.pop_first();
            self.by_use.insert((used, id));
        }
    }

    /// Returns when the session's task has ended, which frees its descriptor.
    async fn close(&mut self, id: Id) {
        let Some(entry) = self.entries.get(&id) else { return };
        entry.session.close();
        while self.remove_ended().await.is_some_and(|ended| ended != id) {}
    }

    pub(super) async fn close_all(&mut self) {
        for entry in self.entries.values() {
            entry.session.close();
        }
        while self.remove_ended().await.is_some() {}
    }

    /// Waits until a session has ended, and removes it. Returns none if there is none. Cancel safe.
    pub(super) async fn remove_ended(&mut self) -> Option<Id> {
        let id = match self.tasks.join_next_with_id().await? {
            Ok((id, ())) => id,
            Err(error) => {
                if error.is_panic() {
                    tracing::error!(%error, "UDP session panicked");
                }
                error.id()
            }
        };
        if let Some(Entry { session, addresses, listed }) = self.entries.remove(&id) {
            self.by_use.remove(&(listed, id));
            if let Some(addresses) = addresses {
                self.addresses.remove(&addresses);
            }
            if self.current.get(&session.flow) == Some(&id) {
                self.current.remove(&session.flow);
            }
        }
        Some(id)
    }
}
