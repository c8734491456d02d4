//! The steps of a script. Revisions and lease ids are relative to the script, not to a server.

use std::fmt;

use bytes::Bytes;

use remora_testkit::wire::Protocol;

use crate::proto::compare::TargetUnion;
use crate::proto::request_op::Request;
use crate::proto::watch_request::RequestUnion;
use crate::proto::{
    CampaignRequest, CompactionRequest, DeleteRangeRequest, LeaderRequest, LeaseGrantRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, LockRequest, ProclaimRequest, PutRequest,
    RangeRequest, ResignRequest, TxnRequest, UnlockRequest, WatchRequest,
};

/// The revision at which a script begins, in its own numbers. Smaller ones are compacted.
pub const ORIGIN: i64 = 4;
/// Stands for the first lease id that the server chooses. The next number stands for the next one.
pub const SERVER_LEASE: i64 = 900;
const SERVER_LEASE_MAX: i64 = 909;
/// In a leader's key, stands for the revision that its campaign returned.
pub const ANSWERED_REVISION: i64 = 1;

/// A sequence of requests that was generated from a seed.
#[derive(Debug, Clone)]
pub struct Script {
    pub seed: u64,
    pub protocol: Protocol,
    pub steps: Vec<Step>,
}

/// One request of a script, or a wait for responses.
#[derive(Debug, Clone)]
pub enum Step {
    Range(RangeRequest),
    Put(PutRequest),
    Delete(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact(CompactionRequest),
    Grant(LeaseGrantRequest),
    Revoke(LeaseRevokeRequest),
    TimeToLive(LeaseTimeToLiveRequest),
    Leases,
    /// Sends a keep-alive for each of these leases on one stream.
    KeepAlive(Vec<i64>),
    /// Opens a stream with these requests. Only gRPC allows further ones.
    Watch(Vec<WatchRequest>),
    /// Sends another request on the last stream.
    WatchMore(WatchRequest),
    /// Waits until every watch has received all events.
    Settle,
    /// Joins a queue. With `waits`, the place before it is taken, and the step ends once the caller
    /// is in the queue.
    Queue {
        slot: usize,
        request: AcquireRequest,
        waits: bool,
    },
    /// Waits for the response to a caller in the queue. With `gone`, its lease has ended.
    Turn {
        slot: usize,
        gone: bool,
    },
    /// The waiting caller disconnects.
    Abandon(usize),
    Unlock(UnlockRequest),
    Proclaim(ProclaimRequest),
    Resign(ResignRequest),
    Leader(LeaderRequest),
    Observe(LeaderRequest),
    /// Waits for the next leader that the observer receives.
    Observed,
}

/// A request that joins the queue of a lock or an election.
#[derive(Debug, Clone)]
pub enum AcquireRequest {
    Lock(LockRequest),
    Campaign(CampaignRequest),
}

impl AcquireRequest {
    /// Returns the key of the lease's place in the queue.
    pub fn key(&self) -> Bytes {
        let (name, lease) = match self {
            AcquireRequest::Lock(lock) => (&lock.name, lock.lease),
            AcquireRequest::Campaign(campaign) => (&campaign.name, campaign.lease),
        };
        waiter_key(name, lease)
    }
}

/// Returns the key of a lease's place in a queue.
pub fn waiter_key(name: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    let suffix = format!("/{sign}{:x}", lease.unsigned_abs());
    [name, suffix.as_bytes()].concat().into()
}

impl fmt::Display for Script {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "seed {}, {:?}", self.seed, self.protocol)?;
        self.steps.iter().enumerate().try_for_each(|(n, step)| writeln!(out, "{n:3}  {step}"))
    }
}

/// Omits fields with default values.
impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = format!("{self:?}");
        for default in ["b\"\"", "false", "[]", "None", "0"] {
            let (first, later) = (format!(": {default}, "), format!(": {default} }}"));
            while let Some(end) = text.find(&first) {
                let name = text[..end].rfind(' ').map_or(0, |at| at + 1);
                text.replace_range(name..end + first.len(), "");
            }
            while let Some(end) = text.find(&later) {
                let name = text[..end].rfind([',', '{']).map_or(0, |at| at + 1);
                text.replace_range(name..end + later.len() - 2, " ");
            }
        }
        out.write_str(text.trim())
    }
}

/// Maps a script's revisions and leases to those of one server.
#[derive(Debug, Default, Clone)]
pub struct ScriptMapping {
    /// The server's revision at which the script begins.
    pub base: i64,
    /// Lease ids that the server chose.
    pub server_leases: Vec<i64>,
}

impl ScriptMapping {
    pub fn revision(&self, revision: i64) -> i64 {
        if revision > 0 { revision + self.base - ORIGIN } else { revision }
    }

    pub fn lease(&self, lease: i64) -> i64 {
        let nth = usize::try_from(lease - SERVER_LEASE).ok().filter(|_| lease <= SERVER_LEASE_MAX);
        nth.and_then(|nth| self.server_leases.get(nth).copied()).unwrap_or(lease)
    }

    pub fn range(&self, mut range: RangeRequest) -> RangeRequest {
        for revision in [
            &mut range.revision,
            &mut range.min_mod_revision,
            &mut range.max_mod_revision,
            &mut range.min_create_revision,
            &mut range.max_create_revision,
        ] {
            *revision = self.revision(*revision);
        }
        range
    }

    pub fn put(&self, put: PutRequest) -> PutRequest {
        PutRequest { lease: self.lease(put.lease), ..put }
    }

    pub fn txn(&self, mut txn: TxnRequest) -> TxnRequest {
        for compare in &mut txn.compare {
            match &mut compare.target_union {
                Some(
                    TargetUnion::CreateRevision(revision) | TargetUnion::ModRevision(revision),
                ) => {
                    *revision = self.revision(*revision);
                }
                Some(TargetUnion::Lease(lease)) => *lease = self.lease(*lease),
                _ => {}
            }
        }
        for op in txn.success.iter_mut().chain(&mut txn.failure) {
            op.request = op.request.take().map(|op| match op {
                Request::RequestRange(range) => Request::RequestRange(self.range(range)),
                Request::RequestPut(put) => Request::RequestPut(self.put(put)),
                Request::RequestTxn(txn) => Request::RequestTxn(self.txn(txn)),
                other => other,
            });
        }
        txn
    }

    pub fn watch(&self, mut watch: WatchRequest) -> WatchRequest {
        if let Some(RequestUnion::CreateRequest(create)) = &mut watch.request_union {
            create.start_revision = self.revision(create.start_revision);
        }
        watch
    }
}
