//! Tests of the proxy: a cluster of one, apps on loopback, and raw clients.

mod changes;
mod departures;
mod ejection;
mod endings;
mod fallback;
mod forwarding;
mod grpc;
mod heads;
mod health;
mod http;
mod interim;
mod listeners;
mod peers;
mod policy;
mod request_options;
mod retry;
mod reuse;
mod robust;
mod scene;
mod shares;
mod silence;
mod slowness;
mod sticky;
mod tcp;
mod tls;
mod totals;
mod tunnels;
mod udp;
mod versions;
mod waiting;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::yield_now;
use tokio::time::timeout;

use remora_cluster::Cluster;
use remora_lifecycle::TaskContext;
use remora_model::{CheckDef, CheckKind, Folded, Health, NodeName, ServiceDef, Source};
use remora_net::reserve_port;
use remora_state::{CatalogOp, Command, NodeDef, Outcome};
use remora_telemetry::Metrics;

use super::*;
use crate::transport::connect;

const DEADLINE: Duration = Duration::from_secs(20);
const MINUTE: Duration = Duration::from_secs(60);
/// The tag of every instance that the harness registers.
const TAG: &str = "v1";

/// Client addresses for tests that ignore them.
const DUMMY_ADDR: connect::ClientAddr = {
    let addr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 1);
    connect::ClientAddr { client: addr, listener: addr }
};

/// Waits for a future, with the timeout that all tests share.
async fn soon<F: Future>(future: F) -> F::Output {
    timeout(DEADLINE, future).await.expect("it takes too long")
}

async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(DEADLINE, waiting).await.unwrap_or_else(|_| panic!("never: {what}"));
}

/// Moves the clock of all timeouts forward, and lets the proxy act on that. With long timeouts and
/// jumps, the speed of the machine has no effect. Ejections and slow start have another clock.
async fn skip(time: Duration) {
    // The first yield wakes the tasks that have an event, and the second one runs them.
    yield_now().await;
    yield_now().await;
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
    yield_now().await;
    yield_now().await;
}

/// Lets the keepalive of HTTP/2 connections tick. A jump counts as one tick, however long it is.
async fn skip_ticks(count: u32) {
    for _ in 0..count {
        skip(Duration::from_secs(2)).await;
    }
}

fn node_def(name: &str) -> NodeDef {
    NodeDef {
        name: name.into(),
        agent: None,
        uuid: Box::default(),
        address: "127.0.0.1".into(),
        tagged_addresses: Default::default(),
        meta: Default::default(),
        presence_ttl: Duration::from_secs(10),
    }
}

/// Waits for the next event of a connection, and returns whether it is a reset.
async fn is_reset(stream: &mut TcpStream) -> bool {
    let read = soon(stream.read_u8()).await;
    read.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionReset)
}

struct Harness {
    cluster: Cluster,
    context: TaskContext,
    metrics: Metrics,
    proxy: Proxy,
    addr: SocketAddr,
}

fn upstream(protocol: Protocol) -> UpstreamConfig {
    UpstreamConfig::new("api", Listen::Tcp(([127, 0, 0, 1], 0).into()), protocol)
}

impl Harness {
    async fn of(upstream: UpstreamConfig) -> Harness {
        Harness::with_resources(upstream, ListenerResources::default())
    }

    fn with_resources(upstream: UpstreamConfig, resources: ListenerResources) -> Harness {
        let cluster = Cluster::solo(NodeName::new("here").unwrap());
        let (context, metrics) = (TaskContext::default(), Metrics::default());
        let bound = bind(Config { upstreams: vec![upstream] }, resources).unwrap();
        let proxy = start(bound, cluster.clone(), context.clone(), &metrics);
        let addr = proxy.listeners()[0].addr().unwrap_or(([127, 0, 0, 1], 0).into());
        Harness { cluster, context, metrics, proxy, addr }
    }

