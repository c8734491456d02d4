//! Traces of requests, as a collector of OpenTelemetry gets them.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flate2::read::GzDecoder;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::{KeyValue, any_value::Value};
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use prost::Message as _;

use remora_testkit::{Agent, AgentSpec, Loopback, eventually, run};

use crate::edge_policies::RestrictedCluster;

const TIMEOUT: Duration = Duration::from_secs(60);
const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const PARENT: &str = "00f067aa0ba902b7";

/// A request as a server got it.
#[derive(Debug, Clone)]
struct ReceivedRequest {
    /// The first line and the headers.
    head: String,
    body: Vec<u8>,
}

/// A web server that answers every request with 200, and keeps it.
struct Recorder {
    addr: SocketAddr,
    received: Arc<Mutex<Vec<ReceivedRequest>>>,
}

impl Recorder {
    fn start(addr: &str) -> Recorder {
        Recorder::responding(addr, b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
    }

    /// Starts a server with another response. With an empty one, its clients wait forever.
    fn responding(addr: &str, answer: &'static [u8]) -> Recorder {
        let listener = TcpListener::bind(addr).unwrap();
        let addr = listener.local_addr().unwrap();
        let received = Arc::new(Mutex::new(Vec::new()));
        let kept = received.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let kept = kept.clone();
                std::thread::spawn(move || {
                    let mut reader = BufReader::new(stream);
                    while let Some(request) = read_request(&mut reader) {
                        kept.lock().unwrap().push(request);
                        if reader.get_mut().write_all(answer).is_err() {
                            return;
                        }
                    }
                });
            }
        });
        Recorder { addr, received }
    }

    fn received(&self) -> Vec<ReceivedRequest> {
        self.received.lock().unwrap().clone()
    }
}

fn read_request(reader: &mut BufReader<TcpStream>) -> Option<ReceivedRequest> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head).ok()? == 0 {
            return None;
        }
    }
    let length = head.lines().find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse().unwrap())
    });
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body).ok()?;
    Some(ReceivedRequest { head, body })
}

/// A span, and the node that sent it.
#[derive(Debug, Clone)]
struct Span {
    node: String,
    name: String,
    trace: String,
    id: String,
    parent: String,
    kind: SpanKind,
    is_error: bool,
    attributes: BTreeMap<String, String>,
}

fn texts(attributes: &[KeyValue]) -> BTreeMap<String, String> {
    let text = |one: &KeyValue| match one.value.as_ref()?.value.as_ref()? {
        Value::StringValue(text) => Some((one.key.clone(), text.clone())),
        Value::IntValue(number) => Some((one.key.clone(), number.to_string())),
        other => panic!("{}: {other:?}", one.key),
    };
    attributes.iter().filter_map(text).collect()
}

fn hex(id: &[u8]) -> String {
    id.iter().map(|byte| format!("{byte:02x}")).collect()
}

impl Recorder {
    /// Returns the spec of an agent that sends its traces here.
    fn traces(&self, spec: AgentSpec) -> AgentSpec {
        let spec = spec.with(&format!("traces: {{ endpoint: 'http://{}' }}", self.addr));
        AgentSpec { before: "export OTEL_BSP_SCHEDULE_DELAY=50".to_owned(), ..spec }
    }

    /// Returns the spans of all agents.
    fn spans(&self) -> Vec<Span> {
        let mut spans = Vec::new();
        for ReceivedRequest { head, body } in self.received() {
            assert!(head.starts_with("POST /v1/traces HTTP/1.1\r\n"), "{head}");
            let request = ExportTraceServiceRequest::decode(&*body).unwrap();
            for resource in request.resource_spans {
                let of = texts(&resource.resource.unwrap().attributes);
                assert_eq!(of["service.name"], "remora");
                assert_eq!(of["service.instance.id"], of["host.name"]);
                let sent = resource.scope_spans.into_iter().flat_map(|scope| scope.spans);
                spans.extend(sent.map(|span| Span {
                    node: of["host.name"].clone(),
                    kind: span.kind(),
                    name: span.name,
                    trace: hex(&span.trace_id),
                    id: hex(&span.span_id),
                    parent: hex(&span.parent_span_id),
                    is_error: span.status.is_some_and(|of| of.code() == StatusCode::Error),
                    attributes: texts(&span.attributes),
                }));
            }
        }
        spans
    }

