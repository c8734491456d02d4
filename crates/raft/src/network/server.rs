//! Answers Raft's requests of other servers.

use std::fmt::Display;
use std::future::Future;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, AppendError};
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use remora_lifecycle::run_blocking;
use remora_replica::Replica;

use super::codec::{CodecError, PlainVote};
use super::commit_lag::CommitLag;
use super::lost_log::LogExtent;
use super::messages::{self, Append, Chunk, ChunkReply, Request, Response};
use crate::handle::Core;
use crate::leader_lease::LeaderLease;
use crate::memory_guard::MemoryGuard;
use crate::storage::log_store::LogStore;
use crate::storage::open::Storage;
use crate::storage::snapshot_store::SnapshotStore;
use crate::storage::state_machine::SnapshotSource;
use crate::storage::wal::FillLevel;
use crate::types::{Snapshot, SnapshotMeta, Types};

/// Why a request failed. Its sender receives the text in `Response::Failed`.
#[derive(Debug, thiserror::Error)]
enum RequestError {
    #[error(transparent)]
    Malformed(#[from] CodecError),
    #[error("the disk is full")]
    DiskFull,
    #[error("the memory is full")]
    MemoryFull,
    #[error("another leader has taken over")]
    LeaderChanged,
    /// A snapshot cannot be stored or read back.
    #[error(transparent)]
    Snapshot(#[from] io::Error),
    #[error("{0}")]
    Stopped(String),
}

/// Handles the Raft requests of other servers.
pub struct RaftService {
    core: Core,
    lease: LeaderLease,
    store: SnapshotStore,
    pressure: Arc<FillLevel>,
    log: LogStore,
    incarnation: u64,
    /// Set once another server reports that this one's log lacks entries which this one
    /// acknowledged.
    lost: watch::Sender<bool>,
    /// Held while a snapshot chunk is handled: one at a time, whichever server sends it.
    receive_lock: Mutex<()>,
    memory: Arc<MemoryGuard>,
    replica: Replica,
    lag: parking_lot::Mutex<CommitLag>,
}

impl RaftService {
    pub(crate) fn new(
        core: Core,
        opened: Storage,
        lease: LeaderLease,
        memory: Arc<MemoryGuard>,
        replica: Replica,
    ) -> RaftService {
        let Storage { incarnation, log, pressure, snapshots: store, .. } = opened;
        let lost = watch::Sender::new(false);
        let (receive_lock, lag) = Default::default();
        RaftService {
            core,
            lease,
            store,
            pressure,
            log,
            incarnation,
            lost,
            receive_lock,
            memory,
            replica,
            lag,
        }
    }

    #[cfg(test)]
    pub fn store(&self) -> &SnapshotStore {
        &self.store
    }

    pub fn pressure(&self) -> &FillLevel {
        &self.pressure
    }

    /// Entries count before they are durable, because a follower applies them.
    pub fn behind_since(&self) -> Option<Instant> {
        self.memory.stopped_since().or_else(|| self.lag.lock().behind_since(self.log.next()))
    }

    pub(crate) fn memory(&self) -> &MemoryGuard {
        &self.memory
    }

    /// Returns the extent of this server's log, for a response.
    fn extent(&self) -> LogExtent {
        LogExtent { incarnation: self.incarnation, next: self.log.next() }
    }

    /// Subscribes to a flag that is true once another server has found that this one has lost its
    /// log.
    pub fn lost(&self) -> watch::Receiver<bool> {
        self.lost.subscribe()
    }

    /// Answers a request. The caller must poll the future once before it handles the next request
    /// of the same sender. This keeps appends in order.
    pub fn handle(self: &Arc<Self>, body: &Bytes) -> impl Future<Output = Bytes> + Send + use<> {
        let request = messages::decode::<Request>(body);
        let service = self.clone();
        async move {
            let answer = match request {
                Ok(request) => service.answer(request).await,
                Err(error) => Err(RequestError::Malformed(error)),
            };
            messages::encode(&answer.unwrap_or_else(|error| Response::Failed(error.to_string())))
        }
    }

    async fn answer(&self, request: Request) -> Result<Response, RequestError> {
        if let Some(committed) = request.committed() {
            self.lag.lock().record(committed, self.log.next(), Instant::now());
        }
        match request {
            Request::Append(append) => self.append(append).await,
            Request::Vote(ballot) => {
                let reply =
                    self.core.vote(ballot.request(self.log.vote())).await.map_err(stopped)?;
                Ok(Response::Vote((&reply).into(), self.extent()))
            }
            Request::PreVote(ballot) => {
                let reply = match self.lease.reject_pre_vote() {
                    Some(rejection) => rejection,
                    None => self.core.pre_vote(ballot.request(None)).await.map_err(stopped)?,
                };
                Ok(Response::Vote((&reply).into(), self.extent()))
            }
            // Boxed, so that appends don't carry the memory of this future.
            Request::Chunk(chunk) => Box::pin(self.chunk(chunk)).await,
            Request::Transfer(_) if self.memory.stopped_since().is_some() => {
                Err(RequestError::MemoryFull)
            }
            Request::Transfer(transfer) => {
                let reply = self.core.handle_transfer_leader(transfer.into()).await;
                Ok(Response::Transfer(reply.map_err(stopped)?.into()))
            }
            Request::Lost(log) => {
                if log.incarnation == self.incarnation {
                    self.lost.send_replace(true);
                }
                Ok(Response::Noted)
            }
            // Only leaders of earlier releases ask.
            Request::Room => {
                Ok(Response::Room(!self.pressure.is_short() && self.pressure.hung_for().is_none()))
            }
        }
    }

    async fn append(&self, append: Append) -> Result<Response, RequestError> {
        // openraft stops for good when an append fails, so an append that would fail must not reach
        // it. The leader has decided which entries may use the reserve.
        if append.has_entries() && self.pressure.refuses_with_reserve(append.size()) {
            return Err(RequestError::DiskFull);
        }
        let has_entries = append.has_entries();
        if has_entries && self.memory.is_stalled() {
            // It has kept its keys if it was the leader when it stalled.
            if self.replica.snapshot().key_count() > 0 {
                let shed =
                    self.core.with_state_machine(|machine| Box::pin(async { machine.shed() }));
                shed.await.map_err(stopped)?;
            }
            return Err(RequestError::MemoryFull);
        }
        let request: AppendEntriesRequest<Types> = append.try_into()?;
        let term = request.vote.leader_id().term;
        let result = self.core.append_entries(request).await.map_err(stopped)?;
        if let Ok(Some(last)) = &result
            && !self.log.keeps(last)
        {
            return Err(RequestError::DiskFull);
        }
        if has_entries && result.is_ok() {
            self.memory.forget_refusal();
        }
        let extent = match result {
            Err(AppendError::HigherVote(_)) => self.extent(),
            _ => {
                let next = self.log.next_in(term).ok_or(RequestError::LeaderChanged)?;
                LogExtent { next, ..self.extent() }
            }
        };
        Ok(Response::Append(result.into(), extent))
    }

    async fn chunk(&self, chunk: Chunk) -> Result<Response, RequestError> {
        let _receiving = self.receive_lock.lock().await;
        let Chunk { vote, snapshot_id, offset, bytes } = chunk;
        // The leader has not received the response to the last chunk. openraft ignores a snapshot
        // that it already has, and answers.
        if let Some(stored) = self.store.newest().filter(|stored| stored.covers(&snapshot_id)) {
            return self.install(vote, stored.meta.clone(), SnapshotSource::Stored(stored)).await;
        }
        if self.memory.refuses(snapshot_id) {
            return Err(RequestError::MemoryFull);
        }
        if self.pressure.is_short() {
            // The received chunks take up room that the log needs.
            self.store.discard_received(&snapshot_id);
            return Err(RequestError::DiskFull);
        }
        let store = self.store.clone();
        let received =
            run_blocking(move || store.receive(&snapshot_id, vote.term, offset, &bytes)).await??;
        if received < snapshot_id.total {
            return Ok(Response::Chunk(ChunkReply::More(received)));
        }
        // The entries that would end a staged restore are gone, and its rows leave no room for the snapshot.
        if self.replica.snapshot().staging().is_some() {
            let stalled =
                self.core.with_state_machine(|machine| Box::pin(async { machine.stall() }));
            stalled.await.map_err(stopped)?;
        }
        // Read before openraft sees it, as openraft stops for good if that fails.
        let store = self.store.clone();
        let decoder = self.memory.decoder(&self.replica.snapshot());
        let unpacked = run_blocking(move || store.unpack(&snapshot_id, decoder)).await?;
        if unpacked.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::OutOfMemory) {
            self.memory.refuse(snapshot_id);
            return Err(RequestError::MemoryFull);
        }
        let (meta, state) = unpacked?;
        let answer =
            self.install(vote, meta, SnapshotSource::Received(snapshot_id, Box::new(state))).await;
        self.store.discard_received(&snapshot_id);
        answer
    }

    async fn install(
        &self,
        vote: PlainVote,
        meta: SnapshotMeta,
        snapshot: SnapshotSource,
    ) -> Result<Response, RequestError> {
        let snapshot = Snapshot { meta, snapshot };
        let answer =
            self.core.install_full_snapshot(vote.into(), snapshot).await.map_err(stopped)?;
        Ok(Response::Chunk(ChunkReply::Installed(PlainVote::from(&answer.vote))))
    }
}

/// Converts an error of openraft, which fails a request only once it has stopped.
fn stopped(error: impl Display) -> RequestError {
    RequestError::Stopped(error.to_string())
}
