//! The watches of a script. Records the events of each watch, however they were split into
//! messages.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::channel::mpsc;
use serde_json::{Value, json};

use remora_testkit::wire::{self, Answer, Answers, Protocol};

use crate::normalize::number;
use crate::proto::request_op::Request;
use crate::proto::watch_request::RequestUnion;
use crate::proto::{
    DeleteRangeRequest, PutRequest, PutResponse, RequestOp, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchRequest, WatchResponse,
};

use super::{DEADLINE, Player};

/// Time to wait for a response that should not come.
const SILENCE: Duration = Duration::from_millis(400);
const NOPUT: i32 = 0;
const NODELETE: i32 = 1;

/// All watch streams that a script has opened.
#[derive(Default)]
pub struct Watches {
    streams: Vec<Stream>,
}

struct Stream {
    requests: Option<mpsc::UnboundedSender<WatchRequest>>,
    answers: Answers,
    /// Watches whose creation has not been confirmed yet.
    pending_creates: Vec<WatchCreateRequest>,
    compacted: i64,
    watchers: Vec<Watcher>,
    /// How the stream ended, if it did.
    ended: Option<Value>,
}

struct Watcher {
    id: i64,
    request: WatchCreateRequest,
    events: Vec<Value>,
    /// Revision of the last event.
    revision: i64,
    fragment: bool,
    /// The watch starts at a compacted revision, so its first response cancels it.
    from_compacted: bool,
    /// The watch gets no more events.
    canceled: bool,
}

impl Watches {
    /// Returns what each watch received, in the order of creation.
    pub fn results(self) -> impl Iterator<Item = Value> {
        self.streams.into_iter().map(|stream| {
            let watchers = stream.watchers.into_iter();
            let watchers: Vec<Value> = watchers
                .map(|watcher| json!({ "watch": watcher.id, "events": watcher.events }))
                .collect();
            json!({ "watches": watchers, "ended": stream.ended })
        })
    }
}

fn creates(request: &WatchRequest) -> Option<WatchCreateRequest> {
    match &request.request_union {
        Some(RequestUnion::CreateRequest(create)) => Some(create.clone()),
        _ => None,
    }
}

impl Player {
    pub async fn watch(&mut self, requests: Vec<WatchRequest>) -> Value {
        let requests: Vec<WatchRequest> =
            requests.into_iter().map(|request| self.mapping.watch(request)).collect();
        let pending_creates: Vec<_> = requests.iter().filter_map(creates).collect();
        let count = pending_creates.len();
        let (sender, more) = mpsc::unbounded();
        let first = futures::stream::iter(requests);
        // The gateway takes no further requests on an open stream.
        let (sender, requests) = match self.protocol {
            Protocol::Grpc => (Some(sender), first.chain(more).boxed()),
            Protocol::Json => (None, first.boxed()),
        };
        let answers =
            self.server.open_stream::<_, WatchResponse>(self.protocol, wire::WATCH, requests).await;
        let (watchers, ended) = (Vec::new(), None);
        let (requests, compacted) = (sender, self.compacted);
        let stream = Stream { requests, answers, pending_creates, compacted, watchers, ended };
        self.watches.streams.push(stream);
        let stream = self.watches.streams.last_mut().unwrap();
        let mut responses = Vec::new();
        for _ in 0..count {
            responses.push(stream.control(DEADLINE).await);
        }
        responses.into()
    }

    pub async fn send_watch_request(&mut self, request: WatchRequest) -> Value {
        let request = self.mapping.watch(request);
        let Some(stream) = self.watches.streams.last_mut() else { return json!("no stream") };
        stream.compacted = self.compacted;
        let Some(requests) = &stream.requests else {
            return json!("the gateway accepts no further requests");
        };
        let create = creates(&request);
        let is_answered = match &request.request_union {
            Some(RequestUnion::CancelRequest(cancel)) => stream.is_live(cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => {
                stream.watchers.iter().any(|one| !one.canceled)
            }
            Some(RequestUnion::CreateRequest(_)) => true,
            None => false,
        };
        let live = stream.watchers.iter().filter(|one| !one.canceled).count();
        let progress = matches!(request.request_union, Some(RequestUnion::ProgressRequest(_)));
        // etcd reports no progress on a stream that had a watch cancelled by a compaction.
        if progress && stream.watchers.iter().any(|one| one.from_compacted) {
            return json!("not asked");
        }
        stream.pending_creates.extend(create);
        let _ = requests.unbounded_send(request);
        let response = stream.control(if is_answered { DEADLINE } else { SILENCE }).await;
        if progress { json!({ "live": live, "progress": response }) } else { response }
    }

    /// Writes something new for every watch, and waits until each has received it.
    pub async fn settle(&mut self) -> Value {
        self.settled().await.err().unwrap_or_default()
    }

    async fn settled(&mut self) -> Answer<()> {
        // Includes cancelled watches, because servers cancel them at different times.
        let all = || self.watches.streams.iter().flat_map(|stream| &stream.watchers);
        let keys: BTreeSet<Bytes> = all().map(Watcher::key).collect();
        if keys.is_empty() {
            return Ok(());
        }
        let start = all().map(|watcher| watcher.request.start_revision).max().unwrap_or(0);
        let filler = PutRequest { key: "~".into(), ..Default::default() };
        let mut revision = 0;
        while revision + 1 < start {
            let put =
                self.server.unary::<_, PutResponse>(Protocol::Grpc, wire::PUT, filler.clone());
            revision = number(&put.await?["header"]["revision"]).unwrap();
        }
        let puts = keys
            .iter()
            .map(|key| Request::RequestPut(PutRequest { key: key.clone(), ..Default::default() }));
        let put = self.all(puts.collect()).await?;
        let deletes = keys.iter().map(|key| {
            Request::RequestDeleteRange(DeleteRangeRequest {
                key: key.clone(),
                ..Default::default()
            })
        });
        let deleted = self.all(deletes.collect()).await?;
        for stream in &mut self.watches.streams {
            stream.settle(put, deleted).await;
        }
        Ok(())
    }

    async fn all(&self, ops: Vec<Request>) -> Answer<i64> {
        let success = ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
        let txn = TxnRequest { success, ..Default::default() };
        let done = self.server.unary::<_, TxnResponse>(Protocol::Grpc, wire::TXN, txn).await?;
        Ok(number(&done["header"]["revision"]).unwrap())
    }
}

impl Watcher {
    /// Returns a key that the watch covers.
    fn key(&self) -> Bytes {
        let key = &self.request.key;
        if key.is_empty() { Bytes::from_static(b"\0") } else { key.clone() }
    }

