//! The agents' HTTP APIs as clients see them. A request runs in its agent's runtime, so it ends
//! with a crash. It is cancelled when its client gives up, as if the connection were closed.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Method, Request};
use http_body_util::BodyExt as _;
use rand::RngExt;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tower::ServiceExt as _;

use remora_lifecycle::TaskContext;
use remora_lifecycle::rng::Rng;

use super::tasks::{sleep, timeout};

/// The usual timeout of a client. It is longer than an agent waits for a leader.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// A client retries at once. Each further failure in a row adds this to its pause.
const BACKOFF_STEP: Duration = Duration::from_millis(40);
const MAX_BACKOFF_STEPS: u32 = 8;

/// The frontends of a running agent.
#[derive(Clone)]
pub struct Endpoint {
    pub runtime: Handle,
    pub router: Router,
    pub context: TaskContext,
}

/// A host's HTTP port. It refuses connections while it has no endpoint.
pub type Port = Arc<Mutex<Option<Endpoint>>>;

/// A request that can be sent repeatedly.
pub struct Call {
    method: Method,
    path: String,
    body: Bytes,
    pub headers: Vec<(&'static str, &'static str)>,
}

impl Call {
    fn new(method: Method, path: String, body: impl Into<Bytes>) -> Call {
        Call { method, path, body: body.into(), headers: Vec::new() }
    }

    /// Returns a call of etcd's JSON gateway. `path` is below `/v3/`.
    pub fn etcd(path: &str, body: &Value) -> Call {
        Call::new(Method::POST, format!("/v3/{path}"), body.to_string())
    }

    pub fn etcd_put(key: &str, value: &str) -> Call {
        Call::etcd("kv/put", &json!({ "key": encode(key), "value": encode(value) }))
    }

    pub fn etcd_get(key: &str) -> Call {
        Call::etcd("kv/range", &json!({ "key": encode(key) }))
    }

    pub fn etcd_delete(key: &str) -> Call {
        Call::etcd("kv/deleterange", &json!({ "key": encode(key) }))
    }

    /// Returns a read of Consul's API. `path` is below `/v1/`.
    pub fn consul_get(path: &str) -> Call {
        Call::new(Method::GET, format!("/v1/{path}"), Bytes::new())
    }

    pub fn consul_put(path: &str, body: impl Into<Bytes>) -> Call {
        Call::new(Method::PUT, format!("/v1/{path}"), body)
    }

    /// Returns the registration of a node that no agent runs.
    pub fn register_node(name: &str) -> Call {
        let node = json!({ "Node": name, "Address": "10.0.0.1" });
        Call::consul_put("catalog/register", node.to_string())
    }
}

/// A response with the status 200.
pub struct Reply {
    /// Consul's index; 0 if the response has none.
    pub index: u64,
    /// The body; null if it is not JSON.
    pub json: Value,
}

impl Reply {
    /// Returns the revision in etcd's response header.
    pub fn revision(&self) -> u64 {
        number(&self.json["header"]["revision"])
    }
}

/// Why a call has no successful response.
#[derive(Debug, PartialEq, Eq)]
pub enum Failure {
    /// The agent does not listen, so it has not seen the request.
    Refused,
    /// The agent stopped before its response was complete.
    Disconnected,
    TimedOut,
    /// An error response, with its status and body.
    Status(u16, String),
}

/// A part of a response.
pub enum Part {
    Head { status: u16, index: u64 },
    Data(Bytes),
    End,
}

/// The ports of all hosts.
#[derive(Clone, Default)]
pub struct Api(Rc<RefCell<Vec<Port>>>);

impl Api {
    /// Adds the port of the next host.
    pub fn add(&self, port: Port) {
        self.0.borrow_mut().push(port);
    }

    pub fn hosts(&self) -> usize {
        self.0.borrow().len()
    }

