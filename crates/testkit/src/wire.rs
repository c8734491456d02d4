//! A client of etcd's API, over gRPC or through the JSON gateway.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::channel::mpsc;
use futures::stream::BoxStream;
use http::Uri;
use http::uri::PathAndQuery;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use prost::Message;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::task::AbortHandle;
use tonic::client::Grpc;
use tonic_prost::ProstCodec;

/// Maximum size of a response that the client accepts.
const MESSAGE: usize = 256 * 1024 * 1024;

/// The transport of a call: gRPC or the JSON gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Grpc,
    Json,
}

/// Paths of a call: for gRPC and for the gateway.
#[derive(Debug, Clone, Copy)]
pub struct Call(pub &'static str, pub &'static str);

pub const RANGE: Call = Call("/etcdserverpb.KV/Range", "/v3/kv/range");
pub const PUT: Call = Call("/etcdserverpb.KV/Put", "/v3/kv/put");
pub const DELETE: Call = Call("/etcdserverpb.KV/DeleteRange", "/v3/kv/deleterange");
pub const TXN: Call = Call("/etcdserverpb.KV/Txn", "/v3/kv/txn");
pub const COMPACT: Call = Call("/etcdserverpb.KV/Compact", "/v3/kv/compaction");
pub const GRANT: Call = Call("/etcdserverpb.Lease/LeaseGrant", "/v3/lease/grant");
pub const REVOKE: Call = Call("/etcdserverpb.Lease/LeaseRevoke", "/v3/lease/revoke");
pub const TIME_TO_LIVE: Call = Call("/etcdserverpb.Lease/LeaseTimeToLive", "/v3/lease/timetolive");
pub const LEASES: Call = Call("/etcdserverpb.Lease/LeaseLeases", "/v3/lease/leases");
pub const KEEP_ALIVE: Call = Call("/etcdserverpb.Lease/LeaseKeepAlive", "/v3/lease/keepalive");
pub const WATCH: Call = Call("/etcdserverpb.Watch/Watch", "/v3/watch");
pub const LOCK: Call = Call("/v3lockpb.Lock/Lock", "/v3/lock/lock");
pub const UNLOCK: Call = Call("/v3lockpb.Lock/Unlock", "/v3/lock/unlock");
pub const CAMPAIGN: Call = Call("/v3electionpb.Election/Campaign", "/v3/election/campaign");
pub const PROCLAIM: Call = Call("/v3electionpb.Election/Proclaim", "/v3/election/proclaim");
pub const LEADER: Call = Call("/v3electionpb.Election/Leader", "/v3/election/leader");
pub const OBSERVE: Call = Call("/v3electionpb.Election/Observe", "/v3/election/observe");
pub const RESIGN: Call = Call("/v3electionpb.Election/Resign", "/v3/election/resign");

/// A message, or an error as `{"code", "message"}`, to which JSON adds the HTTP status.
pub type Answer<A = Value> = Result<A, Value>;

/// HTTP clients for one server, which is an etcd or an agent.
#[derive(Clone)]
pub struct Server {
    pub origin: Uri,
    grpc: Client<HttpConnector, tonic::body::Body>,
    json: Client<HttpConnector, Full<Bytes>>,
}

/// Responses on a stream. Dropping this ends the call.
pub struct Answers {
    answers: mpsc::UnboundedReceiver<Answer>,
    call: AbortHandle,
}

impl Answers {
    /// Returns the next response, or the error `silence` after the deadline and `end` after the
    /// last one.
    pub async fn next(&mut self, deadline: Duration) -> Result<Answer, &'static str> {
        match tokio::time::timeout(deadline, self.answers.next()).await {
            Ok(Some(answer)) => Ok(answer),
            Ok(None) => Err("end"),
            Err(_) => Err("silence"),
        }
    }
}

impl Drop for Answers {
    fn drop(&mut self) {
        self.call.abort();
    }
}

impl Server {
    pub fn at(authority: &str) -> Server {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        let client = || Client::builder(TokioExecutor::new());
        Server {
            origin: format!("http://{authority}").parse().unwrap(),
            grpc: client().http2_only(true).build(connector.clone()),
            json: client().build(connector),
        }
    }

    fn grpc(&self) -> Grpc<Client<HttpConnector, tonic::body::Body>> {
        let grpc = Grpc::with_origin(self.grpc.clone(), self.origin.clone());
        grpc.max_decoding_message_size(MESSAGE)
    }

