//! Callers that wait for a lock or an election, and observers.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::StreamExt as _;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use remora_testkit::wire::{self, Answer, Answers, Protocol, Server};

use crate::normalize::number;
use crate::proto::{
    CampaignResponse, LeaderRequest, LeaderResponse, LockResponse, RangeRequest, RangeResponse,
};
use crate::script::AcquireRequest;

use super::{DEADLINE, to_json};

/// Interval of checks whether a place in the queue is taken.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The lock and campaign calls in flight, and the observer of an election.
#[derive(Default)]
pub struct Queues {
    waiting: BTreeMap<usize, (Bytes, JoinHandle<Answer>)>,
    observer: Option<Answers>,
    /// The revisions that campaigns returned, by key.
    won: BTreeMap<String, i64>,
}

impl Queues {
    pub async fn queue(
        &mut self,
        server: &Server,
        protocol: Protocol,
        slot: usize,
        request: AcquireRequest,
        waits: bool,
    ) -> Value {
        let (key, client) = (request.key(), server.clone());
        let call = tokio::spawn(async move {
            match request {
                AcquireRequest::Lock(lock) => {
                    client.unary::<_, LockResponse>(protocol, wire::LOCK, lock).await
                }
                AcquireRequest::Campaign(campaign) => {
                    client.unary::<_, CampaignResponse>(protocol, wire::CAMPAIGN, campaign).await
                }
            }
        });
        if !waits {
            return self.answer(call).await;
        }
        let until = tokio::time::Instant::now() + DEADLINE;
        while !call.is_finished() {
            if key_exists(server, &key).await {
                self.waiting.insert(slot, (key, call));
                return json!("it waits");
            }
            if tokio::time::Instant::now() > until {
                call.abort();
                return json!("the caller never joins the queue");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.answer(call).await
    }

    pub async fn turn(&mut self, slot: usize) -> Value {
        match self.waiting.remove(&slot) {
            Some((_, call)) => self.answer(call).await,
            None => json!("nobody waits"),
        }
    }

    async fn answer(&mut self, mut call: JoinHandle<Answer>) -> Value {
        let Ok(answer) = tokio::time::timeout(DEADLINE, &mut call).await else {
            call.abort();
            return json!("the caller never acquires");
        };
        let answer = answer.unwrap();
        if let Ok(answer) = &answer
            && let (Some(key), Some(rev)) =
                (answer["leader"]["key"].as_str(), number(&answer["leader"]["rev"]))
        {
            self.won.insert(key.to_owned(), rev);
        }
        to_json(answer)
    }

    /// Returns the revision that the last campaign with this key returned.
    pub fn won(&self, key: &[u8]) -> Option<i64> {
        self.won.get(&STANDARD.encode(key)).copied()
    }

    pub async fn abandon(&mut self, server: &Server, slot: usize) -> Value {
        let Some((key, call)) = self.waiting.remove(&slot) else { return json!("nobody waits") };
        call.abort();
        let _ = call.await;
        let until = tokio::time::Instant::now() + DEADLINE;
        while key_exists(server, &key).await {
            if tokio::time::Instant::now() > until {
                return json!("the caller stays in the queue");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        json!("it leaves")
    }

    pub async fn observe(
        &mut self,
        server: &Server,
        protocol: Protocol,
        leader: LeaderRequest,
    ) -> Value {
        let requests = futures::stream::iter([leader]).boxed();
        // The call takes one request and returns a stream. On the wire this equals a bidirectional
        // stream with a single request.
        let answers =
            server.open_stream::<_, LeaderResponse>(protocol, wire::OBSERVE, requests).await;
        self.observer = Some(answers);
        self.observed().await
    }

    pub async fn observed(&mut self) -> Value {
        let Some(observer) = &mut self.observer else { return json!("nobody observes") };
        match observer.next(DEADLINE).await {
            Ok(answer) => to_json(answer),
            Err(why) => json!(why),
        }
    }
}

impl Drop for Queues {
    fn drop(&mut self) {
        self.waiting.values().for_each(|(_, call)| call.abort());
    }
}

async fn key_exists(server: &Server, key: &Bytes) -> bool {
    let request = RangeRequest { key: key.clone(), count_only: true, ..Default::default() };
    let answer = server.unary::<_, RangeResponse>(Protocol::Grpc, wire::RANGE, request).await;
    answer.is_ok_and(|answer| number(&answer["count"]) == Some(1))
}