    /// Sends a request, and returns the parts of its response. Dropping them cancels the request.
    pub fn open(&self, host: usize, call: &Call) -> Option<UnboundedReceiver<Part>> {
        let port = self.0.borrow()[host].clone();
        let Endpoint { runtime, router, context } = port.lock().unwrap().clone()?;
        if context.shutdown.has_begun() {
            return None;
        }
        let mut request = Request::builder().method(call.method.clone()).uri(call.path.as_str());
        for (name, value) in &call.headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Body::from(call.body.clone())).unwrap();
        let (parts, response) = unbounded_channel();
        let _inside = runtime.enter();
        // A clean stop waits for these tasks, as it does for the connections of the HTTP server.
        context.tasks.spawn("request", async move {
            tokio::select! {
                biased;
                () = parts.closed() => {}
                () = serve(router, request, &parts) => {}
            }
        });
        Some(response)
    }

    pub async fn send(&self, host: usize, call: &Call, limit: Duration) -> Result<Reply, Failure> {
        let response = self.open(host, call).ok_or(Failure::Refused)?;
        timeout(limit, collect(response)).await.unwrap_or(Err(Failure::TimedOut))
    }
}

async fn serve(router: Router, request: Request<Body>, parts: &UnboundedSender<Part>) {
    let (head, mut body) = router.oneshot(request).await.unwrap().into_parts();
    let index = head.headers.get("x-consul-index").map(|index| index.to_str().unwrap());
    let index = index.map_or(0, |index| index.parse::<u64>().unwrap());
    let _ = parts.send(Part::Head { status: head.status.as_u16(), index });
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else { return };
        if let Ok(data) = frame.into_data() {
            let _ = parts.send(Part::Data(data));
        }
    }
    let _ = parts.send(Part::End);
}

async fn collect(mut response: UnboundedReceiver<Part>) -> Result<Reply, Failure> {
    let Some(Part::Head { status, index }) = response.recv().await else {
        return Err(Failure::Disconnected);
    };
    let mut body = Vec::new();
    loop {
        match response.recv().await {
            Some(Part::Data(data)) => body.extend_from_slice(&data),
            Some(Part::End) => break,
            Some(Part::Head { .. }) | None => return Err(Failure::Disconnected),
        }
    }
    if status != 200 {
        return Err(Failure::Status(status, String::from_utf8_lossy(&body).into_owned()));
    }
    Ok(Reply { index, json: serde_json::from_slice(&body).unwrap_or_default() })
}

/// A client that knows all agents. After a failure it uses the same agent again, or another one.
pub struct Client {
    pub api: Api,
    host: Cell<usize>,
    failures: Cell<u32>,
}

impl Client {
    pub fn new(api: &Api, host: usize) -> Client {
        Client { api: api.clone(), host: Cell::new(host), failures: Cell::new(0) }
    }

    pub fn host(&self) -> usize {
        self.host.get()
    }

    pub fn switch_agent(&self) {
        let hosts = self.api.hosts();
        self.host.set((self.host() + Rng.random_range(1..hosts)) % hosts);
    }

    /// Makes one attempt. After a failure, returns when the client is ready for the next one.
    pub async fn send(&self, call: &Call, limit: Duration) -> Result<Reply, Failure> {
        let result = self.api.send(self.host(), call, limit).await;
        if matches!(result, Ok(_) | Err(Failure::Status(404, _))) {
            self.failures.set(0);
        } else {
            self.back_off().await;
        }
        result
    }

    /// Handles a failed attempt.
    pub async fn back_off(&self) {
        if Rng.random_bool(0.6) {
            self.switch_agent();
        }
        let failures = self.failures.get();
        self.failures.set(MAX_BACKOFF_STEPS.min(failures + 1));
        sleep(BACKOFF_STEP * failures).await;
    }
}

pub fn encode(text: &str) -> String {
    STANDARD.encode(text)
}

/// Decodes a field of bytes. A field that is left out is empty.
pub fn decode(field: &Value) -> String {
    String::from_utf8(STANDARD.decode(field.as_str().unwrap_or_default()).unwrap()).unwrap()
}

/// Returns a field's number, which etcd writes as a string. A field that is left out is 0.
pub fn number(field: &Value) -> u64 {
    match field {
        Value::String(text) => text.parse().unwrap(),
        other => other.as_u64().unwrap_or(0),
    }
}

/// Returns the items of a list. A field that is left out has none.
pub fn items(field: &Value) -> impl Iterator<Item = &Value> {
    field.as_array().into_iter().flatten()
}
