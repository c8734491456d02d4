//! Streams of etcd's JSON gateway over HTTP/1: one chunk per response, and requests that arrive
//! while the stream is open.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use remora_testkit::{Agent, Cluster, eventually};

use crate::audit::lines;
use crate::edge_policies::RestrictedCluster;
use crate::limits;
use crate::planned_work::{start_restricted_edge, wait_for_startup_probe};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A call whose request and response are both chunked.
struct Stream {
    socket: BufReader<TcpStream>,
    has_head: bool,
}

impl Stream {
    fn open(agent: &Agent, token: &str, path: &str) -> Stream {
        let mut socket = TcpStream::connect(agent.spec.loopback.http()).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        let headers = format!("Authorization: {token}\r\nTransfer-Encoding: chunked");
        write!(socket, "POST /v3/{path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n\r\n").unwrap();
        Stream { socket: BufReader::new(socket), has_head: false }
    }

    /// Sends one chunk. An empty one ends the request.
    fn send(&mut self, chunk: &str) {
        write!(self.socket.get_mut(), "{:x}\r\n{chunk}\r\n", chunk.len()).unwrap();
    }

    fn watch(&mut self, key: &str) -> Value {
        self.send(&json!({ "create_request": { "key": base64(key) } }).to_string());
        self.next().unwrap()["result"].clone()
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        assert!(self.socket.read_line(&mut line).unwrap() > 0, "the response is cut off");
        line.trim_end().to_owned()
    }

    /// Parses the next chunk by itself, as etcd3gw does.
    fn next(&mut self) -> Option<Value> {
        while !self.has_head {
            self.has_head = self.line().is_empty();
        }
        let mut chunk = vec![0; usize::from_str_radix(&self.line(), 16).unwrap()];
        self.socket.read_exact(&mut chunk).unwrap();
        assert_eq!(self.line(), "");
        (!chunk.is_empty()).then(|| serde_json::from_slice(&chunk).unwrap())
    }
}

