//! Two agents without listeners: their cluster, their registration, and the API frontends, called
//! in process.

use std::cell::Cell;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::{Body, Bytes};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use serde_json::Value;
use tempfile::TempDir;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock};
use tokio::time::{sleep, timeout};
use tower::{ServiceExt as _, service_fn};

use remora_access::{AclCommand, DefaultPolicy, READ_ONLY};
use remora_cluster::{Cluster, Config, ConfiguredRole, Environment};
use remora_etcd::GrpcRouter;
use remora_forward::Forwarder;
use remora_http::{Handler, HttpMetrics, Routes};
use remora_identity::{JoinToken, OfflineTokens};
use remora_lifecycle::{AgentControl, Gate, TaskContext};
use remora_model::{NodeName, Role};
use remora_replica::Watch;
use remora_state::{Command, KeyRow, Outcome, TokenDef, TokenPut, Topic};
use remora_telemetry::{Logs, Metrics};

use super::network::Pipes;
use super::views::expect_equal;

/// Prefix of the keys that are read on the edge.
const HELD_PREFIX: &[u8] = b"a";
const SERVER: &str = "127.0.0.1:8300";
const TIMEOUT: Duration = Duration::from_secs(5);

/// A server, and an edge whose policies restrict the keys that it holds.
pub struct Harness {
    server: Agent,
    edge: Agent,
    asks_edge: Cell<bool>,
    /// Keys that something on the edge reads, so that the edge holds them.
    read_on_edge: Watch,
    pipes: Pipes,
    _dir: TempDir,
}

struct Agent {
    /// Answers on the server; passes requests about keys on to it on the edge.
    router: GrpcRouter,
    /// Requests of edges wait while this is locked.
    forwarding: Arc<RwLock<()>>,
    cluster: Cluster,
    context: TaskContext,
}

/// The response to an API request.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub body: String,
}

impl Answer {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|_| panic!("no JSON: {self:?}"))
    }
}

pub fn encode(text: &str) -> String {
    STANDARD.encode(text)
}

/// Decodes the base64 text of a JSON string. Returns an empty text if the string is absent.
pub fn decode(value: &Value) -> String {
    let bytes = STANDARD.decode(value.as_str().unwrap_or_default()).unwrap();
    String::from_utf8(bytes).unwrap()
}

impl Agent {
    /// Starts an agent, and waits until its node is in the catalog.
    async fn start(config: Config) -> Agent {
        let agent = Agent::launch(config).await;
        agent.context.readiness_gates.wait(Gate::Registered).await;
        agent
    }

    async fn launch(config: Config) -> Agent {
        let (context, metrics) = (TaskContext::default(), Metrics::default());
        let cluster = remora_cluster::start(config, context.clone(), &metrics).await.unwrap();
        let config = remora_registration::Config {
            node_id: None,
            node: cluster.name().clone(),
            address: "127.0.0.1".to_owned(),
            meta: Default::default(),
            presence_ttl: Duration::from_secs(5),
            services: Vec::new(),
            checks: Vec::new(),
            peer_port: 8300,
            check_tls: Vec::new(),
            exec_checks: false,
            supervises_app: false,
            recovery: Duration::ZERO,
            lasting_drain: Duration::from_secs(15),
            address_route: None,
            wan_address: None,
            data_dir: None,
        };
        let registration =
            remora_registration::start(config, cluster.clone(), context.clone(), &metrics).unwrap();
        let requests = HttpMetrics::new(&metrics);
        let forwarder = Forwarder::new(&cluster, &context);
        let handles = remora_consul::Handles {
            forwarder: forwarder.clone(),
            links: remora_link::Links::default(),
            cluster: cluster.clone(),
            registration,
            requests: requests.clone(),
            metrics: metrics.clone(),
            logs: Logs::of_this_process(),
            // The receiver is dropped: this test runs no control loop of an agent.
            agent_control: AgentControl::new().0,
            context: context.clone(),
        };
        let consul = remora_consul::router(remora_consul::Config::default(), handles);
        let (etcd, rpc) = remora_etcd::routers(
            remora_etcd::Config::default(),
            cluster.clone(),
            forwarder,
            requests,
            &metrics,
            context.clone(),
        );
        let router = rpc.before(consul.merge(etcd));
        let forwarding = Arc::new(RwLock::new(()));
        let (for_edges, gate) = (router.clone(), forwarding.clone());
        let for_edges = service_fn(move |request: Request<Body>| {
            let (router, gate) = (for_edges.clone(), gate.clone());
            async move {
                drop(gate.read().await);
                router.oneshot(request).await
            }
        });
        let routes = Routes(&[remora_consul::ROUTE_RULES, remora_etcd::ROUTE_RULES]);
        remora_forward::serve_edges(&cluster, Handler::new(for_edges, routes), 0, None, &context);
        Agent { router, forwarding, cluster, context }
    }

    /// Returns the keys in this agent's memory that start with `prefix`.
    fn keys(&self, prefix: &[u8]) -> Vec<(Bytes, KeyRow)> {
        let state = self.cluster.snapshot();
        let rows = state.keys_with_prefix(prefix);
        rows.map(|(key, row)| (key.clone(), KeyRow::clone(row))).collect()
    }

    /// Creates the join token of an edge that may hold all keys, but has to ask for them.
    async fn edge_token(&self) -> JoinToken {
        let root = self.cluster.snapshot().identity().root.unwrap();
        let token = JoinToken::generate(Role::Edge, root).unwrap();
        let public = token.key().unwrap().public().to_vec().into();
        let def = TokenDef { id: token.id(), role: Role::Edge, public };
        let put = TokenPut { def, ttl: None, uses: None };
        let command = Command::PolicyTokenPut(put, [READ_ONLY].into());
        assert_eq!(self.cluster.propose(command).await, Ok(Outcome::Done));
        // Policies stay without ACLs, and the clients of this test need no tokens.
        let disabled = self.cluster.propose(Command::Acl(AclCommand::Disable)).await.unwrap();
        assert!(!matches!(disabled, Outcome::Refused(_)), "{disabled:?}");
        token
    }
}

