//! One request for each route and method of both APIs, and a client that sends any of them.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use serde_json::json;

use remora_testkit::{Client, paths};

const TIMEOUT: Duration = Duration::from_secs(60);
/// An id that nothing has.
const UNKNOWN: &str = "00000000-0000-0000-0000-0000000000ff";

#[derive(Debug, Clone)]
pub struct Sample {
    /// An HTTP method, or `gRPC`.
    pub method: &'static str,
    pub target: String,
    pub body: Vec<u8>,
}

/// A response, without what differs between any two agents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The HTTP status, or the gRPC status.
    pub status: u16,
    pub body: String,
}

fn sample(method: &'static str, target: impl Into<String>, body: impl Into<Vec<u8>>) -> Sample {
    Sample { method, target: target.into(), body: body.into() }
}

/// Returns what may follow the path of a route. Names cover data that the edge holds and lacks.
fn suffixes(path: &str, session: &str) -> Vec<String> {
    let session = [session, UNKNOWN];
    let suffixes: &[&str] = match path {
        "/v1/kv/" => &["web/color", "web/none", "db/password", "?keys", "web/?recurse"],
        "/v1/health/service/" | "/v1/health/checks/" | "/v1/catalog/service/" => {
            &["api", "billing", "BILLING", "b%69lling?passing", "none"]
        }
        "/v1/health/node/" | "/v1/catalog/node/" | "/v1/catalog/node-services/" => {
            &["host-api", "host-billing", "none"]
        }
        "/v1/health/state/" => &["any"],
        "/v1/query/" => &["q-api/execute", "q-billing/execute", "q-billing/explain", UNKNOWN],
        "/v1/session/info/" | "/v1/session/renew/" => &session,
        "/v1/session/node/" => &["server"],
        "/v1/acl/policy/name/" => &["global-management"],
        "/v1/watch" => &["?service=billing&wait=1ms", "?k%65y=web/color&wait=1ms"],
        "/v1/agent/template-data" => {
            &["", "?key=db/password", "?prefix=web/", "?service=billing", "?services"]
        }
        _ if path.ends_with('/') => &[UNKNOWN],
        _ => &[""],
    };
    suffixes.iter().map(|suffix| format!("{path}{suffix}")).collect()
}

/// Reads one of the product's route tables, which `tests/routes.rs` keeps current.
fn exported_routes(name: &str) -> &'static str {
    let path = paths::workspace().join("tests/fixtures/routes").join(name);
    fs::read_to_string(path).unwrap().leak()
}

pub fn consul(session: &str) -> Vec<Sample> {
    let mut samples = Vec::new();
    for route in exported_routes("consul.txt").lines() {
        let (path, methods) = route.split_once(' ').unwrap();
        for method in methods.split(',').filter(|method| *method != "OPTIONS") {
            let body = match (method, path) {
                ("GET" | "DELETE", _) => "",
                (_, "/v1/txn") => r#"[{"KV": {"Verb": "get", "Key": "web/color"}}]"#,
                _ => "{}",
            };
            let targets = suffixes(path, session).into_iter();
            samples.extend(targets.map(|target| sample(method, target, body)));
        }
    }
    samples.push(sample("GET", "/status/keys?search=o", ""));
    samples.push(sample("GET", "/status/locks", ""));
    samples
}

pub fn gateway() -> Vec<Sample> {
    let mut samples = Vec::new();
    for path in exported_routes("gateway.txt").lines() {
        for (prefix, key) in [("v3", "web/color"), ("v3beta", "db/password")] {
            let key = BASE64_STANDARD.encode(key);
            let body = match path {
                "kv/range" => json!({ "key": key }),
                "kv/txn" => json!({ "success": [{ "request_range": { "key": key } }] }),
                "watch" => json!({ "create_request": { "key": key } }),
                "lease/keepalive" | "lease/timetolive" | "kv/lease/timetolive" => {
                    json!({ "ID": 1 })
                }
                _ => json!({}),
            };
            samples.push(sample("POST", format!("/{prefix}/{path}"), body.to_string()));
        }
    }
    samples
}