    pub async fn unary<Q, A>(&self, protocol: Protocol, call: Call, request: Q) -> Answer
    where
        Q: Message + Serialize + 'static,
        A: Message + Serialize + Default + 'static,
    {
        match protocol {
            Protocol::Grpc => {
                let mut grpc = self.grpc();
                grpc.ready().await.unwrap();
                let path = PathAndQuery::from_static(call.0);
                let codec = ProstCodec::<Q, A>::default();
                let answer = grpc.unary(tonic::Request::new(request), path, codec).await;
                answer.map(|answer| value(answer.get_ref())).map_err(|status| status_error(&status))
            }
            Protocol::Json => {
                let body = Bytes::from(serde_json::to_vec(&request).unwrap());
                self.post(call, body).await
            }
        }
    }

    async fn send(&self, call: Call, body: Bytes) -> Result<http::Response<Incoming>, Value> {
        let request = http::Request::post(format!("{}{}", self.origin, &call.1[1..]));
        let request = request.header("content-type", "application/json").body(Full::new(body));
        self.json.request(request.unwrap()).await.map_err(transport_error)
    }

    /// Sends a call with any body through the gateway.
    pub async fn post(&self, call: Call, body: Bytes) -> Answer {
        let answer = self.send(call, body).await?;
        let status = answer.status().as_u16();
        let body = answer.into_body().collect().await.map_err(transport_error)?.to_bytes();
        parse_response(status, &body)
    }

    /// Opens a call with a stream in each direction. The gateway needs all requests before the call
    /// begins.
    pub async fn open_stream<Q, A>(
        &self,
        protocol: Protocol,
        call: Call,
        mut requests: BoxStream<'static, Q>,
    ) -> Answers
    where
        Q: Message + Serialize + 'static,
        A: Message + Serialize + Default + 'static,
    {
        let (sender, answers) = mpsc::unbounded();
        let server = self.clone();
        let work = match protocol {
            Protocol::Grpc => {
                tokio::spawn(async move { server.stream::<Q, A>(call, requests, sender).await })
            }
            Protocol::Json => {
                let mut body = Vec::new();
                while let Some(request) = requests.next().await {
                    body.extend(serde_json::to_vec(&request).unwrap());
                }
                tokio::spawn(async move { server.lines(call, body.into(), sender).await })
            }
        };
        Answers { answers, call: work.abort_handle() }
    }

    async fn stream<Q, A>(
        self,
        call: Call,
        requests: BoxStream<'static, Q>,
        sender: mpsc::UnboundedSender<Answer>,
    ) where
        Q: Message + 'static,
        A: Message + Serialize + Default + 'static,
    {
        let mut grpc = self.grpc();
        grpc.ready().await.unwrap();
        let path = PathAndQuery::from_static(call.0);
        let codec = ProstCodec::<Q, A>::default();
        let begun = grpc.streaming(tonic::Request::new(requests), path, codec).await;
        let mut answers = match begun {
            Ok(answers) => answers.into_inner(),
            Err(status) => return drop(sender.unbounded_send(Err(status_error(&status)))),
        };
        while let Some(answer) = answers.next().await {
            let answer =
                answer.map(|answer| value(&answer)).map_err(|status| status_error(&status));
            if sender.unbounded_send(answer).is_err() {
                return;
            }
        }
    }

    async fn lines(self, call: Call, body: Bytes, sender: mpsc::UnboundedSender<Answer>) {
        let answer = match self.send(call, body).await {
            Ok(answer) => answer,
            Err(error) => return drop(sender.unbounded_send(Err(error))),
        };
        let status = answer.status().as_u16();
        let mut body = answer.into_body();
        let mut rest = Vec::new();
        while let Some(Ok(frame)) = body.frame().await {
            rest.extend(frame.into_data().unwrap_or_default());
            while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = rest.drain(..=end).collect();
                let _ = sender.unbounded_send(parse_response(status, &line));
            }
        }
        if !rest.is_empty() {
            let _ = sender.unbounded_send(parse_response(status, &rest));
        }
    }
}

/// Returns a message in the gateway's form, which omits default values.
fn value(message: &impl Serialize) -> Value {
    serde_json::to_value(message).unwrap()
}

/// Returns an error for a missing response.
fn transport_error(error: impl std::error::Error) -> Value {
    json!({ "broken": format!("{error:?}") })
}

fn status_error(status: &tonic::Status) -> Value {
    json!({ "code": status.code() as i32, "message": status.message() })
}

/// Parses a response of the gateway: a message, a line of a stream, or an error of either.
fn parse_response(status: u16, body: &[u8]) -> Answer {
    let Ok(mut response) = serde_json::from_slice::<Value>(body) else {
        let text = String::from_utf8_lossy(body);
        return Err(json!({ "http": status, "text": text }));
    };
    if let Some(result) = response.get_mut("result") {
        return Ok(result.take());
    }
    let error = match response.get("error") {
        Some(error) if error.is_object() => error.clone(),
        _ if status != 200 => response,
        _ => return Ok(response),
    };
    let code = error.get("code").or_else(|| error.get("grpc_code"));
    Err(json!({ "http": status, "code": code, "message": error.get("message") }))
}
