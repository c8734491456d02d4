//! Sends Raft's requests to other servers.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{self, BoxFuture};
use futures::{Stream, StreamExt, pin_mut, stream};
use openraft::base::BoxStream;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{EmptyNode, OptionalSend, RaftNetworkFactory};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use tokio::time::Instant;

use remora_lifecycle::run_blocking;
use remora_model::{CallError, NodeId};
use remora_rpc::RpcChannel;
use remora_telemetry::{Labels, Metrics, latencies};

use super::codec::PlainVote;
use super::lost_log::{AckTracker, LogExtent};
use super::messages::{self, AppendReply, Ballot, Chunk, ChunkReply, Request, Response};
use super::piggyback::piggyback;
use crate::storage::snapshot_store::StoredSnapshot;
use crate::storage::state_machine::SnapshotSource;
use crate::types::{Snapshot, Types, Vote};

/// Maximum number of append requests in flight to one server.
const APPENDS_IN_FLIGHT: usize = 32;
/// Timeout of appends and votes. They are answered once the receiver has them on disk, and a server
/// with a slow disk is not dead.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of a snapshot chunk. The last one is answered after the receiver has installed the
/// snapshot.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout of the request that tells a server that it has lost its log.
const NOTICE_TIMEOUT: Duration = Duration::from_millis(500);

/// Delay between attempts to replicate to an unreachable server. openraft's default grows to a
/// second, and it also delays the request that follows the first successful one. A restarted server
/// would stay behind for that long, and writes would stall if another one stopped meanwhile.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Sends requests to other servers. Requests to one server on one channel arrive in the order in
/// which `call` was called, no matter when the futures are polled.
pub trait Transport: Send + Sync + 'static {
    fn call(
        &self,
        to: NodeId,
        channel: RpcChannel,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CallError>>;
}

/// Creates openraft's client for each other server.
pub struct Network {
    transport: Arc<dyn Transport>,
    acknowledged: Arc<AckTracker>,
    /// Bytes of a snapshot that are sent in one request.
    chunk_size: usize,
    round_trips: RoundTrips,
    /// The series of `round_trips`, which the clients share.
    series: BTreeMap<Labels, Arc<Histogram>>,
}

/// Round-trip times by the id of the other server.
type RoundTrips = Family<Labels, Histogram, fn() -> Histogram>;

impl Network {
    pub fn new(
        transport: Arc<dyn Transport>,
        acknowledged: Arc<AckTracker>,
        chunk_size: usize,
        metrics: &Metrics,
    ) -> Network {
        let round_trips = metrics.register_unprefixed(
            "etcd_network_peer_round_trip_time_seconds",
            "Round-trip time of heartbeats to other servers",
            RoundTrips::new_with_constructor(latencies),
        );
        Network { transport, acknowledged, chunk_size, round_trips, series: BTreeMap::new() }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, _: &EmptyNode) -> Peer {
        let (transport, acknowledged) = (self.transport.clone(), self.acknowledged.clone());
        // The id is in hexadecimal, as etcd writes the ids of members.
        let to = vec![("To", format!("{target:x}"))];
        let create = |to: &Labels| Arc::new(self.round_trips.get_or_create(to).clone());
        let round_trips = self.series.entry(to).or_insert_with_key(create).clone();
        // A replaced server never returns with its id.
        for (unused, _) in self.series.extract_if(.., |_, series| Arc::strong_count(series) == 1) {
            self.round_trips.remove(&unused);
        }
        Peer { target, transport, acknowledged, chunk_size: self.chunk_size, round_trips }
    }
}

/// Client for one other server.
#[derive(Clone)]
pub struct Peer {
    target: u64,
    transport: Arc<dyn Transport>,
    acknowledged: Arc<AckTracker>,
    chunk_size: usize,
    round_trips: Arc<Histogram>,
}

