//! Runs a script against one server and records the responses.

mod queues;
mod watches;

use futures::StreamExt as _;
use serde_json::{Value, json};

use remora_testkit::wire::{self, Answer, Protocol, Server};

use crate::normalize::{Normalizer, number};
use crate::proto::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, LeaderKey,
    LeaderResponse, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, ProclaimResponse, PutRequest, PutResponse,
    RangeResponse, ResignResponse, TxnResponse, UnlockResponse,
};
use crate::script::{ANSWERED_REVISION, ORIGIN, Script, ScriptMapping, Step};

use queues::Queues;
use watches::Watches;

/// Timeout of responses that have to come.
const DEADLINE: std::time::Duration = std::time::Duration::from_secs(30);

/// One answer for each step, followed by one for each watch.
pub type Transcript = Vec<Value>;

pub async fn play(server: &Server, script: &Script) -> Transcript {
    let base = match reset(server).await {
        Ok(base) => base,
        Err(broken) => return vec![broken],
    };
    let mut play = Player {
        server: server.clone(),
        protocol: script.protocol,
        mapping: ScriptMapping { base, server_leases: Vec::new() },
        compacted: base,
        watches: Watches::default(),
        queues: Queues::default(),
    };
    let mut transcript = Vec::new();
    for step in &script.steps {
        transcript.push(play.step(step).await);
    }
    transcript.push(play.settle().await);
    transcript.extend(play.watches.results());
    let mut normal = Normalizer { base, server_leases: Vec::new() };
    transcript.iter_mut().for_each(|answer| normal.answer(answer));
    transcript
}

/// Removes all leases, all keys except for one, and all history. Returns the revision.
async fn reset(server: &Server) -> Answer<i64> {
    let request = LeaseLeasesRequest {};
    let leases =
        server.unary::<_, LeaseLeasesResponse>(Protocol::Grpc, wire::LEASES, request).await?;
    for lease in leases["leases"].as_array().into_iter().flatten() {
        let revoke = LeaseRevokeRequest { id: number(&lease["ID"]).unwrap() };
        // An error means that the lease has expired meanwhile.
        let _ = server.unary::<_, LeaseRevokeResponse>(Protocol::Grpc, wire::REVOKE, revoke).await;
    }
    let (key, range_end) = ("\0".into(), "\0".into());
    let delete = DeleteRangeRequest { key, range_end, ..Default::default() };
    server.unary::<_, DeleteRangeResponse>(Protocol::Grpc, wire::DELETE, delete).await?;
    let put = PutRequest { key: "!".into(), value: "begun".into(), ..Default::default() };
    let mut revision = 0;
    // A new server gets some earlier revisions as well.
    while revision <= ORIGIN {
        let begun = server.unary::<_, PutResponse>(Protocol::Grpc, wire::PUT, put.clone()).await?;
        revision = number(&begun["header"]["revision"]).unwrap();
    }
    let compact = CompactionRequest { revision, physical: true };
    server.unary::<_, CompactionResponse>(Protocol::Grpc, wire::COMPACT, compact).await?;
    Ok(revision)
}

struct Player {
    server: Server,
    protocol: Protocol,
    mapping: ScriptMapping,
    /// The server's revision up to which history is compacted.
    compacted: i64,
    watches: Watches,
    queues: Queues,
}

fn to_json(answer: Answer) -> Value {
    match answer {
        Ok(answer) => json!({ "ok": answer }),
        Err(refused) => json!({ "refused": refused }),
    }
}

macro_rules! unary {
    ($play:expr, $call:expr, $request:expr, $answer:ty) => {
        to_json($play.server.unary::<_, $answer>($play.protocol, $call, $request).await)
    };
}

