//! The backend of an agent without a log: sends every request to the agent that its selector
//! chooses.

use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand::seq::SliceRandom;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use remora_access::Caller;
use remora_lifecycle::{Backoff, Repeats, Shutdown, TaskContext, rng};
use remora_model::{Member, NodeId, Role, limits};
use remora_replica::Replica;
use remora_rpc::ConnectionPool;
use remora_state::{Command, Outcome, State, Topic};

use super::local_node::LocalNode;
use super::own_writes::OwnWrites;
use super::rejoin::Rejoin;
use super::selector::Selector;
use crate::membership::join_client::request_join;
use crate::membership::member_row::contact;
use crate::membership::token_cache::TokenCache;
use crate::peer::authorization::is_own;
use crate::peer::calls::{self, Call};
use crate::peer::delivery::Recipient;
use crate::peer::error::ProposeError;
use crate::peer::messages::health::Liveness;
use crate::peer::messages::join::nonce_hash;
use crate::peer::messages::{Forwarding, Heartbeat, ReadIndex, ReadIndexUnavailable};
use crate::peer::read_batch::ReadBatcher;
use crate::peer::read_index_batch::{Overlap, ReadIndexBatcher, Urgency, route_through};
use crate::peer::retry::{self, LeaderClient, ProposeAttempt};
use crate::peer::status::{ClusterStatus, LEADERLESS, SUBJECT};
use crate::peer::survey::{OpenSurveys, SurveyAnswer};
use crate::replication::downstream::SourceState;
use crate::replication::messages::{SERVERS_REPLACED, SOURCE_LOST, SourceStatus};

/// How long after its start an agent that has not caught up with a leader assumes an outage.
pub const FIRST_SYNC_WAIT: Duration = Duration::from_secs(3);
/// Timeout of a proposal: the upstream waits for a leader, and then for the log.
const PROPOSE_TIMEOUT: Duration = limits::LEADER_TIMEOUT.saturating_add(Duration::from_secs(6));
/// Timeout of one read-index request, which is retried.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of asking the upstream which members do not answer.
const LIST_SILENT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of asking whether all agents were sent an entry.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(4);
/// Time without an upstream after which this agent counts as cut off. If another upstream is
/// reachable, it is found sooner.
const CUT_OFF: Duration = Duration::from_secs(1);

/// The backend of an edge or a relay: a replica of the state, and the upstream that gets its
/// requests.
pub struct Edge {
    me: Arc<LocalNode>,
    /// Tells this process from others with the same member id.
    pub run: u128,
    /// While this process joins again without its certificate: its key among its name's rivals.
    pub rejoining_as: watch::Sender<Option<u128>>,
    /// Begins when this agent has released its name, or stops.
    pub released: Shutdown,
    /// True if a write of this agent's node has failed, but may still be applied.
    pub has_unsettled_write: AtomicBool,
    pub(super) own_writes: OwnWrites,
    /// True if no caller had to authenticate when the last run stored its catalog.
    pub(super) was_open: AtomicBool,
    pub replica: Replica,
    /// Has a newer catalog while `replica` lags, and is empty otherwise: see `catalog_bypass.rs`.
    bypass: Replica,
    pub pool: ConnectionPool,
    pub selector: Arc<Selector>,
    pub token_cache: Arc<TokenCache>,
    pub surveys: OpenSurveys,
    pub read_batcher: ReadBatcher,
    pub read_index_batcher: ReadIndexBatcher,
    since: Instant,
}

impl Edge {
    pub fn start(
        me: Arc<LocalNode>,
        [replica, bypass]: [Replica; 2],
        pool: ConnectionPool,
        selector: Arc<Selector>,
        token_cache: Arc<TokenCache>,
        surveys: OpenSurveys,
        context: &TaskContext,
    ) -> Arc<Edge> {
        Arc::new_cyclic(|edge| Edge {
            read_index_batcher: ReadIndexBatcher::start(
                context,
                route_through(edge.clone(), Edge::confirm_once),
                Overlap::IfSlow,
            ),
            read_batcher: ReadBatcher::start(context, edge.clone(), replica.clone()),
            me,
            run: rng::random(),
            rejoining_as: watch::Sender::default(),
            released: context.shutdown.child(),
            has_unsettled_write: AtomicBool::new(false),
            own_writes: OwnWrites::default(),
            was_open: AtomicBool::new(false),
            replica,
            bypass,
            pool,
            selector,
            token_cache,
            surveys,
            since: Instant::now(),
        })
    }

