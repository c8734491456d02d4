//! Clients of etcd's protocol.

pub mod deletions;
pub mod keys;
mod lease_keeper;
pub mod leases;
pub mod locks;
mod watcher;
pub mod watches;

use std::time::Duration;

use futures::StreamExt as _;
use futures::channel::mpsc;
use prost::Message;
use serde::Serialize;
use serde_json::Value;

use remora_testkit::history::OpResult;
use remora_testkit::wire::{Answers, Call, Protocol, Server};

use super::clients::was_not_applied;
use super::load::Client;

/// Timeout of requests.
const TIMEOUT: Duration = Duration::from_millis(2500);
/// TTL of every lease, in seconds and in the history's microseconds. It is the shortest that the
/// servers grant.
const TTL: i64 = 2;
const TTL_MICROS: u64 = 2_000_000;
/// Interval of keep-alives.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(650);
/// Time in which an abandoned lease has to expire, including elections of leaders.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(30);

/// A client with a connection to its current agent.
#[derive(Clone)]
pub struct Caller {
    pub client: Client,
    server: Option<(String, Server)>,
}

impl Caller {
    pub fn new(client: Client) -> Caller {
        Caller { client, server: None }
    }

    fn server(&mut self) -> Server {
        let agent = self.client.agent();
        match &self.server {
            Some((at, server)) if *at == agent => server.clone(),
            _ => self.server.insert((agent.clone(), Server::at(&agent))).1.clone(),
        }
    }

    /// Sends a request, and chooses another agent after an error.
    async fn send<Q, A>(&mut self, call: Call, request: Q) -> Result<Value, OpResult>
    where
        Q: Message + Serialize + 'static,
        A: Message + Serialize + Default + 'static,
    {
        let answer = send_request::<Q, A>(&self.server(), call, request, TIMEOUT).await;
        if answer.is_err() {
            self.client.switch_agent();
        }
        answer
    }

    /// Opens a bidirectional stream to the current agent.
    async fn open_stream<Q, A>(&mut self, call: Call) -> RequestStream<Q>
    where
        Q: Message + Serialize + 'static,
        A: Message + Serialize + Default + 'static,
    {
        let (requests, outgoing) = mpsc::unbounded();
        let answers =
            self.server().open_stream::<Q, A>(Protocol::Grpc, call, outgoing.boxed()).await;
        RequestStream { requests, answers }
    }
}

struct RequestStream<Q> {
    requests: mpsc::UnboundedSender<Q>,
    answers: Answers,
}

/// Sends one request. Returns its outcome for the history if it fails.
async fn send_request<Q, A>(
    server: &Server,
    call: Call,
    request: Q,
    timeout: Duration,
) -> Result<Value, OpResult>
where
    Q: Message + Serialize + 'static,
    A: Message + Serialize + Default + 'static,
{
    let answer = server.unary::<Q, A>(Protocol::Grpc, call, request);
    match tokio::time::timeout(timeout, answer).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(error)) if rules_out_write(&error) => Err(OpResult::Failed),
        Ok(Err(_)) | Err(_) => Err(OpResult::Unknown),
    }
}

/// Returns whether an error rules out that the request was applied: the server says so, or there
/// never was a connection.
fn rules_out_write(error: &Value) -> bool {
    let text = error["message"].as_str().unwrap_or_default();
    text.contains("(Connect)") || was_not_applied(text)
}