impl Player {
    async fn step(&mut self, step: &Step) -> Value {
        match step.clone() {
            Step::Range(range) => {
                unary!(self, wire::RANGE, self.mapping.range(range), RangeResponse)
            }
            Step::Put(put) => unary!(self, wire::PUT, self.mapping.put(put), PutResponse),
            Step::Delete(delete) => unary!(self, wire::DELETE, delete, DeleteRangeResponse),
            Step::Txn(txn) => unary!(self, wire::TXN, self.mapping.txn(txn), TxnResponse),
            Step::Compact(compact) => {
                let revision = self.mapping.revision(compact.revision);
                let compact = CompactionRequest { revision, ..compact };
                let answer = unary!(self, wire::COMPACT, compact, CompactionResponse);
                if answer.get("ok").is_some() {
                    self.compacted = self.compacted.max(revision);
                }
                answer
            }
            Step::Grant(grant) => {
                let answer = unary!(self, wire::GRANT, grant, LeaseGrantResponse);
                if let Some(id) = number(&answer["ok"]["ID"]).filter(|_| grant.id == 0) {
                    self.mapping.server_leases.push(id);
                }
                answer
            }
            Step::Revoke(revoke) => {
                let revoke = LeaseRevokeRequest { id: self.mapping.lease(revoke.id) };
                unary!(self, wire::REVOKE, revoke, LeaseRevokeResponse)
            }
            Step::TimeToLive(time_to_live) => {
                let time_to_live = LeaseTimeToLiveRequest {
                    id: self.mapping.lease(time_to_live.id),
                    ..time_to_live
                };
                unary!(self, wire::TIME_TO_LIVE, time_to_live, LeaseTimeToLiveResponse)
            }
            Step::Leases => unary!(self, wire::LEASES, LeaseLeasesRequest {}, LeaseLeasesResponse),
            Step::KeepAlive(ids) => self.keep_alive(&ids).await,
            Step::Watch(requests) => self.watch(requests).await,
            Step::WatchMore(request) => self.send_watch_request(request).await,
            Step::Settle => self.settle().await,
            Step::Queue { slot, request, waits } => {
                self.queues.queue(&self.server, self.protocol, slot, request, waits).await
            }
            Step::Turn { slot, .. } => self.queues.turn(slot).await,
            Step::Abandon(slot) => self.queues.abandon(&self.server, slot).await,
            Step::Unlock(unlock) => unary!(self, wire::UNLOCK, unlock, UnlockResponse),
            Step::Proclaim(mut proclaim) => {
                proclaim.leader = proclaim.leader.map(|leader| self.leader(leader));
                unary!(self, wire::PROCLAIM, proclaim, ProclaimResponse)
            }
            Step::Resign(mut resign) => {
                resign.leader = resign.leader.map(|leader| self.leader(leader));
                unary!(self, wire::RESIGN, resign, ResignResponse)
            }
            Step::Leader(leader) => unary!(self, wire::LEADER, leader, LeaderResponse),
            Step::Observe(leader) => self.queues.observe(&self.server, self.protocol, leader).await,
            Step::Observed => self.queues.observed().await,
        }
    }

    fn leader(&self, leader: LeaderKey) -> LeaderKey {
        let rev = match leader.rev {
            ANSWERED_REVISION => self.queues.won(&leader.key).unwrap_or(ANSWERED_REVISION),
            rev => self.mapping.revision(rev),
        };
        LeaderKey { rev, ..leader }
    }

    async fn keep_alive(&self, ids: &[i64]) -> Value {
        let requests: Vec<LeaseKeepAliveRequest> =
            ids.iter().map(|id| LeaseKeepAliveRequest { id: self.mapping.lease(*id) }).collect();
        let requests = futures::stream::iter(requests).boxed();
        let opening = self.server.open_stream::<_, LeaseKeepAliveResponse>(
            self.protocol,
            wire::KEEP_ALIVE,
            requests,
        );
        let mut answers = opening.await;
        let mut responses = Vec::new();
        loop {
            match answers.next(DEADLINE).await {
                Ok(answer) => responses.push(to_json(answer)),
                Err(end) => {
                    responses.push(json!(end));
                    return responses.into();
                }
            }
        }
    }
}
