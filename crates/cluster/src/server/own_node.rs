//! Keeps the apps of a server in discovery while that server is behind the others.
//!
//! An agent registers its apps by comparing them with its node in the catalog. A server that lacks
//! memory or disk stops applying the log, so it never sees its own writes, and after a start it may
//! have no state at all. Such a server replicates a second, small state from another one, as an edge
//! without memory for the catalog does: its own node, and the ACLs that authorize registrations.
//!
//! That view serves what concerns the server's own node: registration, the drain, Consul's routes
//! of the agent, and the node's secret. Its ACLs and users are complete and newer, so they
//! judge every request. Raft, DNS and upstreams stay on the server's real state. Other requests go to
//! a working server.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;

use remora_lifecycle::memory;
use remora_model::NodeId;
use remora_replica::{Replica, Writer};
use remora_rpc::RpcChannel;
use remora_state::{Command, Extent, LEVEL, Outcome, State};

use super::Server;
use crate::peer::error::{ProposeError, ReadError};
use crate::peer::retry;
use crate::replication::apply_stream::{RequestOptions, StreamApplier, StreamError};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl Server {
    /// Returns the newest state that has this server's node: the view, or the server's own state.
    pub fn own_node_snapshot(&self) -> Arc<State> {
        let (state, view) = (self.replica.snapshot(), self.own_node.snapshot());
        if view.applied().index > state.applied().index { view } else { state }
    }

    /// Returns once this server has received a view.
    pub async fn until_has_own_node(&self) {
        self.own_node.wait_for(1).await;
    }

    /// Returns whether this server knows that it lacks entries, from the leader's calls or its view.
    pub fn is_outdated(&self) -> bool {
        let index = |replica: &Replica| replica.snapshot().applied().index;
        self.is_behind() || index(&self.own_node) > index(&self.replica)
    }

    /// Finds out whether this server has stopped applying. One that merely lags catches up by itself.
    pub fn review_shortage(&self) {
        let lacks_disk = self.raft.is_full() || self.raft.disk_hung_for().is_some();
        let has_stopped = self.raft.lacks_memory() || lacks_disk && self.is_behind();
        self.has_stopped_applying.store(has_stopped, Ordering::Relaxed);
        if self.deputy().is_some() {
            self.deputy_found.notify_waiters();
        }
    }

    /// Returns a working server for the requests of this one's clients, if it cannot serve them itself.
    pub fn deputy(&self) -> Option<SocketAddr> {
        self.peer_addresses
            .addr(self.has_stopped_applying.load(Ordering::Relaxed).then(|| find_source(self))??)
    }

    /// Returns whether this server is behind and cannot learn which tokens were deleted meanwhile.
    pub fn lacks_current_access(&self) -> bool {
        self.is_view_too_large.load(Ordering::Relaxed) && self.is_behind()
    }

    /// Returns the view, once it is as current as the leader's state. Only for a server that is behind.
    pub async fn read_own_node(&self) -> Result<Arc<State>, ReadError> {
        retry::read(self, &self.own_node).await
    }

    /// Returns the replica that shows this server's writes: the view, if its state no longer follows.
    pub fn followed(&self) -> &Replica {
        if self.deputy().is_some() { &self.own_node } else { &self.replica }
    }

    /// Proposes a change of this server's node, and waits until [`Server::own_node_snapshot`] has it.
    pub async fn write_own(&self, command: Command) -> Result<Outcome, ProposeError> {
        let (effect, index) = retry::propose(self, &command).await?;
        let is_visible = async {
            tokio::select! {
                biased;
                () = self.replica.wait_for(index) => {}
                () = self.own_node.wait_for(index) => {}
            }
        };
        retry::wait_for_entry(index, is_visible).await?;
        Ok(effect.outcome)
    }
}

/// Replicates the view into `writer` whenever the server is behind.
pub async fn run(server: Arc<Server>, writer: Writer) {
    let mut options = RequestOptions::new(None, false, Extent::OwnNode);
    options.max_state = memory::budget().server().reserve();
    let mut applier = StreamApplier::secondary(writer, options, LEVEL);
    loop {
        sleep(CHECK_INTERVAL).await;
        if !may_lack_entries(&server) {
            server.is_view_too_large.store(false, Ordering::Relaxed);
        } else if let Err(error) = follow(&server, &mut applier).await {
            if error.downcast_ref() == Some(&StreamError::TooLarge) {
                server.is_view_too_large.store(true, Ordering::Relaxed);
            }
            tracing::debug!(%error, "cannot replicate this server's node");
        }
    }
}

/// A server that the leader cannot reach learns of no commit, so it does not know that it is behind.
/// But its own requests may still reach the leader.
fn may_lack_entries(server: &Server) -> bool {
    server.is_behind() || server.cluster_status().leader.is_none()
}

/// Returns the leader, or a server that follows it if the leader cannot be reached. Without a leader
/// there is no source: a view that is ahead makes this server decline the requests of edges.
fn find_source(server: &Server) -> Option<NodeId> {
    let leader = server.reported_leader().filter(|id| *id != server.id())?;
    let probes = server.probes.lock();
    Some(probes.follower_of(leader).filter(|_| !probes.answers(leader)).unwrap_or(leader))
}

/// Applies one stream, until the server has caught up or another source is better.
async fn follow(
    server: &Server,
    applier: &mut StreamApplier,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let Some(source) = find_source(server) else { return Ok(()) };
    let Some(addr) = server.peer_addresses.addr(source) else { return Ok(()) };
    let request = applier.options.request_after(applier.state()).encode();
    let mut stream = server.pool.open_stream(addr, RpcChannel::Replication, request).await?;
    applier.begin();
    let applied = server.own_node_snapshot().applied().index;
    // The source sends heartbeats, so the condition is checked even in an idle cluster.
    while may_lack_entries(server)
        && find_source(server) == Some(source)
        && let Some(frame) = stream.next_within(applier.silence()).await?
    {
        applier.take(frame)?;
        let view = server.own_node.snapshot();
        if view.applied().index > applied {
            server.is_view_too_large.store(false, Ordering::Relaxed);
        }
        let has_changed = !view.has_same_access(&server.replica.client_snapshot());
        server.replica.follow_newer_view(view, Duration::ZERO, has_changed);
    }
    Ok(())
}