    async fn with(upstream: UpstreamConfig, apps: &[&App]) -> Harness {
        let harness = Harness::of(upstream).await;
        for app in apps {
            harness.register(app.name, "127.0.0.1", app.addr.port(), 1).await;
        }
        harness
    }

    async fn change(&self, ops: Vec<CatalogOp>) {
        let outcome = self.cluster.propose(Command::Catalog(ops)).await.unwrap();
        assert_eq!(outcome, Outcome::Done);
    }

    async fn register(&self, id: &str, host: &str, port: u16, weight: u16) {
        self.register_as("api", id, host, port, weight).await;
    }

    async fn register_as(&self, service: &str, id: &str, host: &str, port: u16, weight: u16) {
        let mut def = ServiceDef::new(id, service);
        def.address = host.into();
        def.port = port.into();
        def.weights.passing = weight;
        def.tags = vec![TAG.into()];
        let mut check = CheckDef::new(&format!("check-{id}"), "alive", CheckKind::Static);
        check.service_id = Some(id.into());
        let node = Folded::new("here");
        let (status, output) = (Health::Passing, String::new());
        self.change(vec![
            CatalogOp::PutNode(node_def("here")),
            CatalogOp::PutInstance { node: node.clone(), def, source: Source::Api },
            CatalogOp::PutCheck { node, def: check, status, output, source: Source::Api },
        ])
        .await;
    }

    async fn report(&self, id: &str, status: Health) {
        let (node, check) = (Folded::new("here"), format!("check-{id}").into());
        self.change(vec![CatalogOp::Report { node, check, status, output: String::new() }]).await;
    }

    async fn remove(&self, id: &str) {
        let node = Folded::new("here");
        self.change(vec![CatalogOp::RemoveInstance { node, id: id.into() }]).await;
    }

    /// Sends one request on a new connection.
    async fn get(&self, path: &str) -> TestResponse {
        let head = format!("GET {path} HTTP/1.1\r\nHost: api\r\nConnection: close\r\n\r\n");
        self.raw(head.as_bytes()).await
    }

    async fn raw(&self, request: &[u8]) -> TestResponse {
        TestResponse::parse(&self.raw_text(request).await)
    }

    async fn raw_text(&self, request: &[u8]) -> String {
        let mut client = TcpStream::connect(self.addr).await.unwrap();
        client.write_all(request).await.unwrap();
        let mut text = Vec::new();
        soon(client.read_to_end(&mut text)).await.unwrap();
        String::from_utf8_lossy(&text).into_owned()
    }

    async fn wait_for_instances(&self, count: usize) {
        let what = format!("the set has {count} instances");
        eventually(&what, async || self.proxy.configured_upstream(0).len() == count).await;
    }

    /// Waits until no request or connection counts for an instance any more.
    async fn wait_until_inactive(&self) {
        let is_inactive = || self.proxy.totals().iter().all(|total| total.active == 0);
        eventually("no instance is active", async || is_inactive()).await;
    }

    /// Returns the errors of all instances in the set.
    fn errors(&self) -> u64 {
        self.proxy.status().iter().filter_map(|row| row.instance.as_ref().and(row.errors)).sum()
    }

    /// Returns why an instance is ejected; none if it is not.
    fn ejection_reason(&self, id: &str) -> Option<String> {
        let ejected = self.proxy.status().into_iter().filter(|row| row.state == "ejected");
        let instance = ejected.filter_map(|row| row.instance).find(|instance| instance.id == id)?;
        Some(instance.reason)
    }

    /// Returns the sum of the metric's values whose labels contain `label`.
    fn metric(&self, name: &str, label: &str) -> f64 {
        let text = self.metrics.encode();
        let lines = text.lines().filter(|line| line.starts_with(name) && line.contains(label));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
    }
}

impl Drop for Harness {
    fn drop(&mut self) {
        self.context.shutdown.begin();
    }
}

