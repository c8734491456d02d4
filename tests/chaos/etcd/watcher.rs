//! A watch of a prefix that resumes on another agent when its stream breaks.

use std::time::Duration;

use futures::StreamExt as _;
use futures::channel::mpsc;
use serde_json::Value;
use tokio::time::Instant;

use remora_testkit::history::{Event, Revision};
use remora_testkit::wire::{self, Answers, Protocol};

use crate::http_client::{decode, number};
use crate::proto::watch_request::RequestUnion;
use crate::proto::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};

use super::Caller;

/// Interval of progress requests.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The watch leaves an agent that has sent nothing for this long.
const SILENCE: Duration = Duration::from_secs(3);
/// Time that a watch may take to receive everything after the last write.
const CATCH_UP: Duration = Duration::from_secs(30);

/// An update that a watch receives.
pub enum WatchUpdate {
    Events(Vec<Event>),
    /// The watch has received everything up to this revision.
    Upto(Revision),
    /// The watch was created again, from this revision on.
    Resumed(Revision),
}

/// A watch, with the revision from which it resumes.
pub struct Watcher {
    caller: Caller,
    protocol: Protocol,
    prefix: String,
    /// The first revision whose events are not complete yet.
    next: Revision,
    messages: u64,
    stream: Option<WatchStream>,
    began: bool,
    /// When the watch first saw that the load has a last revision.
    goal_seen: Option<Instant>,
}

struct WatchStream {
    /// None through the gateway, which takes no further requests on a stream.
    requests: Option<mpsc::UnboundedSender<WatchRequest>>,
    answers: Answers,
    /// When the last progress request was sent, and when the last response was received.
    last_request: Instant,
    last_response: Instant,
}

impl Watcher {
    pub fn new(caller: Caller, protocol: Protocol, prefix: &str, from: Revision) -> Watcher {
        let (prefix, goal_seen) = (prefix.to_owned(), None);
        Watcher {
            caller,
            protocol,
            prefix,
            next: from,
            messages: 0,
            stream: None,
            began: false,
            goal_seen,
        }
    }

    /// Returns what the watch receives next, or none once it has received everything up to the
    /// load's last revision.
    pub async fn next(&mut self) -> Option<WatchUpdate> {
        loop {
            if self.is_done() {
                return None;
            }
            let Some(stream) = &mut self.stream else {
                if let Some(update) = self.open().await {
                    return Some(update);
                }
                continue;
            };
            stream.request_progress();
            match stream.answers.next(PROGRESS_INTERVAL / 4).await {
                Ok(Ok(answer)) => {
                    if let Some(update) = self.receive(&answer) {
                        return Some(update);
                    }
                }
                Err("silence") if stream.last_response.elapsed() < SILENCE => {}
                Ok(Err(_)) | Err(_) => self.drop_stream().await,
            }
        }
    }

    fn is_done(&mut self) -> bool {
        let shared = &self.caller.client.shared;
        let Some(goal) = shared.goal() else { return false };
        let since = self.goal_seen.get_or_insert_with(Instant::now);
        let late = since.elapsed() > CATCH_UP;
        if late {
            let Watcher { next, prefix, .. } = self;
            shared.add_error(format!("a watch of {prefix} reached revision {next}, not {goal}"));
        }
        late || self.next > goal
    }

    async fn open(&mut self) -> Option<WatchUpdate> {
        let create = WatchCreateRequest {
            key: self.prefix.clone().into(),
            range_end: range_end(&self.prefix).into(),
            start_revision: i64::try_from(self.next).unwrap(),
            ..Default::default()
        };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let first = futures::stream::iter([create]);
        let (requests, more) = mpsc::unbounded();
        let (requests, outgoing) = match self.protocol {
            Protocol::Grpc => (Some(requests), first.chain(more).boxed()),
            Protocol::Json => (None, first.boxed()),
        };
        let server = self.caller.server();
        let answers =
            server.open_stream::<_, WatchResponse>(self.protocol, wire::WATCH, outgoing).await;
        let now = Instant::now();
        self.stream =
            Some(WatchStream { requests, answers, last_request: now, last_response: now });
        // The first stream does not resume anything.
        let resumed = std::mem::replace(&mut self.began, true);
        resumed.then_some(WatchUpdate::Resumed(self.next))
    }

    /// Drops the broken stream, and chooses another agent or retries with the same one.
    async fn drop_stream(&mut self) {
        self.stream = None;
        self.caller.client.pause().await;
        if rand::random_bool(0.5) {
            self.caller.client.switch_agent();
        }
    }

    fn receive(&mut self, answer: &Value) -> Option<WatchUpdate> {
        if let Some(stream) = &mut self.stream {
            stream.last_response = Instant::now();
        }
        if answer["canceled"] == true {
            let shared = &self.caller.client.shared;
            shared.add_error(format!("the server canceled a watch of {}: {answer}", self.prefix));
            self.stream = None;
            return None;
        }
        if answer["created"] == true {
            return None;
        }
        let Some(events) = answer["events"].as_array().filter(|events| !events.is_empty()) else {
            let upto = number(&answer["header"]["revision"]);
            self.next = self.next.max(upto + 1);
            return Some(WatchUpdate::Upto(upto));
        };
        let events: Vec<Event> = events.iter().map(|event| read(event, self.messages)).collect();
        self.messages += 1;
        self.next = events.iter().map(|event| event.revision + 1).max().max(Some(self.next))?;
        Some(WatchUpdate::Events(events))
    }
}

impl WatchStream {
    fn request_progress(&mut self) {
        if let Some(requests) =
            self.requests.as_ref().filter(|_| self.last_request.elapsed() >= PROGRESS_INTERVAL)
        {
            let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
            // If the stream has ended, the next read reports it.
            let _ = requests.unbounded_send(WatchRequest { request_union: Some(progress) });
            self.last_request = Instant::now();
        }
    }
}

/// Returns the end of the range that holds all keys with this prefix.
fn range_end(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().expect("the prefix is not empty") += 1;
    end
}

fn read(event: &Value, message: u64) -> Event {
    let row = &event["kv"];
    let value = (event["type"] != "DELETE").then(|| decode(&row["value"]).unwrap_or_default());
    let key = decode(&row["key"]).unwrap_or_default();
    Event { revision: number(&row["mod_revision"]), key, value, message }
}