impl Peer {
    /// Queues a request before it returns. The future resolves to the response.
    fn call(
        &self,
        channel: RpcChannel,
        request: &Request,
        timeout: Duration,
    ) -> impl Future<Output = Result<Response, RPCError<Types>>> + Send + use<> {
        let to = NodeId(self.target);
        let answer = self.transport.call(to, channel, messages::encode(request), timeout);
        async move {
            let answer = answer.await.map_err(|error| match error {
                CallError::NotSent(why) => RPCError::Unreachable(Unreachable::from_string(why)),
                CallError::Lost(why) => RPCError::Network(NetworkError::from_string(why)),
            })?;
            match messages::decode(&answer) {
                Ok(Response::Failed(why)) => {
                    let why = format!("server {to}: {why}");
                    Err(RPCError::Unreachable(Unreachable::from_string(why)))
                }
                Ok(response) => Ok(response),
                Err(error) => Err(RPCError::Unreachable(Unreachable::new(&error))),
            }
        }
    }

    /// Returns an error for a response that does not match its request.
    fn unexpected_response<T>(&self) -> Result<T, RPCError<Types>> {
        let why = format!("server {} sent an unexpected response type", self.target);
        Err(RPCError::Unreachable(Unreachable::from_string(why)))
    }

    async fn request_vote(&self, request: Request) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let required = self.acknowledged.required_always(self.target);
        match self.call(RpcChannel::Raft, &request, ANSWER_TIMEOUT).await? {
            Response::Vote(reply, extent) if reply.is_granted() => {
                self.verify(required, extent).await?;
                Ok(reply.into())
            }
            Response::Vote(reply, _) => Ok(reply.into()),
            _ => self.unexpected_response(),
        }
    }

    fn append(
        &self,
        request: &AppendEntriesRequest<Types>,
    ) -> impl Future<Output = Result<AppendReply, RPCError<Types>>> + Send + use<> {
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        let term = request.vote.leader_id().term;
        let committed = request.leader_commit.map_or(0, |commit| commit.index + 1);
        let required = self.acknowledged.required(term, self.target);
        // Only heartbeats are measured: an append with entries also waits for a disk.
        let is_measured = request.entries.is_empty();
        let request = Request::Append(request.into());
        let (sent, answer) =
            (Instant::now(), self.call(RpcChannel::Raft, &request, ANSWER_TIMEOUT));
        let peer = self.clone();
        async move {
            let Response::Append(reply, extent) = answer.await? else {
                return peer.unexpected_response();
            };
            if is_measured {
                peer.round_trips.observe(sent.elapsed().as_secs_f64());
            }
            if matches!(reply, AppendReply::HigherVote(_)) {
                // The server follows another leader by now, which may have truncated entries that
                // this one knows of.
                return Ok(reply);
            }
            peer.verify(required, extent).await?;
            if let (AppendReply::Success, Some(last)) = (&reply, last) {
                let acked = LogExtent { next: last.index + 1, ..extent };
                peer.acknowledged.note(term, peer.target, acked, committed);
            }
            Ok(reply)
        }
    }

    /// Keeps responses of a server that has lost its log from openraft. openraft would stop on them
    /// in a debug build, and believe them in a release build. `required` dates from before the request.
    async fn verify(
        &self,
        required: Option<LogExtent>,
        extent: LogExtent,
    ) -> Result<(), RPCError<Types>> {
        if !self.acknowledged.is_lost(self.target, required, extent) {
            return Ok(());
        }
        // The server cannot detect the loss by itself, so it is told after each of its responses.
        let _ = self.call(RpcChannel::Raft, &Request::Lost(extent), NOTICE_TIMEOUT).await;
        let why = format!("server {} has lost its log", self.target);
        Err(RPCError::Unreachable(Unreachable::from_string(why)))
    }

    /// Asks how much of the snapshot the receiver already has, and sends the rest.
    async fn send_snapshot(
        &self,
        vote: &Vote,
        stored: &Arc<StoredSnapshot>,
    ) -> Result<SnapshotResponse<Types>, RPCError<Types>> {
        let (vote, snapshot_id) = (PlainVote::from(vote), stored.id());
        let (mut offset, mut bytes) = (0, Bytes::new());
        loop {
            let asks_offset = bytes.is_empty();
            let chunk = Request::Chunk(Chunk { vote, snapshot_id, offset, bytes });
            let answer = self.call(RpcChannel::Snapshot, &chunk, CHUNK_TIMEOUT).await?;
            offset = match answer {
                Response::Chunk(ChunkReply::Installed(theirs)) => {
                    return Ok(SnapshotResponse::new(theirs.into()));
                }
                // If the receiver did not accept a chunk, it will not accept the next one either.
                Response::Chunk(ChunkReply::More(next)) if asks_offset || next > offset => next,
                _ => return self.unexpected_response(),
            };
            let (file, len) = (stored.clone(), self.chunk_size);
            let read = run_blocking(move || {
                // Only after the first response, as an unreachable server is retried often.
                if asks_offset {
                    file.verify()?;
                }
                file.read_chunk(offset, len)
            });
            let read = read.await.flatten();
            bytes = read.map_err(|error| RPCError::Network(NetworkError::new(&error)))?.into();
        }
    }
}