    pub fn id(&self) -> NodeId {
        self.me.id()
    }

    /// Corrupts a row of this agent's state.
    #[cfg(test)]
    pub fn corrupt(&self, key: &'static [u8]) {
        self.me.corrupt(key);
    }

    /// Sets the new id after the cluster has admitted this agent again.
    pub fn set_id(&self, id: NodeId) {
        if id != self.id() {
            // The servers are about to close the connections of the old id, with any write on them.
            self.pool.reconnect();
        }
        self.me.set_id(id);
    }

    /// Returns why this agent must not serve any more, or `None` if it may.
    pub fn outdated(&self) -> Option<String> {
        self.me.outdated()
    }

    async fn confirm_once(
        self: Arc<Self>,
        heartbeats: Vec<Heartbeat>,
    ) -> Result<ReadIndex, ReadIndexUnavailable> {
        let (started, has_heartbeats) = (Instant::now(), !heartbeats.is_empty());
        let call = calls::read_index(heartbeats, Forwarding::Cluster);
        let confirmed = self.call(&call, READ_INDEX_TIMEOUT).await;
        if has_heartbeats {
            self.selector.record_heartbeat(started);
        }
        confirmed.unwrap_or(Err(ReadIndexUnavailable::NotYet))
    }

    /// Sends a request once. Returns `None` if there is no usable response.
    pub async fn call<T>(&self, call: &Call<T>, within: Duration) -> Option<T> {
        self.selector.call(&self.pool, call, within).await.ok()
    }

    /// Like `call`, and retries for up to `limits::LEADER_TIMEOUT`, as far as the request allows.
    pub async fn call_with_retry<T>(&self, call: &Call<T>, within: Duration) -> Option<T> {
        self.selector.call_with_retry(&self.pool, call, within).await.ok()
    }

    /// Returns the members that do not answer, as the upstream sees it. If the upstream does not
    /// say, the replicated state decides. If this agent is cut off, servers and relays count as
    /// silent too.
    pub async fn liveness(&self) -> Liveness {
        let reported = self.call(&calls::list_unreachable(), LIST_SILENT_TIMEOUT).await;
        let mut liveness = reported.unwrap_or_else(|| {
            let (state, cut_off) = (self.replica.snapshot(), self.is_cut_off());
            let is_silent = |member: &&Arc<Member>| {
                !state.is_alive(member) || cut_off && member.role != Role::Edge
            };
            let unreachable = state.members().filter(is_silent).map(|member| member.id).collect();
            Liveness { unreachable, ..Liveness::default() }
        });
        liveness.unreachable.remove(&self.id());
        liveness
    }

    /// Asks a server whether all servers and relays have sent the entry at `index`.
    pub async fn is_sent_everywhere(&self, index: u64) -> bool {
        let call = calls::wait_replicated(index, true);
        self.call(&call, PROPAGATION_TIMEOUT).await.unwrap_or(false)
    }

    /// Passes an answer to the source. The selector does not learn the result: an operator's
    /// question must not make this agent suspect or leave its source.
    pub async fn send_answer(&self, answer: SurveyAnswer) {
        let call = calls::answer_survey(answer, true);
        if let Some(source) = self.selector.choose(call.delivery().0) {
            // The server that has asked reports a missing answer.
            let _ = call.send(&self.pool, source, limits::SURVEY_TIMEOUT).await;
        }
    }

    /// Returns whether this agent has had no agent to send its heartbeats to for `CUT_OFF`.
    pub fn is_cut_off(&self) -> bool {
        if self.selector.choose(Recipient::Contact).is_some() {
            return false;
        }
        let silence = match &*self.selector.upstream.borrow() {
            Some(upstream) => upstream.heard.elapsed(),
            None => self.since.elapsed(),
        };
        silence >= CUT_OFF
    }