    /// Waits for a span.
    fn span(&self, what: &str, is_it: impl Fn(&Span) -> bool) -> Span {
        eventually(what, TIMEOUT, || {
            let spans = self.spans();
            spans.iter().find(|span| is_it(span)).cloned().ok_or_else(|| format!("{spans:#?}"))
        })
    }
}

/// Sends a request within a trace. `flags` say whether the collector gets it.
fn call(flags: &str, args: &[&str]) -> String {
    let parent = format!("traceparent: 00-{TRACE}-{PARENT}-{flags}");
    run("curl", &[&["-sS", "-H", &parent], args].concat()).unwrap()
}

#[test]
#[ignore = "needs curl"]
fn a_request_has_a_span_in_the_trace_of_its_client() {
    let collector = Recorder::start("127.0.0.1:0");
    let agent = Agent::start(collector.traces(AgentSpec::server("one")));
    let url = format!("http://{}/v1/kv/app/db?token=a-secret", agent.spec.loopback.http());
    call("00", &["-X", "DELETE", &url]);
    assert_eq!(call("01", &["-X", "PUT", "-d", "a value", &url]), "true");
    let span = collector.span("the span of the write", |span| span.name == "PUT /v1/kv/");
    assert_eq!((&*span.trace, &*span.parent, &*span.node), (TRACE, PARENT, "one"));
    assert_eq!((span.kind, span.is_error), (SpanKind::Server, false));
    let expected = [
        ("http.request.method", "PUT"),
        ("http.response.status_code", "200"),
        ("http.route", "/v1/kv/"),
        ("url.path", "/v1/kv/app/db"),
        ("url.scheme", "http"),
    ];
    let expected = expected.map(|(name, value)| (name.to_owned(), value.to_owned()));
    assert_eq!(span.attributes, BTreeMap::from(expected));
    // Its client did not sample the trace of the first request.
    assert!(!collector.spans().iter().any(|span| span.name.starts_with("DELETE")));
    let sent = collector.received().into_iter().flat_map(|request| request.body);
    let sent = String::from_utf8_lossy(&sent.collect::<Vec<u8>>()).into_owned();
    assert!(!sent.contains("a-secret") && !sent.contains("a value"), "{sent}");
}

#[test]
#[ignore = "needs curl"]
fn a_call_to_etcds_api_has_the_name_of_its_method() {
    let collector = Recorder::start("127.0.0.1:0");
    let agent = Agent::start(collector.traces(AgentSpec::server("one")));
    // A message without fields: gRPC's five bytes before it are all zero.
    let message = agent.path("message");
    fs::write(&message, [0; 5]).unwrap();
    let message = format!("@{}", message.display());
    for (path, name, code, is_error) in [
        ("/etcdserverpb.KV/Range", "etcdserverpb.KV/Range", "INVALID_ARGUMENT", false),
        ("/etcdserverpb.KV/Fly", "etcdserverpb.KV/Fly", "UNIMPLEMENTED", true),
        ("/etcdserverpb.Maintenance/Status", "etcdserverpb.Maintenance/Status", "OK", false),
        ("/v3/kv/range", "POST /v3/kv/range", "", false),
    ] {
        let url = format!("http://{}{path}", agent.spec.loopback.http());
        let is_grpc = !code.is_empty();
        let kind = if is_grpc { "application/grpc" } else { "application/json" };
        let kind = format!("Content-Type: {kind}");
        let body = if is_grpc { &*message } else { "{}" };
        let http2 = ["--http2-prior-knowledge", "-o", "/dev/null", "--data-binary", body];
        call("01", &[&["-H", &kind, &url], &http2[..]].concat());
        let span = collector.span(name, |span| span.name == name);
        assert_eq!((&*span.parent, span.is_error), (PARENT, is_error), "{span:?}");
        let found = span.attributes.get("rpc.response.status_code");
        assert_eq!(found.map_or("", String::as_str), code, "{span:?}");
    }
}