impl NetStreamAppend<Types> for Peer {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResults<'s>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        // Requests are queued in the order in which they come, and responses are returned in that
        // order.
        let answers = piggyback(input, |request| request.entries.is_empty()).map(|request| {
            let prev = request.prev_log_id;
            let last = request.last_log_id();
            let answer = self.append(&request);
            async move { Ok(answer.await?.of(prev, last)) }
        });
        let answers = answers.buffered(APPENDS_IN_FLIGHT);
        // The stream ends after the first response that is not a success. Later responses mean
        // nothing.
        let ending = stream::unfold(Some(Box::pin(answers)), |answers| async move {
            let mut answers = answers?;
            let answer = answers.next().await?;
            let continues = matches!(answer, Ok(Ok(_)));
            Some((answer, continues.then_some(answers)))
        });
        let ending: AppendResults<'s> = Box::pin(ending);
        Box::pin(future::ready(Ok(ending)))
    }
}

impl NetVote<Types> for Peer {
    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.request_vote(Request::Vote(Ballot::from(&request))).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.request_vote(Request::PreVote(Ballot::from(&request))).await
    }
}

impl NetSnapshot<Types> for Peer {
    type SnapshotData = SnapshotSource;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let SnapshotSource::Stored(stored) = snapshot.snapshot else {
            let why = "only a snapshot in its file can be sent";
            return Err(StreamingError::from(RPCError::Network(NetworkError::from_string(why))));
        };
        let sent = self.send_snapshot(&vote, &stored);
        pin_mut!(sent, cancel);
        match future::select(sent, cancel).await {
            future::Either::Left((result, _)) => result.map_err(StreamingError::from),
            future::Either::Right((closed, _)) => Err(closed.into()),
        }
    }
}

impl NetTransferLeader<Types> for Peer {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let request = Request::Transfer((&request).into());
        match self.call(RpcChannel::Raft, &request, ANSWER_TIMEOUT).await? {
            Response::Transfer(reply) => Ok(reply.into()),
            _ => self.unexpected_response(),
        }
    }
}

impl NetBackoff<Types> for Peer {
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_INTERVAL)))
    }
}

type AppendResults<'s> = BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn replication_is_retried_with_each_heartbeat_however_long_a_server_is_away() {
        let transport = Arc::new(crate::tests::world::NoTransport);
        let mut network = Network::new(transport, Arc::default(), 1, &Metrics::default());
        let backoff = network.new_client(2, &EmptyNode {}).await.backoff().unwrap();
        let heartbeat = crate::Config::new(NodeId(1), "").heartbeat;
        assert_eq!(backoff.take(1000).filter(|delay| *delay <= heartbeat).count(), 1000);
    }
}