    /// Returns the status that this relay reports to its receivers.
    pub fn source_state(&self) -> Option<SourceState> {
        let (last, closed) = {
            let upstream = self.selector.upstream.borrow();
            let upstream = upstream.as_ref()?;
            let why = if upstream.is_replaced { SERVERS_REPLACED } else { SOURCE_LOST };
            (upstream.status.clone(), upstream.lost.then_some(why))
        };
        let cluster_status = self.cluster_status();
        let path = last.path.iter().copied().chain([self.id()]).collect();
        let bypass_age = self.replica.newer_catalog_age();
        let bypass = bypass_age.map(|_| self.bypass.clone());
        let status = SourceStatus {
            id: self.id(),
            leader: cluster_status.leader,
            term: last.term,
            voters: last.voters,
            last_contact: cluster_status.last_contact,
            applied: self.replica.snapshot().applied(),
            path,
            surveys: self.surveys.current(),
            // A relay leaves a slow source itself.
            is_slow: false,
            bypass_age,
        };
        Some(SourceState { status, closed, bypass })
    }

    /// Returns whether this agent has restarted during an outage of a cluster that was open to all.
    pub fn is_open_offline(&self) -> bool {
        self.was_open.load(Ordering::Relaxed)
            && self.since.elapsed() >= FIRST_SYNC_WAIT
            && !self.replica.snapshot().is_bootstrapped()
    }

    /// Like [`Edge::is_open_offline`], but first gives the agent the time for a usual start.
    pub async fn wait_until_open_offline(&self) -> bool {
        let _ = timeout_at(self.since + FIRST_SYNC_WAIT, self.until_has_state()).await;
        self.is_open_offline()
    }

    /// Returns once this agent has received a state, and the changes that its source had by then.
    /// The keys may still be missing.
    pub(crate) async fn until_has_state(&self) {
        self.until(Edge::has_state).await;
    }

    /// Like `until_has_state`, but also waits for the keys, if this agent is to hold them.
    pub async fn until_synced(&self) {
        self.until(Edge::has_whole_state).await;
    }

    async fn until(&self, condition: fn(&Edge) -> bool) {
        let mut applied = self.replica.applied();
        while !condition(self) && applied.changed().await.is_ok() {}
    }

    /// Returns whether this agent has a state to answer from. The keys may still be missing.
    pub fn has_state(&self) -> bool {
        self.replica.snapshot().is_bootstrapped() && !self.replica.is_catching_up()
    }

    fn has_whole_state(&self) -> bool {
        self.has_state() && !self.replica.awaits_keys()
    }

    /// Returns whether this agent has started with the catalog, and its keys are still to come.
    pub fn has_catalog_first(&self) -> bool {
        self.has_state() && self.replica.awaits_keys()
    }

    pub fn is_synced(&self) -> bool {
        self.has_whole_state() && self.outdated().is_none()
    }

    pub fn cluster_status(&self) -> ClusterStatus {
        let state = self.replica.snapshot();
        let (status, last_contact) = match &*self.selector.upstream.borrow() {
            Some(last) => {
                let since = last.heard.elapsed().saturating_add(last.status.last_contact);
                // A leader that this agent hears of is of no use while no request reaches it.
                let unreachable = self.selector.unreachable_for(last.addr);
                let since = if unreachable > LEADERLESS { since.max(unreachable) } else { since };
                (last.status.clone(), since)
            }
            None => (SourceStatus::default(), self.since.elapsed()),
        };
        let leader = status.leader.filter(|_| last_contact < LEADERLESS);
        ClusterStatus {
            id: self.id(),
            role: self.me.role,
            raft: None,
            leader,
            leader_addr: leader.and_then(|id| state.member(id)).map(|member| member.peer_addr),
            term: status.term,
            committed: 0,
            voters: status.voters,
            membership: 0,
            synced: self.is_synced(),
            last_contact,
            upstream: self.selector.choose(Recipient::Source),
        }
    }