impl Harness {
    pub async fn start() -> Harness {
        let (dir, pipes) = (TempDir::new().unwrap(), Pipes::default());
        let environment = || Environment { network: Arc::new(pipes.clone()), ..Default::default() };
        let mut config = Config::new(NodeName::new("n1").unwrap(), Some(dir.path().join("data")));
        config.role = ConfiguredRole::Server;
        config.bind.set_port(8300);
        config.token = Some(OfflineTokens::generate().unwrap().server);
        config.acl = Some(AclCommand::Enable { default: DefaultPolicy::Allow, created: 0 });
        config.environment = environment();
        let server = Agent::start(config).await;

        let mut config = Config::new(NodeName::new("e1").unwrap(), None);
        config.join = vec![SERVER.to_owned()];
        config.token = Some(server.edge_token().await);
        config.environment = environment();
        let edge = Agent::start(config).await;
        assert!(!edge.cluster.snapshot().holds_all_keys(), "its policies restrict its keys");
        let read_on_edge = edge.cluster.watch([Topic::Prefix(Bytes::from_static(HELD_PREFIX))]);
        Harness { server, edge, asks_edge: Cell::new(false), read_on_edge, pipes, _dir: dir }
    }

    /// Replaces the edge by one that joins, and then cannot connect to get its first state.
    pub async fn replace_edge_by_unsynced(&mut self) {
        let edge = Arc::new(OnceLock::<Cluster>::new());
        let known = edge.clone();
        let has_joined = move || known.get().is_some_and(|edge| edge.cluster_status().id.0 != 0);
        let mut config = Config::new(NodeName::new("e2").unwrap(), None);
        config.join = vec![SERVER.to_owned()];
        config.token = Some(self.server.edge_token().await);
        config.environment.network = Arc::new(self.pipes.cut_when(has_joined.clone()));
        self.edge = Agent::launch(config).await;
        edge.get_or_init(|| self.edge.cluster.clone());
        let joined = async {
            while !has_joined() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(TIMEOUT, joined).await.expect("the edge joins");
    }

    /// Delays the requests that the edge forwards, until the guard is dropped.
    pub async fn delay_forwarding(&self) -> OwnedRwLockWriteGuard<()> {
        self.server.forwarding.clone().write_owned().await
    }

    /// Sends all further requests to the edge, or to the server.
    pub fn ask_edge(&self, asks_edge: bool) {
        self.asks_edge.set(asks_edge);
    }

    /// Checks that the edge comes to hold the keys that are read on it, and no others.
    pub async fn expect_held_keys(&mut self) -> Result<(), String> {
        let expected: Vec<_> = self.server.keys(HELD_PREFIX);
        let arrived = async {
            while self.edge.keys(b"") != expected {
                self.read_on_edge.changed().await;
            }
        };
        let is_held = timeout(TIMEOUT, arrived).await.is_ok();
        let actual = self.edge.keys(b"");
        if is_held { Ok(()) } else { expect_equal("keys on the edge", &actual, &expected) }
    }

    async fn send(&self, request: Request<Body>) -> Response<Body> {
        let agent = if self.asks_edge.get() { &self.edge } else { &self.server };
        agent.router.clone().oneshot(request).await.unwrap()
    }

    pub async fn request(&self, method: &str, path: &str, body: impl Into<Body>) -> Answer {
        let request = Request::builder().method(method).uri(path).body(body.into()).unwrap();
        let response = self.send(request).await;
        let (parts, body) = response.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        let body = String::from_utf8(body.to_vec()).unwrap();
        Answer { status: parts.status.as_u16(), body }
    }

    /// Sends a request to etcd's JSON gateway. `call` is the path below `/v3/`.
    pub async fn etcd(&self, call: &str, body: &Value) -> Answer {
        self.request("POST", &format!("/v3/{call}"), body.to_string()).await
    }

    /// Returns the events of a watch once there are `events` of them, or fewer if none arrives
    /// within 5 s.
    pub async fn watch(&self, body: &Value, events: usize) -> Vec<Value> {
        let events_of = |answers: &[Value]| -> Vec<Value> {
            let events = answers.iter().filter_map(|answer| answer["events"].as_array());
            events.flatten().cloned().collect()
        };
        let answers =
            self.stream("watch", body.to_string(), |answers| events_of(answers).len() >= events);
        events_of(&answers.await)
    }

    /// Returns the responses of a stream once `are_enough` holds, or once none arrives within 5 s.
    pub async fn stream(
        &self,
        call: &str,
        body: String,
        are_enough: impl Fn(&[Value]) -> bool,
    ) -> Vec<Value> {
        let request = Request::builder().method("POST").uri(format!("/v3/{call}"));
        let request = request.body(Body::from(body)).unwrap();
        let response = self.send(request).await;
        let (mut body, mut text, mut answers) = (response.into_body(), String::new(), Vec::new());
        while !are_enough(&answers) {
            let frame = timeout(Duration::from_secs(5), body.frame()).await;
            let Ok(Some(frame)) = frame else { break };
            let Ok(data) = frame.unwrap().into_data() else { continue };
            text.push_str(std::str::from_utf8(&data).unwrap());
            while let Some((line, rest)) = text.split_once('\n') {
                let line: Value = serde_json::from_str(line).unwrap();
                answers.push(line["result"].clone());
                text = rest.to_owned();
            }
        }
        answers
    }
}
