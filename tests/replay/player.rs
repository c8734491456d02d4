//! Plays a block: sends its request, and writes the answer as a block.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Instant;

use serde_json::{Value, json};

use remora_testkit::exchange::{Exchange, QUIET, Request, TIMEOUT};
use remora_testkit::{Agent, Cluster, eventually};

use super::abridge::shorten;
use super::body::{base64, bytes, raw_request};
use super::mask::Mask;
use super::setup::{self, SetupStep};
use super::transcript::{Block, answers};

/// Number of concurrent clients that write many keys.
const CLIENTS: usize = 32;

/// Replays blocks against its own agents, and keeps what later blocks need.
pub struct Player {
    servers: Vec<Server>,
    blocks: HashMap<String, Block>,
    /// Clients in the background, by the block that contains their answer.
    waiting: HashMap<String, JoinHandle<Block>>,
    pub recorded: Mask,
    pub answered: Mask,
}

struct Server {
    /// The server's name in the transcript.
    label: Option<String>,
    agent: Agent,
}

/// Starts three servers, and labels the leader and its followers.
fn start_cluster() -> Vec<Server> {
    let cluster = Cluster::with(3, |_, spec| setup::advertised(spec));
    let leader = cluster.leader();
    let mut followers = ["follower1", "follower2"].into_iter();
    let servers = cluster.servers.into_iter().enumerate().map(|(i, agent)| {
        let label = if i == leader { "leader" } else { followers.next().unwrap() };
        Server { label: Some(label.to_owned()), agent }
    });
    servers.collect()
}

impl Player {
    pub fn start(topic: &str, blocks: &[Block]) -> Player {
        let servers = match topic {
            "cluster3" => start_cluster(),
            _ => vec![Server { label: None, agent: Agent::start(setup::spec(topic)) }],
        };
        Player {
            servers,
            blocks: blocks.iter().map(|block| (block.id.clone(), block.clone())).collect(),
            waiting: HashMap::new(),
            recorded: Mask::new(blocks),
            answered: Mask::new(blocks),
        }
    }

    fn address(&self, server: Option<&str>) -> SocketAddr {
        let found = self.servers.iter().find(|known| known.label.as_deref() == server);
        found.unwrap().agent.spec.loopback.http().parse().unwrap()
    }

    /// Replays a block, and returns it with the new answer.
    pub fn play(&mut self, block: &Block) -> Block {
        setup::before(&block.id).into_iter().for_each(|step| self.set_up(step));
        let answered = match self.waiting.remove(&block.id) {
            Some(waiting) => waiting.join().unwrap(),
            None if block.is_raw() => self.raw(block),
            None if block.is_stream() => self.stream(block),
            None => {
                let request = self.translated(block);
                let settle = || {
                    let steps = setup::before_disconnect(&block.id);
                    steps.into_iter().for_each(|step| self.set_up_shared(step));
                };
                call(self.address(block.server.as_deref()), &request, settle)
            }
        };
        setup::after(&block.id).into_iter().for_each(|step| self.set_up(step));
        answered
    }

    fn translated(&self, block: &Block) -> Block {
        let translate = |text: &str| self.recorded.translate(text, &self.answered);
        let headers = block.headers.iter();
        Block {
            headers: headers.map(|(name, value)| (name.clone(), translate(value))).collect(),
            body: block.body.as_deref().map(translate),
            ..block.clone()
        }
    }

    fn set_up(&mut self, step: SetupStep) {
        match step {
            SetupStep::Spawn(id) => {
                let request = self.translated(&self.blocks[id]);
                let address = self.address(None);
                let client = std::thread::spawn(move || call(address, &request, || {}));
                self.waiting.insert(id.to_owned(), client);
            }
            step => self.set_up_shared(step),
        }
    }