    /// Returns a random server to join through, if there is an upstream. Relays cannot admit
    /// agents.
    fn join_address(&self, state: &State) -> Option<SocketAddr> {
        self.selector.choose(Recipient::Source)?;
        let mut addrs: Vec<_> = state.servers().map(|member| member.peer_addr).collect();
        addrs.shuffle(&mut rng::Rng);
        addrs.pop()
    }

    /// Keeps this agent's row in the member table up to date. An agent with a disk can restart at
    /// another address or with another release without joining again, and any agent may have been
    /// silent for too long. Joins again if the cluster has forgotten this agent.
    pub async fn stay_admitted(&self, rejoin: &Rejoin) {
        let Rejoin { agent_credentials, admission, status_board, .. } = rejoin;
        let mut watch = self.replica.watch([Topic::Members, Topic::Claims]);
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
        let (nonce, mut repeats) = (nonce_hash(admission.nonce), Repeats::default());
        loop {
            let state = self.replica.snapshot();
            let own = state.agent(self.id());
            let mine = own.is_some_and(|own| own.nonce == nonce);
            let may_update = mine && self.holds_name(&state);
            if let Some(contact) = contact(&state, self.id(), admission).filter(|_| may_update) {
                match retry::propose_and_wait(self, &self.replica, &contact).await {
                    Ok((Outcome::Done, _)) => backoff.reset(),
                    _ => sleep(backoff.next_delay()).await,
                }
                continue;
            }
            let unknown = state.is_bootstrapped() && !mine;
            let Some(addr) = self.join_address(&state).filter(|_| unknown) else {
                // The wait may be long, and must not keep old keys in memory.
                drop(state);
                let pause = sleep(Duration::from_secs(1));
                tokio::select! {
                    () = watch.changed() => {}
                    () = pause, if unknown => {}
                }
                continue;
            };
            // Another agent has replaced this one, whose certificate is rejected from now on.
            // `Rejoin` reports that, and asks for the name.
            if state.member_named(admission.name.as_str()).is_some_and(|new| new.nonce != nonce) {
                watch.changed().await;
                continue;
            }
            match request_join(agent_credentials, &self.pool, addr, admission).await {
                Ok(admitted) => {
                    self.set_id(admitted.node);
                    status_board.clear(SUBJECT);
                    // Check the table again once it has the new row.
                    watch.changed().await;
                }
                Err(rejection) => {
                    rejoin.report(SUBJECT, &rejection, &mut repeats);
                    sleep(backoff.next_delay()).await;
                }
            }
        }
    }
}

impl LeaderClient for Edge {
    async fn propose(&self, command: &Command) -> ProposeAttempt {
        if let Some(why) = self.outdated() {
            return ProposeAttempt::Failed(ProposeError::Outdated(why));
        }
        // The certificate of an edge covers only what concerns the edge itself. A client's command
        // without a caller is therefore proposed as anonymous.
        let command = command.clone();
        let command = if is_own(&command) { command } else { command.by(Caller::Nobody) };
        let call = calls::propose(command, Forwarding::Cluster);
        let answer = self.selector.call(&self.pool, &call, PROPOSE_TIMEOUT).await;
        answer.unwrap_or_else(ProposeAttempt::from)
    }

    async fn confirm(&self, heartbeats: Vec<Heartbeat>) -> Result<ReadIndex, ReadIndexUnavailable> {
        let urgency = Urgency::of(&heartbeats);
        self.read_index_batcher.ask(heartbeats, urgency).await
    }

    async fn catch_up(&self, replica: &Replica, index: u64) {
        let ask = async {
            self.call(&calls::advance_view(index), READ_INDEX_TIMEOUT).await;
            pending().await
        };
        tokio::select! {
            biased;
            () = replica.wait_for(index) => {}
            () = ask, if replica.snapshot().view().is_some() => {}
        }
    }

    fn leader_changed(&self) -> impl Future<Output = ()> + Send + use<> {
        self.selector.source_changed()
    }
}