    /// Returns the revision of the last event that the watch receives, of a put and a deletion
    /// after it.
    fn last(&self, put: i64, deleted: i64) -> i64 {
        let (no_put, no_delete) =
            (self.request.filters.contains(&NOPUT), self.request.filters.contains(&NODELETE));
        match (no_put, no_delete) {
            (true, true) => 0,
            (false, true) => put,
            _ => deleted,
        }
    }

    fn take(&mut self, answer: &Value) {
        let header = number(&answer["header"]["revision"]).unwrap_or(0);
        let events = answer["events"].as_array().map(Vec::as_slice).unwrap_or_default();
        for (nth, event) in events.iter().enumerate() {
            let revision = number(&event["kv"]["mod_revision"]).unwrap_or(0);
            let split = nth == 0 && revision == self.revision && !self.fragment;
            if split || revision < self.revision || revision > header {
                self.events.push(json!({ "out of order": revision, "last": self.revision }));
            }
            self.revision = revision;
            self.events.push(event.clone());
        }
        self.fragment = answer["fragment"] == true;
    }
}

impl Stream {
    fn is_live(&self, id: i64) -> bool {
        self.watchers.iter().any(|watcher| watcher.id == id && !watcher.canceled)
    }

    /// Returns the next response without events. Events are recorded.
    async fn control(&mut self, deadline: Duration) -> Value {
        loop {
            match self.next(deadline).await {
                Some(control) if control.get("over").is_none() => return control,
                _ => {}
            }
        }
    }

    /// Reads one response. Records it if it contains events, and returns it otherwise.
    async fn next(&mut self, deadline: Duration) -> Option<Value> {
        let answer = match self.answers.next(deadline).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(refused)) => {
                self.ended = Some(refused.clone());
                return Some(refused);
            }
            Err(why) => return Some(json!(why)),
        };
        let id = answer.get("watch_id").and_then(number).unwrap_or(0);
        if answer["created"] == true {
            let request = if self.pending_creates.is_empty() {
                return Some(json!({ "unasked": answer }));
            } else {
                self.pending_creates.remove(0)
            };
            if answer["canceled"] != true {
                let from_compacted =
                    request.start_revision > 0 && request.start_revision < self.compacted;
                let (events, revision, fragment, canceled) = (Vec::new(), 0, false, false);
                let watcher =
                    Watcher { id, request, events, revision, fragment, from_compacted, canceled };
                self.watchers.push(watcher);
            }
            return Some(answer);
        }
        let watcher =
            self.watchers.iter_mut().find(|watcher| watcher.id == id && !watcher.canceled);
        match watcher {
            Some(watcher) if answer["canceled"] == true => {
                watcher.canceled = true;
                if answer.get("compact_revision").is_none() {
                    return Some(answer);
                }
                // The cancellation may arrive at any time, between other responses.
                watcher.events.push(answer);
                Some(json!({ "over": id }))
            }
            Some(watcher) if answer.get("events").is_some() => {
                watcher.take(&answer);
                None
            }
            _ => Some(answer),
        }
    }

    async fn settle(&mut self, put: i64, deleted: i64) {
        let due = |stream: &Stream| {
            let mut live = stream.watchers.iter().filter(|watcher| !watcher.canceled);
            live.any(|watcher| {
                watcher.from_compacted || watcher.revision < watcher.last(put, deleted)
            })
        };
        while self.ended.is_none() && due(self) {
            if let Some(Value::String(why)) = self.next(DEADLINE).await {
                self.ended = Some(json!({ "missing events": why }));
            }
        }
    }
}