fn base64(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

fn call(agents: &RestrictedCluster, path: &str, request: &Value) -> Value {
    let answer = agents.manager().post(&format!("/v3/{path}"), request.to_string()).unwrap();
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.json()
}

#[test]
fn each_response_is_one_chunk() {
    let agents = RestrictedCluster::start_with(|spec| spec);
    call(&agents, "lease/grant", &json!({ "ID": 7, "TTL": 3600 }));
    let name = base64("web/election");
    let elected = call(&agents, "election/campaign", &json!({ "name": name, "lease": 7 }));
    for agent in [&agents.server, &agents.edge] {
        let mut watch = Stream::open(agent, &agents.app, "watch");
        assert_eq!(watch.watch("web/large")["created"], true);
        let mut observe = Stream::open(agent, &agents.app, "election/observe");
        observe.send(&json!({ "name": name }).to_string());
        observe.send("");
        assert!(observe.next().unwrap()["result"]["kv"].is_object());
        for len in [1, limits::RESPONSE_CHUNK, limits::RESPONSE_SMALL, limits::KV_VALUE, 2] {
            let value = base64(&"v".repeat(len));
            call(&agents, "kv/put", &json!({ "key": base64("web/large"), "value": value }));
            assert!(watch.next().unwrap()["result"]["events"][0]["kv"]["value"] == value, "{len}");
            let proclamation = json!({ "leader": elected["leader"], "value": value });
            call(&agents, "election/proclaim", &proclamation);
            assert!(observe.next().unwrap()["result"]["kv"]["value"] == value, "{len}");
        }
    }
}

#[test]
fn each_request_is_answered_while_the_body_is_open() {
    let agents = RestrictedCluster::start_with(|spec| spec);
    call(&agents, "lease/grant", &json!({ "ID": 7, "TTL": 3600 }));
    for agent in [&agents.server, &agents.edge] {
        let mut keep_alive = Stream::open(agent, &agents.app, "lease/keepalive");
        for chunks in [&[r#"{"ID":7}"#][..], &["\n", r#"{"ID""#, ":7}"]] {
            chunks.iter().for_each(|chunk| keep_alive.send(chunk));
            assert_eq!(keep_alive.next().unwrap()["result"]["TTL"], "3600");
        }
        keep_alive.send("");
        assert_eq!(keep_alive.next(), None);

        let mut watch = Stream::open(agent, &agents.app, "watch");
        assert_eq!(watch.watch("web/a")["created"], true);
        assert_eq!(watch.watch("web/b")["watch_id"], "1");
        watch.send(r#"{"cancel_request":{"watch_id":1}}"#);
        assert_eq!(watch.next().unwrap()["result"]["canceled"], true);
    }
}

#[test]
fn forwarded_streams_continue_through_a_restart_of_each_server() {
    let acls = "acl: { enabled: true, default_policy: allow }";
    let mut cluster = Cluster::with(3, |_, spec| spec.with(acls));
    let (edge, token) = start_restricted_edge(&cluster);
    let client = edge.client().with_token(&token);
    let call = |path: &str, body: Value| client.post(path, body.to_string()).unwrap().json();
    call("/v3/lease/grant", json!({ "ID": 7, "TTL": 3600 }));
    let name = base64("election");
    let leader =
        call("/v3/election/campaign", json!({ "name": name, "lease": 7 }))["leader"].clone();
    let [mut watch, mut keep_alive, mut observe] =
        ["watch", "lease/keepalive", "election/observe"].map(|it| Stream::open(&edge, &token, it));
    for key in ["a", "b"] {
        assert_eq!(watch.watch(key)["created"], true);
    }
    observe.send(&json!({ "name": name }).to_string());
    observe.send("");
    assert!(observe.next().unwrap()["result"]["kv"].is_object());

    for server in &mut cluster.servers {
        // The watches are idle while their last revision is compacted.
        let puts = [(); 3].map(|()| call("/v3/kv/put", json!({ "key": base64("other") })));
        let revision = &puts[2]["header"]["revision"];
        call("/v3/kv/compaction", json!({ "revision": revision }));
        assert!(server.stop().success());
        watch.send(r#"{"progress_request":{}}"#);
        assert_eq!(watch.next().unwrap()["result"]["header"]["revision"], *revision);
        let value = base64(&server.spec.name);
        for (key, id) in [("a", Value::Null), ("b", json!("1"))] {
            call("/v3/kv/put", json!({ "key": base64(key), "value": value }));
            let result = &watch.next().unwrap()["result"];
            assert_eq!(result["watch_id"], id, "{result}");
            assert_eq!(result["events"][0]["kv"]["value"], value, "{result}");
        }
        keep_alive.send(r#"{"ID":7}"#);
        assert_eq!(keep_alive.next().unwrap()["result"]["TTL"], "3600");
        call("/v3/election/proclaim", json!({ "leader": leader, "value": value }));
        assert_eq!(observe.next().unwrap()["result"]["kv"]["value"], value);
        server.start_again();
        wait_for_startup_probe(server, "ok");
    }
}

#[test]
fn an_edge_audits_each_watch_and_reports_the_loss_of_its_server() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("audit.log");
    let mut agents = RestrictedCluster::start_with(|mut spec| {
        if !spec.server {
            let listen = spec.loopback.http();
            spec.http = format!("listen: [\"{listen}\"], audit_log: {}", log.display());
        }
        spec
    });
    let mut watch = Stream::open(&agents.edge, &agents.app, "watch");
    for key in ["web/a", "db/password", "web/b"] {
        assert_eq!(watch.watch(key)["created"], true);
    }
    let expected = json!([[["web/a"], true], [["db/password"], false], [["web/b"], true]]);
    eventually("the edge logs three watches", TIMEOUT, || {
        let watches = lines(&log).into_iter().filter(|line| line["path"] == "/v3/watch");
        let logged: Value = watches.map(|line| json!([line["keys"], line["allowed"]])).collect();
        if logged == expected { Ok(()) } else { Err(logged.to_string()) }
    });

    agents.server.kill();
    assert_eq!(watch.next().unwrap()["error"]["code"], 14);
    assert_eq!(watch.next(), None);
}
