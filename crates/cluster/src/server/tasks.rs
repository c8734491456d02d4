//! The background tasks of a server.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use prometheus_client::metrics::gauge::Gauge;
use tokio::time::sleep;

use remora_lifecycle::{Gate, Level, Shutdown, StatusBoard, TaskContext};
use remora_model::NodeId;
use remora_raft::Role;
use remora_state::{Admission, Topic};

use super::Server;
use super::closing::{self, close};
use super::leader::{consistency_check, expired_tokens, voters};
use super::removed::until_removed;
use super::{capacity, connection_check, file_check, refused_joins, rolling_update, shutdown};
use crate::membership::bootstrap_expect::Discovered;
use crate::membership::credentials::AgentCredentials;
use crate::membership::discovery::{discover, hello};
use crate::membership::identity_store::IdentityStore;
use crate::membership::member_row::contact;
use crate::membership::server_copy::CopyCheck;
use crate::peer::config::Config;
use crate::peer::in_flight::WritesInFlight;
use crate::peer::messages::PeerInfo;
use crate::peer::retry;
use crate::peer::settings_drift;
use crate::peer::status::{OUT_OF_MEMORY, SUBJECT};

const DISK: &str = "cluster/disk";
const FULL: &str = "the disk has no room for more log: writes are refused until it has";
const LACKS_MEMORY: &str = "the data does not fit into this server's memory, so it stays behind: \
                            give it more memory, or delete data and compact the history";
const NETWORK: &str = "cluster/network";
/// Interval at which a server without a leader announces its address.
const ANNOUNCE: Duration = Duration::from_millis(500);

/// Everything that a server's background tasks need.
pub struct ServerTasks {
    pub server: Arc<Server>,
    /// Returns true while a new cluster waits for its voters.
    pub is_bootstrapping: Box<dyn Fn() -> bool + Send + Sync>,
    pub agent_credentials: Arc<AgentCredentials>,
    pub config: Config,
    pub identity_store: IdentityStore,
    /// 1 while the states of servers are known to differ.
    pub replicas_differ: Gauge,
    pub writes: WritesInFlight,
    pub context: TaskContext,
}

impl ServerTasks {
    pub fn spawn(self, closing: Shutdown) {
        let ServerTasks { server, config, identity_store, context, .. } = self;
        let revision = config.pod_revision.clone().unwrap_or_default();
        // This server's row in the member table, as it should be.
        let own = config.admission(remora_model::Role::Server, 0);
        let Config { timings, join, configured_settings, .. } = config;
        let root_password = config.access.root_password;
        let TaskContext { tasks, shutdown, readiness_gates, status_board } = context.clone();
        let expiry = server.clone();
        context.spawn_until_shutdown("deadlines", async move { expiry.leader_tasks.run().await });
        let membership = voters::run(server.clone(), timings, self.is_bootstrapping);
        context.spawn_until_shutdown("membership", membership);
        context.spawn_until_shutdown("connection check", connection_check::run(server.clone()));
        let moved = detect_move(server.clone(), server_addresses(&server), own.peer_addr);
        context.spawn_until_shutdown("moved servers", moved);
        let announcements = announce(server.clone(), own, join, context.clone());
        context.spawn_until_shutdown("announce", announcements);
        context
            .spawn_until_shutdown("capacity", capacity::run(server.clone(), status_board.clone()));
        context.spawn_until_shutdown(
            "conditions",
            show_conditions(server.clone(), status_board.clone()),
        );
        let credentials = self.agent_credentials.clone();
        let files = file_check::run(server.clone(), credentials.clone(), status_board.clone());
        context.spawn_until_shutdown("file check", files);
        let distribution = super::rotation::distribute(server.clone(), status_board.clone());
        context.spawn_until_shutdown("rotation", distribution);
        let tokens = expired_tokens::run(server.clone(), credentials);
        context.spawn_until_shutdown("expired tokens", tokens);
        let replica = server.replica.clone();
        let drift = settings_drift::report(configured_settings, replica, status_board.clone());
        context.spawn_until_shutdown("settings", drift);
        let checkpoints = consistency_check::propose(server.clone(), timings);
        context.spawn_until_shutdown("checkpoints", checkpoints);
        let (replica, store, board, stop) =
            (server.clone(), identity_store.clone(), status_board.clone(), shutdown.clone());
        tasks.spawn("replicas", async move {
            stop.or(consistency_check::run(&replica, &store, &board, &self.replicas_differ, &stop))
                .await;
        });
        let (waiting, board, stop) = (server.clone(), status_board.clone(), shutdown.clone());
        tasks.spawn("synced", async move {
            if stop.or(waiting.until_synced()).await == Some(true) {
                // A ready server has closed the cluster, if it could. `run` reports a failure.
                let _ = stop.or(close(&waiting)).await;
                readiness_gates.open(Gate::Synced);
                stop.or(closing::run(&waiting, root_password, &board)).await;
            }
        });
        let peers = save_peers(server.clone(), identity_store.clone());
        context.spawn_until_shutdown("peers noted", peers);
        let clear_mark = rolling_update::clear_mark(server.clone(), identity_store.clone());
        context.spawn_until_shutdown("rolling update", clear_mark);
        let credentials = self.agent_credentials;
        let guard =
            guard_membership(server.clone(), identity_store.clone(), credentials, context.clone());
        context.spawn_until_shutdown("membership guard", guard);
        tasks.spawn("server stop", async move {
            shutdown.begun().await;
            let has_leader = server.cluster_status().leader.is_some();
            shutdown::stop(&server, &self.writes).await;
            closing.begin();
            if has_leader {
                rolling_update::set_mark(&identity_store, Some(revision)).await;
            }
        });
    }
}