    fn set_up_shared(&self, step: SetupStep) {
        match step {
            SetupStep::Post(path, body) => drop(self.post(path, &body)),
            SetupStep::WaitForKeys(prefix, count) => {
                let mut end = prefix.as_bytes().to_vec();
                *end.last_mut().unwrap() += 1;
                let body = json!({"key": base64(prefix), "range_end": base64(end)});
                eventually(&format!("{prefix} has {count} keys"), TIMEOUT, || {
                    let (_, answer) = self.post("/v3/kv/range", &body);
                    let keys = answer["kvs"].as_array().map_or(0, Vec::len);
                    if keys == count { Ok(()) } else { Err(answer.to_string()) }
                });
            }
            SetupStep::WaitForLeader(label) => {
                let address = self.address(Some(label));
                eventually(&format!("{label} leads"), TIMEOUT, || {
                    let (_, answer) = post(address, "/v3/maintenance/status", b"{}", &[]);
                    let leads = answer["leader"] == answer["header"]["member_id"];
                    if leads { Ok(()) } else { Err(answer.to_string()) }
                });
            }
            SetupStep::Put(keys) => {
                assert_eq!(self.put_until_refused(&keys), keys.len(), "some key was refused");
            }
            SetupStep::Fill(keys) => {
                assert!(self.put_until_refused(&keys) < keys.len(), "nothing has filled it");
            }
            SetupStep::Spawn(_) => unreachable!("needs a client of its own"),
        }
    }

    /// Writes keys with many concurrent clients until one write is rejected. Returns the number of
    /// written keys.
    fn put_until_refused(&self, keys: &[Value]) -> usize {
        let (next, full) = (AtomicUsize::new(0), AtomicBool::new(false));
        let put = || {
            let mut done = 0;
            while !full.load(Ordering::Relaxed) {
                let Some(key) = keys.get(next.fetch_add(1, Ordering::Relaxed)) else { break };
                match self.post("/v3/kv/put", key).0 {
                    200 => done += 1,
                    _ => full.store(true, Ordering::Relaxed),
                }
            }
            done
        };
        std::thread::scope(|scope| {
            let clients: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(put)).collect();
            clients.into_iter().map(|client| client.join().unwrap()).sum()
        })
    }

    fn post(&self, path: &str, body: &Value) -> (u16, Value) {
        post(self.address(None), path, body.to_string().as_bytes(), &[])
    }

    /// Replays a stream: its messages, and the requests between them, in the order of the
    /// transcript. Awaits as many messages as were recorded.
    fn stream(&self, block: &Block) -> Block {
        let request = self.translated(block);
        let address = self.address(block.server.as_deref());
        let body = bytes(request.body.as_deref().unwrap_or_default());
        let mut stream = Exchange::send(
            address,
            &Request {
                method: &request.method,
                path: &request.path,
                headers: &request.headers,
                body: Some(&body),
                open: request.left_open,
            },
        );
        let mut answer: Vec<String> = Vec::new();
        let mut taken = 0;
        let steps = block.answer.split_inclusive(|line| line.starts_with("~ "));
        for step in steps {
            let (action, messages) = match step.split_last() {
                Some((last, before)) if last.starts_with("~ ") => (Some(last), before),
                _ => (None, step),
            };
            let until = Instant::now() + TIMEOUT;
            while stream.lines(taken).0.len() < messages.len() && stream.read(until) {}
            let (lines, next) = stream.lines(taken);
            answer.extend(lines);
            taken = next;
            if let Some(action) = action {
                answer.push(self.run_action(address, &mut stream, action, &request.headers));
            }
        }
        let closes = block.end.starts_with("messages") && block.end.contains("closed");
        let mut until = Instant::now() + if closes { TIMEOUT } else { QUIET };
        while !stream.ended && stream.read(until) {
            if !closes {
                until = Instant::now() + QUIET;
            }
        }
        answer.extend(stream.lines(taken).0);
        let answer: Vec<String> = answer.iter().map(|line| shorten(block, line)).collect();
        let messages = answer.iter().filter(|line| !line.starts_with("~ ")).count();
        let state = if stream.ended { "closed" } else { "open" };
        let words = block.end.split(' ').skip(3).map(|word| format!(" {word}"));
        let end = format!("messages {messages} {state}{}", words.collect::<String>());
        let (status, answer_headers) = match &stream.head {
            Some(head) => (head.status.to_string(), head.headers.clone()),
            None => ("none".to_owned(), Vec::new()),
        };
        Block { status, answer_headers, answer, end, ..block.clone() }
    }

    /// Runs a request of another client while the stream is open. A wait ends once the expected
    /// message has arrived.
    fn run_action(
        &self,
        address: SocketAddr,
        stream: &mut Exchange,
        action: &str,
        headers: &[(String, String)],
    ) -> String {
        if let Some(message) = action.strip_prefix("~ send ") {
            stream.send_chunk(message.as_bytes());
        } else if let Some(call) = action.strip_prefix("~ POST ") {
            let (request, _) = call.rsplit_once(" -> ").unwrap();
            let (path, body) = request.split_once(' ').unwrap();
            let body = self.recorded.translate(body, &self.answered);
            let (status, _) = post(address, path, body.as_bytes(), headers);
            return format!("~ POST {request} -> {status}");
        }
        action.to_owned()
    }

    /// Sends bytes on a raw connection. Returns the whole answer, except for dates and lengths.
    fn raw(&self, block: &Block) -> Block {
        let bytes = raw_request(block.body.as_deref().unwrap_or_default());
        let mut connection = Exchange::connect_raw(self.address(None), bytes.as_bytes());
        let expected = block.answer.join("\n");
        let count_responses = |text: &str| text.matches("HTTP/1.").count();
        let closes = expected.ends_with("<connection closed>");
        let mut until = Instant::now() + TIMEOUT;
        while connection.read_raw(until) {
            let received = count_responses(&String::from_utf8_lossy(connection.raw()));
            if !closes && received >= count_responses(&expected) {
                until = Instant::now() + QUIET;
            }
        }
        let received = String::from_utf8_lossy(connection.raw()).replace("\r\n", "\n");
        let state = if connection.closed { "closed" } else { "open" };
        let answer = answers(&format!("{received}\n<connection {state}>"));
        Block { answer, ..block.clone() }
    }
}

