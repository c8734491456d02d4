//! Searches for an agent to replicate from, by racing the candidates. This is the only way in which
//! a source is chosen: at the start, after a loss, and to replace one that is unfit.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream, SelectAll};
use futures::{FutureExt as _, StreamExt as _};
use rand::seq::SliceRandom as _;
use tokio::time::{Instant, sleep};

use remora_lifecycle::{Backoff, rng};
use remora_model::{Role, limits};
use remora_net::ResolveError;
use remora_replica::Replica;
use remora_rpc::{ConnectionPool, PeerRejected, RpcChannel, StreamReceiver};

use super::local_node::LocalNode;
use super::race::Race;
use super::selector::{Contact, Gateway, Selector};
use crate::peer::calls;
use crate::replication::apply_stream::{RequestOptions, StreamError, decode_first_frame};
use crate::replication::messages::{NOT_JOINED, SERVERS_REPLACED, SOURCE_LOST, SourceStatus};
use crate::replication::source_selection::{HEAD_START, unsuitable};

/// Backoff at each address while this agent has no source.
const URGENT_BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// Backoff while it has an unfit one. The first attempts must come within the TTL of a heartbeat.
/// If no server has a leader, more of them only cause load.
const PATIENT_BACKOFF: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(15));
/// The shortest time between two resolutions of a name in `cluster.join`.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(1);

/// A stream that its source has accepted.
pub struct Offer {
    pub source: Contact,
    pub stream: StreamReceiver,
    pub status: SourceStatus,
    /// How long the connection took to open.
    pub connect_time: Duration,
}

/// Why an agent does not feed this one, or no longer does.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    #[error("it closed the stream")]
    Closed,
    #[error("no data received for {0:.1?}")]
    Silent(Duration),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// Its path to the servers is too long, or leads through this agent.
    #[error("{0}")]
    Unsuitable(String),
}

impl SourceError {
    /// Returns whether the agent belongs to another cluster, or its servers do.
    fn is_other_cluster(&self) -> bool {
        match self {
            SourceError::Io(error) => {
                matches!(PeerRejected::of(error), Some(PeerRejected::OtherCluster(_)))
            }
            SourceError::Stream(StreamError::Declined(why)) => why == SERVERS_REPLACED,
            _ => false,
        }
    }

    /// Returns whether only replication has failed, so that the agent still serves requests.
    pub fn concerns_only_replication(&self) -> bool {
        match self {
            SourceError::Stream(StreamError::Declined(why)) => {
                ![SOURCE_LOST, SERVERS_REPLACED, NOT_JOINED].contains(&why.as_str())
            }
            SourceError::Stream(StreamError::Behind(_) | StreamError::Outdated { .. }) => false,
            SourceError::Stream(_) => true,
            _ => false,
        }
    }
}

/// Returns the next frame of a stream. Cancel safe.
pub async fn next_frame(
    stream: &mut StreamReceiver,
    silence: Duration,
) -> Result<bytes::Bytes, SourceError> {
    match stream.next_within(silence).await {
        Ok(frame) => frame.ok_or(SourceError::Closed),
        Err(error) if error.kind() == io::ErrorKind::TimedOut => Err(SourceError::Silent(silence)),
        Err(error) => Err(error.into()),
    }
}

/// A step of a search that has found no source.
pub enum Setback {
    Candidate(SocketAddr, SourceError),
    /// There is no candidate, because a name in `cluster.join` has no address.
    Unresolved(ResolveError),
}

/// The agents that this one may replicate from, and how it reaches them.
pub struct Sources {
    pub me: Arc<LocalNode>,
    pub replica: Replica,
    pub selector: Arc<Selector>,
    /// Leads through no relay but the gateway: a stream that a relay only passes on does not relieve
    /// the server.
    pub streams: ConnectionPool,
    /// The pool of this agent's other calls.
    pub requests: ConnectionPool,
    pub join: Vec<String>,
}

/// A name in `cluster.join`, and what it resolves to.
type Resolution<'a> = (&'a str, Result<Vec<SocketAddr>, ResolveError>);

pub struct Search<'a> {
    sources: &'a Sources,
    /// The source that is to be replaced.
    current: Option<SocketAddr>,
    race: Race<'a, Result<Offer, SourceError>>,
    resolutions: SelectAll<BoxStream<'a, Resolution<'a>>>,
    configured: BTreeMap<&'a str, Vec<SocketAddr>>,
    /// The candidates that have failed, and whether each belongs to another cluster.
    failed: BTreeMap<SocketAddr, bool>,
}