#[test]
#[ignore = "needs curl"]
fn one_trace_leads_from_the_clients_agent_to_the_leader() {
    let collector = Recorder::start("127.0.0.1:0");
    let server = Agent::start(collector.traces(AgentSpec::server("server")));
    let edge = AgentSpec::edge("edge", vec![server.spec.loopback.peer()]);
    let edge = Agent::start(collector.traces(edge));
    let url = format!("http://{}/v1/kv/a", edge.spec.loopback.http());
    assert_eq!(call("01", &["-X", "PUT", "-d", "x", &url]), "true");
    call("01", &[&format!("{url}?consistent")]);
    for (request, hop) in [("PUT /v1/kv/", "Propose"), ("GET /v1/kv/", "ReadIndex")] {
        let find = |what: &str, name: &str, parent: &str, kind| {
            let is_it = |span: &Span| span.name == name && span.parent == parent;
            let span = collector.span(what, is_it);
            assert_eq!((&*span.trace, span.kind, span.is_error), (TRACE, kind, false), "{span:?}");
            span
        };
        let asked = find("the edge's request", request, PARENT, SpanKind::Server);
        let hop = format!("remora.Agent/{hop}");
        let sent = find("the edge's hop", &hop, &asked.id, SpanKind::Client);
        let answered = find("the leader's answer", &hop, &sent.id, SpanKind::Server);
        assert_eq!([&*asked.node, &*sent.node, &*answered.node], ["edge", "edge", "server"]);
        assert_eq!(sent.attributes["server.address"], server.spec.loopback.0.to_string());
    }
}

#[test]
#[ignore = "needs curl"]
fn a_request_that_an_edge_passes_on_stays_in_its_trace() {
    let collector = Recorder::start("127.0.0.1:0");
    let agents = RestrictedCluster::start_with(|spec| collector.traces(spec));
    let url = format!("http://{}/v1/kv/web/color?raw", agents.edge.spec.loopback.http());
    let token = format!("X-Consul-Token: {}", agents.app);
    assert_eq!(call("01", &["-H", &token, &url]), "blue-5e1f");
    let asked = collector.span("the edge's request", |span| span.parent == PARENT);
    let answered = collector.span("the server's answer", |span| span.parent == asked.id);
    assert_eq!([&*asked.node, &*answered.node], ["edge", "server"]);
    assert_eq!((&*answered.trace, &*answered.name), (TRACE, "GET /v1/kv/"));
}