/// Sends one request. If the transcript has no answer, the client runs `settle`, waits for a while
/// and disconnects.
fn call(address: SocketAddr, block: &Block, settle: impl FnOnce()) -> Block {
    let body = block.body.as_deref().map(bytes);
    let mut exchange = Exchange::send(
        address,
        &Request {
            method: &block.method,
            path: &block.path,
            headers: &block.headers,
            body: body.as_deref(),
            open: false,
        },
    );
    let timeout = if block.status == "timeout" { QUIET } else { TIMEOUT };
    settle();
    let finished = exchange.finish(timeout);
    exchange.disconnect();
    let blank = Block { answer_headers: Vec::new(), answer: Vec::new(), ..block.clone() };
    let Some(head) = exchange.head.as_ref().filter(|_| finished.is_ok()) else {
        let status = finished.err().unwrap_or("closed").to_owned();
        return Block { status, end: "bytes 0".to_owned(), ..blank };
    };
    let text = String::from_utf8_lossy(&exchange.body);
    let lines = text.strip_suffix('\n').unwrap_or(&text).split('\n');
    let answer = match text.is_empty() {
        true => Vec::new(),
        false => lines.map(|line| shorten(block, line)).collect(),
    };
    let end = match block.is_abridged() {
        true => "abridged".to_owned(),
        false => format!("bytes {}", exchange.body.len()),
    };
    let (status, answer_headers) = (head.status.to_string(), head.headers.clone());
    Block { status, answer_headers, answer, end, ..blank }
}

fn post(
    address: SocketAddr,
    path: &str,
    body: &[u8],
    headers: &[(String, String)],
) -> (u16, Value) {
    let body = Some(body);
    let request = Request { method: "POST", path, headers, body, open: false };
    let mut exchange = Exchange::send(address, &request);
    exchange.finish(TIMEOUT).unwrap();
    let status = exchange.head.as_ref().map_or(0, |head| head.status);
    (status, serde_json::from_slice(&exchange.body).unwrap_or_default())
}