/// Returns a call of each method that the `.proto` files declare.
pub fn grpc() -> Vec<Sample> {
    let mut samples = Vec::new();
    let files = fs::read_dir(paths::workspace().join("crates/etcd-proto/proto")).unwrap();
    let files = files.map(|file| file.unwrap().path());
    for file in files.filter(|file| file.extension().is_some_and(|kind| kind == "proto")) {
        let mut package = "";
        let mut service = "";
        let text = fs::read_to_string(file).unwrap();
        for line in text.lines() {
            match line.trim().split([' ', ';', '(']).collect::<Vec<_>>()[..] {
                ["package", name, ..] => package = name,
                ["service", name, ..] => service = name,
                ["rpc", method, ..] => {
                    let message: &[u8] = match (service, method) {
                        ("KV", "Range" | "RangeStream") => b"\n\x09web/color",
                        ("Watch", _) => b"\n\x0b\n\x09web/color",
                        _ => b"",
                    };
                    let body = [&[0, 0, 0, 0, message.len() as u8], message].concat();
                    samples.push(sample("gRPC", format!("/{package}.{service}/{method}"), body));
                }
                _ => {}
            }
        }
    }
    assert!(samples.len() > 45, "{samples:?}");
    samples
}

impl Sample {
    /// Returns whether the response never ends by itself.
    fn is_stream(&self) -> bool {
        let ends = ["/watch", "/observe", "/monitor", "/metrics/stream", "/snapshot"];
        ends.iter().any(|end| self.target.to_lowercase().ends_with(end))
    }

    /// Sends the request. Of a stream it returns only the status.
    pub fn send(&self, address: &str, token: &str) -> Outcome {
        if self.method == "gRPC" {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let call = async { tokio::time::timeout(TIMEOUT, self.call(address, token)).await };
            return runtime.unwrap().block_on(call).expect(&self.target);
        }
        if self.is_stream() {
            let mut line = String::new();
            BufReader::new(self.open(address, token)).read_line(&mut line).unwrap();
            return Outcome { status: line[9..12].parse().unwrap(), body: String::new() };
        }
        let client = Client::new(address);
        let client = if token.is_empty() { client } else { client.with_token(token) };
        let response = client.request(self.method, &self.target, Some(&self.body)).unwrap();
        Outcome { status: response.status, body: without_agent_details(&response.text()) }
    }

    /// Sends the request over HTTP/1, and returns the connection.
    pub fn open(&self, address: &str, token: &str) -> TcpStream {
        let Sample { method, target, body } = self;
        let mut head = format!("{method} {target} HTTP/1.1\r\nHost: {address}\r\n");
        if !token.is_empty() {
            head += &format!("Authorization: Bearer {token}\r\n");
        }
        head += &format!("Content-Length: {}\r\n\r\n", body.len());
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.write_all(&[head.as_bytes(), body].concat()).unwrap();
        stream
    }

    async fn call(&self, address: &str, token: &str) -> Outcome {
        let stream = tokio::net::TcpStream::connect(address).await.unwrap();
        let (mut sender, connection) = h2::client::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        let mut request = http::Request::post(format!("http://{address}{}", self.target))
            .header("content-type", "application/grpc");
        if !token.is_empty() {
            request = request.header("token", token);
        }
        let (response, mut body) = sender.send_request(request.body(()).unwrap(), false).unwrap();
        // The agent may reject the call before it has the message.
        let _ = body.send_data(Bytes::from(self.body.clone()), true);
        let (head, mut body) = response.await.unwrap().into_parts();
        let mut status = head.headers;
        if status.contains_key("grpc-status") {
            let has_data = matches!(body.data().await, Some(Ok(_)));
            assert!(!has_data, "{}: a status in the headers ends the call", self.target);
        } else {
            if let Some(Ok(_)) = body.data().await {
                return Outcome { status: 0, body: String::new() };
            }
            status = body.trailers().await.unwrap().unwrap();
        }
        let text = |name| status.get(name).map_or("", |value| value.to_str().unwrap()).to_owned();
        Outcome { status: text("grpc-status").parse().unwrap(), body: text("grpc-message") }
    }
}

/// Removes the id of the responding agent, and what changes with time or with any write.
fn without_agent_details(body: &str) -> String {
    let varying = r#""(member_id|LastContact|TTL|raft_term)":("[^"]*"|\d+)|\nid: .*"#;
    static PATTERN: std::sync::OnceLock<regex::Regex> = std::sync::OnceLock::new();
    PATTERN.get_or_init(|| regex::Regex::new(varying).unwrap()).replace_all(body, "").into_owned()
}