/// Starts an agent with an upstream whose only instance keeps the requests that it gets.
fn balancer(name: &str, traced: impl FnOnce(AgentSpec) -> AgentSpec) -> (Agent, Recorder) {
    let spec = AgentSpec::server(name);
    let ip = spec.loopback.0;
    let instance = Recorder::start(&format!("{ip}:0"));
    let yaml = format!("upstreams: [{{ service: web, listen: '{ip}:9001', protocol: http }}]");
    let agent = Agent::start(traced(spec.with(&yaml)));
    let port = instance.addr.port();
    let service = format!(r#"{{"Name": "web", "Address": "{ip}", "Port": {port}}}"#);
    let answer = agent.client().put("/v1/agent/service/register", service).unwrap();
    assert_eq!(answer.status, 200, "{}", answer.text());
    (agent, instance)
}

#[test]
#[ignore = "needs curl"]
fn an_instance_continues_the_trace_of_a_balanced_call() {
    let collector = Recorder::start("127.0.0.1:0");
    let (agent, instance) = balancer("one", |spec| collector.traces(spec));
    let (plain_agent, plain_instance) = balancer("two", |spec| spec);
    for version in ["--http1.1", "--http2-prior-knowledge"] {
        let calls = |agent: &Agent, instance: &Recorder, flags| {
            let url = format!("http://{}:9001/reset/a-secret", agent.spec.loopback.0);
            call(flags, &["-f", version, "-H", "Host: web", "-A", "test", &url]);
            // The instance also gets the preface of HTTP/2, until the agent knows that it has none.
            let mut heads = instance.received().into_iter().map(|request| request.head);
            heads.rfind(|head| head.starts_with("GET ")).unwrap()
        };
        let own = |head: &str| {
            let line = head.lines().find(|line| line.starts_with("traceparent: "));
            line.unwrap().to_owned()
        };
        let head = calls(&agent, &instance, "01");
        let (name, address) = ("GET", agent.spec.loopback.0.to_string());
        let is_it = |span: &Span| own(&head).contains(&span.id);
        let span = collector.span("the span of the call", is_it);
        assert_eq!(own(&head), format!("traceparent: 00-{TRACE}-{}-01", span.id));
        assert_eq!((&*span.trace, &*span.parent, &*span.name), (TRACE, PARENT, name));
        assert_eq!((span.kind, span.is_error), (SpanKind::Client, false));
        assert_eq!(span.attributes["peer.service"], "web");
        assert_eq!(span.attributes["server.address"], address);
        assert_eq!(span.attributes["server.port"], instance.addr.port().to_string());

        // Neither a trace that is not sampled nor an agent without tracing changes the header, and
        // tracing changes nothing else.
        let sent = format!("traceparent: 00-{TRACE}-{PARENT}-00");
        assert_eq!(own(&calls(&agent, &instance, "00")), sent);
        let plain = calls(&plain_agent, &plain_instance, "01");
        assert_eq!(own(&plain), format!("traceparent: 00-{TRACE}-{PARENT}-01"));
        let rest = |head: &str, agent: &Agent| {
            let own = own(head);
            let (name, ip) = (&agent.spec.name, agent.spec.loopback.0.to_string());
            head.replace(&own, "").replace(&format!("{name}-{ip}"), "").replace(&ip, "")
        };
        assert_eq!(rest(&head, &agent), rest(&plain, &plain_agent));
    }
    let sent = collector.received().into_iter().flat_map(|request| request.body);
    assert!(!String::from_utf8_lossy(&sent.collect::<Vec<u8>>()).contains("a-secret"));
}

#[test]
fn an_unreachable_collector_only_loses_spans() {
    let gone = Recorder::start("127.0.0.1:0");
    let addr = SocketAddr::from((Loopback::new().0, 4318));
    let away = Recorder { addr, ..gone };
    let agent = Agent::start(away.traces(AgentSpec::server("one")));
    let dropped = || {
        agent.client().get("/v1/catalog/nodes")?;
        let metrics = agent.client().get("/metrics")?.text();
        let name = "remora_trace_spans_dropped_total ";
        let line = metrics.lines().find_map(|line| line.strip_prefix(name));
        line.unwrap().parse::<u64>().map_err(|error| error.to_string())
    };
    eventually("spans are dropped, again and again", TIMEOUT, || match dropped()? {
        3.. => Ok(()),
        few => Err(few.to_string()),
    });
    agent.wait_for_log("cannot export spans to the collector");
    let count_in_log = |text: &str| agent.log().matches(text).count();
    assert_eq!(count_in_log("cannot export spans to the collector"), 1, "{}", agent.log());
    assert!(agent.log().contains("refused"), "{}", agent.log());
    let back = Recorder::start(&addr.to_string());
    eventually("spans arrive", TIMEOUT, || {
        agent.client().get("/v1/catalog/nodes")?;
        if back.spans().is_empty() { Err("none".to_owned()) } else { Ok(()) }
    });
    // The agent logs this after it has the response.
    eventually("the log reports the recovery", TIMEOUT, || {
        if count_in_log("the collector accepts spans again") == 1 {
            Ok(())
        } else {
            Err(agent.log())
        }
    });
}

impl Recorder {
    /// Starts an agent whose traces are configured only by the environment.
    fn agent_with(&self, variables: &str) -> Agent {
        let endpoint = format!("OTEL_EXPORTER_OTLP_ENDPOINT=http://{}", self.addr);
        let before = format!("export {endpoint} OTEL_BSP_SCHEDULE_DELAY=50 {variables}");
        Agent::start(AgentSpec { before, ..AgentSpec::server("one") })
    }

    /// Sends requests to the agent until the collector has `count` exports. Returns the last one.
    fn wait_for_exports(&self, agent: &Agent, count: usize) -> ReceivedRequest {
        eventually("the collector gets spans", TIMEOUT, || {
            agent.client().get("/v1/catalog/nodes")?;
            self.received().get(count - 1).cloned().ok_or_else(|| agent.log())
        })
    }
}

fn dropped_spans(agent: &Agent) -> u64 {
    let metrics = agent.client().get("/metrics").unwrap().text();
    let name = "remora_trace_spans_dropped_total ";
    metrics.lines().find_map(|line| line.strip_prefix(name)).unwrap().parse().unwrap()
}

#[test]
fn the_standard_variables_configure_the_export() {
    let collector = Recorder::start("127.0.0.1:0");
    let agent = collector.agent_with(
        "OTEL_SERVICE_NAME=shop OTEL_RESOURCE_ATTRIBUTES=k8s.pod.name=pod%2C7 \
         OTEL_EXPORTER_OTLP_TRACES_COMPRESSION=gzip OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT=2 \
         OTEL_EXPORTER_OTLP_HEADERS=authorization=Bearer%20a-secret \
         OTEL_EXPORTER_OTLP_TRACES_HEADERS= OTEL_METRICS_EXPORTER=otlp",
    );
    let ReceivedRequest { head, body } = collector.wait_for_exports(&agent, 1);
    for part in ["POST /v1/traces ", "authorization: Bearer a-secret", "content-encoding: gzip"] {
        assert!(head.contains(part), "{part}: {head}");
    }
    let mut message = Vec::new();
    GzDecoder::new(body.as_slice()).read_to_end(&mut message).unwrap();
    let sent = ExportTraceServiceRequest::decode(&*message).unwrap().resource_spans.remove(0);
    let resource = texts(&sent.resource.unwrap().attributes);
    assert_eq!([&*resource["service.name"], &*resource["k8s.pod.name"]], ["shop", "pod,7"]);
    assert_eq!(texts(&sent.scope_spans[0].spans[0].attributes)["http.request.method"], "GE");
    eventually("the log names the unsupported variable", TIMEOUT, || {
        let log = agent.log();
        if log.contains("not supported: OTEL_METRICS_EXPORTER") { Ok(()) } else { Err(log) }
    });
    assert!(!agent.log().contains("a-secret"), "{}", agent.log());
}

#[test]
fn spans_that_the_collector_rejects_are_counted_and_logged_once() {
    // `partial_success { rejected_spans: 1, error_message: "over quota" }`
    let response = b"HTTP/1.1 200 OK\r\nContent-Length: 16\r\n\r\n\n\x0e\x08\x01\x12\x0aover quota";
    let collector = Recorder::responding("127.0.0.1:0", response);
    let mut agent = collector.agent_with("");
    collector.wait_for_exports(&agent, 3);
    assert!(dropped_spans(&agent) >= 2);
    agent.stop();
    assert_eq!(agent.log().matches("over quota").count(), 1, "{}", agent.log());
}

/// The export has no timeout, so whatever waited for it would never end.
#[test]
fn a_stalled_collector_blocks_neither_requests_nor_the_shutdown() {
    let collector = Recorder::responding("127.0.0.1:0", b"");
    let mut agent = collector.agent_with("OTEL_EXPORTER_OTLP_TIMEOUT=0 OTEL_BSP_MAX_QUEUE_SIZE=4");
    collector.wait_for_exports(&agent, 1);
    for _ in 0..20 {
        assert_eq!(agent.client().put("/v1/kv/a", "x").unwrap().status, 200);
    }
    assert!(dropped_spans(&agent) >= 10);
    assert!(agent.stop().success(), "{}", agent.log());
    assert_eq!(collector.received().len(), 1);
}