/// Stops the agent when its membership or its log has ended.
async fn guard_membership(
    server: Arc<Server>,
    identity_store: IdentityStore,
    credentials: Arc<AgentCredentials>,
    context: TaskContext,
) {
    let board = &context.status_board;
    tokio::select! {
        biased;
        () = until_removed(&server, &credentials, board) => reset(board, REMOVED, &identity_store),
        () = server.raft.until_lost() => reset(board, LOST, &identity_store),
        // The cluster's feature level is too new, or the log has failed.
        () = ended(&server) => {
            report_failure(board, server.raft.outdated().as_deref().unwrap_or(ENDED));
        }
    }
    context.shutdown.begin();
}

const LOST: &str = "this server's log has lost acknowledged entries: the agent stops, and joins \
                    again as a new server when it is started";
const ENDED: &str = "this server's log cannot be written any more: the agent stops, and resumes \
                     from what is on disk when it is started";

const REMOVED: &str = "this server was removed from its cluster: the agent stops";

/// Resets the identity file. After the next start the agent belongs to no cluster until it has
/// joined again.
fn reset(status_board: &StatusBoard, why: &str, identity_store: &IdentityStore) {
    report_failure(status_board, why);
    if let Err(error) = identity_store.forget() {
        tracing::error!(%error, "cannot reset the identity file: the next start would use the old identity");
    }
}

fn report_failure(status_board: &StatusBoard, text: &str) {
    tracing::error!("{text}");
    status_board.set(SUBJECT, Level::Failed, text);
}

/// Returns once Raft has stopped by itself. After a failed write or fsync it is unknown what is on
/// disk, and only a restart reads it again.
async fn ended(server: &Server) {
    // An error means that the sender is gone: Raft has ended too.
    let _ = server.raft.watch_status().wait_for(|status| status.role == Role::Stopped).await;
}

/// Saves the other servers' addresses, for a start at which the log is lost.
async fn save_peers(server: Arc<Server>, identity_store: IdentityStore) {
    let mut watch = server.replica.watch([Topic::Members]);
    // The member table is empty until the log has been replayed.
    if !server.until_synced().await {
        return;
    }
    loop {
        let peers = server.peer_addresses.others(server.id());
        identity_store.save_peers(peers.into_iter().map(|(_, addr)| addr).collect()).await;
        watch.changed().await;
    }
}

fn server_addresses(server: &Server) -> Vec<(NodeId, SocketAddr)> {
    server.replica.snapshot().servers().map(|member| (member.id, member.peer_addr)).collect()
}