impl Sources {
    /// Starts a search for a first source, or for another one than `current`.
    pub fn search(&self, options: RequestOptions, current: Option<SocketAddr>) -> Search<'_> {
        let (min, max) = if current.is_some() { PATIENT_BACKOFF } else { URGENT_BACKOFF };
        let attempt = move |addr| self.attempt(addr, options).boxed();
        let mut search = Search {
            sources: self,
            current,
            race: Race::new(Box::new(attempt), Backoff::new(min, max)),
            resolutions: SelectAll::new(),
            configured: BTreeMap::new(),
            failed: BTreeMap::new(),
        };
        search.update_entrants();
        // Usually a member wins, and no name server is asked and no command runs.
        let has_members = search.race.entrants().next().is_some();
        let delay = if has_members { HEAD_START } else { Duration::ZERO };
        // Otherwise all new agents would begin with the first name.
        let mut names: Vec<&str> = self.join.iter().map(String::as_str).collect();
        names.shuffle(&mut rng::Rng);
        let backoff = Backoff::new(RESOLVE_INTERVAL, max);
        for name in names {
            search.resolutions.push(self.resolve_repeatedly(name, delay, backoff.clone()));
        }
        search
    }

    fn resolve_repeatedly<'a>(
        &'a self,
        name: &'a str,
        delay: Duration,
        backoff: Backoff,
    ) -> BoxStream<'a, Resolution<'a>> {
        let next = move |(delay, mut backoff): (Duration, Backoff)| async move {
            sleep(delay).await;
            let resolution = (name, self.streams.resolve(name).await);
            Some((resolution, (backoff.next_delay(), backoff)))
        };
        stream::unfold((delay, backoff), next).boxed()
    }

    /// Asks one candidate for a stream, and records a failure.
    async fn attempt(
        &self,
        addr: SocketAddr,
        options: RequestOptions,
    ) -> Result<Offer, SourceError> {
        sleep(self.selector.retry_delay(addr)).await;
        let started = Instant::now();
        let request = options.request_after(&self.replica.snapshot()).encode();
        let opened = tokio::select! {
            biased;
            opened = self.streams.open_stream(addr, RpcChannel::Replication, request) => opened,
            never = self.connect_for_requests(addr) => match never {},
        };
        let mut stream = opened.inspect_err(|_| self.selector.record_failed_source(addr))?;
        let connect_time = started.elapsed();
        let is_relay = stream.caller.peer.is_some_and(|peer| peer.role == Role::Relay);
        let source = Contact { addr, is_relay };
        // Over a long distance, the first frame takes another round trip, which heartbeats cannot
        // spare after the handshakes. They need only the connection.
        if connect_time > HEAD_START {
            self.selector.record_contact(source);
        }
        match self.read_status(&mut stream).await {
            Ok(status) => Ok(Offer { source, stream, status, connect_time }),
            Err(error) => {
                if error.concerns_only_replication() {
                    self.selector.record_contact(source);
                    self.adopt_as_gateway(source).await;
                } else {
                    self.selector.record_failed_source(addr);
                }
                Err(error)
            }
        }
    }

    /// Uses a relay that has declined this edge to reach the servers, which may be behind a firewall.
    /// Before its first sync, the edge knows their addresses only from that relay.
    async fn adopt_as_gateway(&self, Contact { addr, is_relay }: Contact) {
        // Two relays would pass each connection back and forth.
        if !is_relay || self.me.role != Role::Edge {
            return;
        }
        let hello = calls::hello_as_edge().send(&self.requests, addr, limits::PEER_WELCOME);
        if let Ok((relay, _)) = hello.await {
            let servers = relay.others.into_iter().map(|(_, server)| server).collect();
            self.selector.record_gateway(Gateway { addr, servers });
        }
    }

    /// Opens the connection for requests beside that of a slow stream. Over a long distance, one
    /// handshake after the other would outlast the TTL of a heartbeat.
    async fn connect_for_requests(&self, addr: SocketAddr) -> ! {
        sleep(HEAD_START).await;
        // The request is queued at once, and only its connection matters.
        drop(calls::hello_as_edge().send(&self.requests, addr, limits::PEER_WELCOME));
        std::future::pending().await
    }

    /// Reads the first frame of a stream, with which the source accepts or rejects this agent.
    pub async fn read_status(
        &self,
        stream: &mut StreamReceiver,
    ) -> Result<SourceStatus, SourceError> {
        let status = decode_first_frame(next_frame(stream, limits::PEER_WELCOME).await?)?;
        self.check_path(&status)?;
        Ok(status)
    }

    pub fn check_path(&self, status: &SourceStatus) -> Result<(), SourceError> {
        match unsuitable(self.me.id(), self.me.role, &status.path) {
            Some(why) => Err(SourceError::Unsuitable(why)),
            None => Ok(()),
        }
    }
}

impl Search<'_> {
    /// Returns the result of the next attempt. Cancel safe.
    pub async fn next(&mut self) -> Result<Offer, Setback> {
        loop {
            tokio::select! {
                biased;
                Some((name, resolved)) = self.resolutions.next() => {
                    self.configured.insert(name, resolved.clone().unwrap_or_default());
                    self.update_entrants();
                    if let (Err(error), None) = (resolved, self.race.entrants().next()) {
                        return Err(Setback::Unresolved(error));
                    }
                }
                (addr, result) = self.race.next() => {
                    return result.map_err(|error| {
                        self.failed.insert(addr, error.is_other_cluster());
                        if self.sources.selector.gateway() == Some(addr) {
                            self.update_entrants();
                        }
                        Setback::Candidate(addr, error)
                    });
                }
            }
        }
    }

    /// Returns the first offer that meets a condition.
    pub async fn find(mut self, is_acceptable: impl Fn(&Offer) -> bool) -> Offer {
        loop {
            if let Some(offer) = self.next().await.ok().filter(&is_acceptable) {
                return offer;
            }
        }
    }

    /// Returns an address in `cluster.join` that leads to another cluster, once all candidates have
    /// failed. Only such an address shows that the servers were replaced: any cluster may reuse one
    /// that a server had earlier.
    pub fn other_cluster(&self) -> Option<SocketAddr> {
        let have_all_failed = self.race.entrants().all(|addr| self.failed.contains_key(&addr));
        let mut configured = self.configured.values().flatten().copied();
        configured.find(|addr| self.failed.get(addr) == Some(&true)).filter(|_| have_all_failed)
    }

    fn update_entrants(&mut self) {
        let configured = self.configured.values().flatten().copied();
        let mut candidates = self.sources.selector.candidates(configured);
        candidates.retain(|addr| Some(*addr) != self.current);
        self.failed.retain(|addr, _| candidates.contains(addr));
        self.race.set_entrants(&candidates);
    }
}
