//! etcd's `hasleader` metadata: every stream ends when its agent has lost the leader.

use std::io::{BufRead as _, BufReader, Lines};
use std::process::{ChildStdout, Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use remora_testkit::{Agent, AgentSpec, Cluster, Process, eventually};

const WATCH: (&str, &str) = ("watch", r#"{"create_request":{"key":"YQ=="}}"#);
const OBSERVE: (&str, &str) = ("election/observe", r#"{"name":"ZQ=="}"#);

/// A stream of the JSON gateway, read by curl.
struct Stream {
    _curl: Process,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Stream {
    fn open(agent: &Agent, (path, body): (&str, &str), needs_leader: bool) -> Stream {
        let url = format!("http://{}/v3/{path}", agent.spec.loopback.http());
        let header = format!("Grpc-Metadata-Hasleader: {needs_leader}");
        let mut command = Command::new("curl");
        command.args(["-sN", "--max-time", "120", "-H", &header, "-d", body, &url]);
        let mut curl = Process::spawn(command.stdout(Stdio::piped()));
        let lines = BufReader::new(curl.stdout.take().unwrap()).lines();
        Stream { _curl: curl, lines }
    }

    fn established(mut self) -> Stream {
        let first = self.next().unwrap();
        assert!(first["result"].is_object(), "{first}");
        self
    }

    fn next(&mut self) -> Option<Value> {
        self.lines.next().map(|line| serde_json::from_str(&line.unwrap()).unwrap())
    }

    fn assert_ends_without_a_leader(mut self) {
        let last = self.next().expect("an error");
        assert_eq!(last["error"]["code"], 14, "{last}");
        assert_eq!(last["error"]["message"], "etcdserver: no leader");
        assert_eq!(self.next(), None);
    }
}

#[test]
#[ignore = "needs curl"]
fn streams_of_the_gateway_end_without_a_leader_only_on_request() {
    let cluster = Cluster::of(3);
    let edge = Agent::start(AgentSpec::edge("edge", cluster.peers()));
    let [server, others @ ..] = cluster.servers.as_slice() else { unreachable!() };
    for (path, body) in [
        ("/v3/lease/grant", r#"{"ID":7,"TTL":3600}"#),
        ("/v3/election/campaign", r#"{"name":"ZQ==","lease":7}"#),
    ] {
        assert_eq!(server.client().post(path, body).unwrap().status, 200);
    }
    let mut patient = Stream::open(server, WATCH, false).established();
    let mut demanding = Vec::new();
    for agent in [server, &edge] {
        demanding
            .extend([WATCH, OBSERVE].map(|call| Stream::open(agent, call, true).established()));
    }

    others.iter().for_each(Agent::pause);
    demanding.into_iter().for_each(Stream::assert_ends_without_a_leader);
    for call in [WATCH, OBSERVE] {
        Stream::open(server, call, true).assert_ends_without_a_leader();
    }

    others.iter().for_each(Agent::resume);
    eventually("the cluster accepts writes again", Duration::from_secs(60), || {
        let written = server.client().put("/v1/kv/a", "")?;
        if written.status == 200 { Ok(()) } else { Err(written.text()) }
    });
    assert_eq!(patient.next().unwrap()["result"]["events"][0]["kv"]["key"], "YQ==");
}