/// Pauses the expiry of nodes if no server is left at the address that it had before this start.
/// Edges then have to find the servers by their names, which caches of DNS delay.
async fn detect_move(server: Arc<Server>, before: Vec<(NodeId, SocketAddr)>, own: SocketAddr) {
    if !before.iter().any(|(id, addr)| *id == server.id() && *addr != own) {
        return;
    }
    while server.cluster_status().leader.is_none() {
        sleep(ANNOUNCE).await;
    }
    let me = server.peer_info();
    let calls = before.into_iter().map(async |(id, addr)| {
        hello(&server.pool, addr, &me).await.is_ok_and(|other| other.id == id)
    });
    if !join_all(calls).await.contains(&true) {
        tracing::info!("all servers have moved: nodes do not expire while agents look for them");
        server.leader_tasks.pause_node_expiry();
    }
}

/// Shows refused agents, lossy links and a lack of disk or memory on the status board, and logs when
/// a lack begins or ends.
async fn show_conditions(server: Arc<Server>, status_board: StatusBoard) {
    loop {
        let refused = server.refused_joins.lock().describe(&server.replica.snapshot());
        status_board.warn_or_clear(refused_joins::SUBJECT, refused);
        status_board.warn_or_clear(NETWORK, describe_delays(&server));
        server.review_shortage();
        let lacks_memory = server.raft.lacks_memory().then_some(LACKS_MEMORY);
        show_shortage(&status_board, OUT_OF_MEMORY, lacks_memory, "memory for the data");
        let lacks_disk = server.raft.is_full().then_some(FULL);
        show_shortage(&status_board, DISK, lacks_disk, "disk space for the log");
        sleep(ANNOUNCE).await;
    }
}

fn show_shortage(status_board: &StatusBoard, subject: &str, problem: Option<&str>, resource: &str) {
    match (status_board.contains(subject), problem) {
        (false, Some(text)) => {
            tracing::error!("{text}");
            status_board.set(subject, Level::Failed, text);
        }
        (true, None) => {
            tracing::info!("{resource} is available again");
            status_board.clear(subject);
        }
        _ => {}
    }
}

fn describe_delays(server: &Server) -> Option<String> {
    let delayed = server.probes.lock().delayed(tokio::time::Instant::now());
    let state = server.replica.snapshot();
    let servers = delayed.into_iter().filter_map(|id| state.member(id));
    let names: Vec<&str> = servers.map(|member| member.name.as_str()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "calls to {} are often delayed: packets are lost, or a server is overloaded",
            names.join(" and ")
        )
    })
}

/// Keeps this server's row in the member table up to date. Without a leader, tells the other
/// servers where this one is: after a restart at new addresses no server has a correct table.
async fn announce(server: Arc<Server>, own: Admission, join: Vec<String>, context: TaskContext) {
    loop {
        if server.cluster_status().leader.is_none() {
            introduce(&server, &join).await;
        } else if let Some(why) = describe_original(&server, &own).await {
            report_failure(&context.status_board, &why);
            return context.shutdown.begin();
        } else if let Some(contact) = contact(&server.replica.snapshot(), server.id(), &own)
            && let Err(error) = retry::propose(&*server, &contact).await
        {
            tracing::debug!(%error, "this server's address is not in the member table yet");
        }
        sleep(ANNOUNCE).await;
    }
}

/// Reports a conflict if another process answers as this server, at the address in the member
/// table. A copy of the only server can ask nobody for that address before it has read its log.
async fn describe_original(server: &Server, own: &Admission) -> Option<String> {
    let known = server.replica.snapshot().member(server.id())?.peer_addr;
    if known == own.peer_addr {
        return None;
    }
    let hello = PeerInfo::without_cluster(server.peer_info().run, own.peer_addr);
    let check = CopyCheck { pool: &server.pool, name: &own.name, me: server.me, own: hello };
    if check.is_original(known).await { Some(check.report(known).await) } else { None }
}

async fn introduce(server: &Server, join: &[String]) {
    let me = server.peer_info();
    let table = server.peer_addresses.others(server.id());
    let known = table.into_iter().map(|(_, addr)| hello(&server.pool, addr, &me));
    let (known, met) = tokio::join!(join_all(known), discover(&server.pool, join, &me));
    let met = met.into_iter().filter_map(|met| match met {
        // The peer answers at this address. The one that it states may belong to another network.
        Discovered::Member(addr, other) => Some(PeerInfo { addr, ..other }),
        _ => None,
    });
    for other in known.into_iter().flatten().chain(met) {
        server.record_peer(&other);
        server.record_others(&other);
    }
}