#[derive(Debug)]
struct TestResponse {
    status: u16,
    head: String,
    body: String,
}

impl TestResponse {
    fn parse(text: &str) -> TestResponse {
        let (head, body) = text.split_once("\r\n\r\n").unwrap_or((text, ""));
        let status = head.split(' ').nth(1).and_then(|word| word.parse().ok()).unwrap_or(0);
        TestResponse { status, head: head.to_lowercase(), body: body.to_owned() }
    }
}

/// An app that responds to every request with its name and the request's head.
struct App {
    name: &'static str,
    addr: SocketAddr,
    connections: Arc<AtomicUsize>,
    requests: Arc<AtomicUsize>,
    stop: watch::Sender<bool>,
}

impl App {
    async fn http(name: &'static str) -> App {
        App::serving(name, move |head| {
            let body = format!("{name}\n{head}");
            format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len())
        })
        .await
    }

    /// Responds to each request's head with a text. An empty text closes the connection.
    async fn serving(
        name: &'static str,
        answer: impl Fn(&str) -> String + Clone + Send + 'static,
    ) -> App {
        let requests = Arc::new(AtomicUsize::new(0));
        let counted = requests.clone();
        let app = App::tcp(name, move |mut stream| {
            let (answer, counted) = (answer.clone(), counted.clone());
            async move {
                while let Some(head) = read_head(&mut stream).await {
                    counted.fetch_add(1, Ordering::SeqCst);
                    let answer = answer(&head);
                    if answer.is_empty() || stream.write_all(answer.as_bytes()).await.is_err() {
                        return;
                    }
                }
            }
        })
        .await;
        App { requests, ..app }
    }

    /// Hands each connection to the test.
    async fn manual(name: &'static str) -> (App, mpsc::UnboundedReceiver<TcpStream>) {
        let (sender, connections) = mpsc::unbounded_channel();
        let app = App::tcp(name, move |stream| {
            let _ = sender.send(stream);
            async {}
        })
        .await;
        (app, connections)
    }

    async fn tcp<F: Future<Output = ()> + Send + 'static>(
        name: &'static str,
        serve: impl Fn(TcpStream) -> F + Send + 'static,
    ) -> App {
        // The port must stay closed after `kill`.
        let listener = TcpListener::bind(reserve_port().unwrap()).await.unwrap();
        let addr = listener.local_addr().unwrap();
        let connections = Arc::new(AtomicUsize::new(0));
        let counted = connections.clone();
        let (stop, stopped) = watch::channel(false);
        tokio::spawn(async move {
            let mut end = stopped.clone();
            loop {
                let stream = tokio::select! {
                    accepted = listener.accept() => accepted.unwrap().0,
                    _ = end.wait_for(|stop| *stop) => return,
                };
                counted.fetch_add(1, Ordering::SeqCst);
                let (serving, mut end) = (serve(stream), stopped.clone());
                tokio::spawn(async move {
                    tokio::select! {
                        () = serving => {}
                        _ = end.wait_for(|stop| *stop) => {}
                    }
                });
            }
        });
        App { name, addr, connections, requests: Arc::default(), stop }
    }

    /// Accepts connections, and neither reads, writes nor closes them.
    async fn frozen(name: &'static str) -> App {
        App::tcp(name, |stream| async move {
            let _held = stream;
            std::future::pending().await
        })
        .await
    }

    /// Closes all sockets, like `kill -9`.
    fn kill(&self) {
        self.stop.send_replace(true);
    }

    fn connections(&self) -> usize {
        self.connections.load(Ordering::SeqCst)
    }

    fn requests(&self) -> usize {
        self.requests.load(Ordering::SeqCst)
    }
}

/// Reads the head of a request; none at the end of the stream.
async fn read_head(stream: &mut TcpStream) -> Option<String> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.ok()?);
    }
    Some(String::from_utf8_lossy(&head).into_owned())
}
