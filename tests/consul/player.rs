//! Plays a block: sends its request, runs its set-up, and reports differences.

use std::collections::HashMap;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use remora_testkit::record;

use super::agent_group::{AgentGroup, LOOPBACK};
use super::body::bytes;
use super::facts::{self, WaitResult};
use super::http::{self, Raw, Request};
use super::id_map::IdMap;
use super::live;
use super::mask;
use super::rules::Expected;
use super::setup::{Action, Setup, SetupRequest};
use super::transcript::{Answer, Block};
use super::{dns, sections};

/// Timeout of a response that has to come, even on a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Total time in which earlier writes have to become visible.
const SETTLE_TIME: Duration = Duration::from_secs(30);
/// Timeouts of the set-up's `until` lines, for Remora and for a real Consul.
const UNTIL_TIMEOUT: Duration = Duration::from_secs(60);
const UNTIL_TIMEOUT_CONSUL: Duration = Duration::from_secs(150);
/// Minimum time for which a query blocks before the set-up writes.
const QUIET: Duration = Duration::from_millis(100);
/// Time after which a missing response is accepted as missing.
const SILENCE: Duration = Duration::from_secs(1);
/// Consul's gossip ports, within a datacenter and between datacenters. Remora's agents use a single
/// port for peers.
const PORTS: [&str; 2] = ["/join/127.0.0.1:18503", "/join/127.0.0.1:18504"];
const PEERS: &str = "/join/127.0.0.1:18502";
const STEP: Duration = Duration::from_millis(50);

/// Replays blocks against its own agents, and keeps what later blocks need.
pub struct Player {
    pub agent_group: AgentGroup,
    pub waited: WaitResult,
    /// Response to the blocking query that waited while a snapshot was restored, and the index
    /// before.
    pub restored: Option<Raw>,
    pub before_restore: i64,
    setup: Setup,
    names: IdMap,
    /// Until this time, earlier writes may not be visible yet.
    settles_until: Option<Instant>,
    /// When the current block's request was sent. A TTL that it or the set-up after it creates
    /// starts later.
    block_began: Instant,
    archive: Vec<u8>,
}

impl Player {
    /// Starts Remora's agents, or those of Consul if its program is given.
    pub fn start(profile: &str, consul: Option<PathBuf>) -> Player {
        Player {
            agent_group: AgentGroup::start(profile, consul),
            waited: WaitResult::default(),
            restored: None,
            before_restore: 0,
            setup: Setup::default(),
            names: IdMap::default(),
            settles_until: None,
            block_began: Instant::now(),
            archive: Vec::new(),
        }
    }

    pub fn topic(&mut self, topic: &str) {
        self.setup = Setup::of(topic);
    }

    /// Replays a block. Returns the differences from the expected answer, if there are any.
    pub fn play(&mut self, expected: &Expected) -> Option<String> {
        let block = &expected.block;
        if !self.agent_group.has(block.agent.as_deref()) {
            let same = expected.any || block.answer.status == "nobody to ask";
            return (!same).then(|| format!("--- {}: nobody to ask\n", block.id));
        }
        let (_, difference, raw) = self.ask_and_compare(expected);
        let mut text = difference.unwrap_or_default();
        for (name, wanted) in &block.answer.facts {
            let found = facts::derive_fact(self, block, raw.as_ref(), name);
            if found != *wanted {
                text += &format!("--- {}: {name}\n  - {wanted}\n  + {found}\n", block.id);
            }
        }
        (!text.is_empty()).then_some(text)
    }

    /// Replays a block against a real Consul, and returns it with the new answer. An answer without
    /// relevant differences stays as recorded.
    pub fn record_again(&mut self, block: &Block) -> Block {
        if !self.agent_group.has(block.agent.as_deref()) {
            return block.clone();
        }
        let (answered, difference, raw) = self.ask_and_compare(&live::without_rules(block));
        let mut updated = match difference {
            Some(_) => {
                live::with_live_answer(block, &self.with_recorded_address(answered), &self.names)
            }
            None => block.clone(),
        };
        for (name, known) in &mut updated.answer.facts {
            *known = facts::derive_fact(self, block, raw.as_ref(), name);
        }
        updated
    }

    /// Sends a block's request, runs the set-up around it, and compares the answer.
    fn ask_and_compare(&mut self, expected: &Expected) -> (Answer, Option<String>, Option<Raw>) {
        let block = &expected.block;
        let number = block.number();
        let writes = !(block.asked.starts_with("GET ") || block.is_dns());
        self.run_actions(self.setup.before.get(&number).cloned());
        self.settles_until = self.settles_until.filter(|_| !writes);
        self.block_began = Instant::now();
        let result = loop {
            let (answered, raw) = self.ask(block);
            let difference = self.difference(expected, answered.clone());
            let again = self.settles_until.is_some_and(|until| Instant::now() < until);
            if difference.is_none() || !again {
                break (answered, difference, raw);
            }
            thread::sleep(STEP);
        };
        self.run_actions(self.setup.after.get(&number).cloned());
        result
    }

    fn difference(&mut self, expected: &Expected, answered: Answer) -> Option<String> {
        let block = &expected.block;
        let code = |status: &str| match block.is_dns() || status.starts_with('0') {
            true => status.to_owned(),
            false => status.split(' ').next().unwrap_or_default().to_owned(),
        };
        let mut wanted = block.clone();
        wanted.answer.status = code(&block.answer.status);
        let word = |status: &str| status.split(' ').next().unwrap_or_default().to_owned();
        if expected.any && word(&answered.status) == word(&wanted.answer.status) {
            return None;
        }
        let ours = Block { answer: self.with_recorded_address(answered), ..wanted.clone() };
        if let Some(most) = expected.fits {
            wanted.answer = sections::trimmed(&wanted.answer, &ours.answer, most);
        }
        let (left, right) = mask::lines(&wanted, &ours, &mut self.names);
        record::difference(&format!("{} {} {}", block.id, block.title, block.asked), &left, &right)
    }

    /// Replaces this machine's address in an answer by the recorded one.
    fn with_recorded_address(&self, mut answer: Answer) -> Answer {
        let [a, b, c, d] = self.agent_group.ip.0.octets();
        let pairs = [
            (format!("{a}.{b}.{c}.{d}"), LOOPBACK),
            (format!("{d}.{c}.{b}.{a}.in-addr"), "1.0.0.127.in-addr"),
            (format!("{a:02x}{b:02x}{c:02x}{d:02x}.addr"), "7f000001.addr"),
        ];
        let recorded = |text: &str| {
            let replace = |text: String, (here, there): &(String, &str)| text.replace(here, there);
            pairs.iter().fold(text.to_owned(), replace)
        };
        answer.body = recorded(&answer.body);
        for (_, value) in &mut answer.headers {
            *value = recorded(value);
        }
        answer
    }

    /// Replaces addresses and ids in a recorded request by those of this run.
    fn translate_ids(&mut self, text: &str) -> String {
        let [a, b, c, d] = self.agent_group.ip.0.octets();
        let peers = PORTS.iter().fold(text.to_owned(), |text, port| text.replace(port, PEERS));
        let text = peers.replace(LOOPBACK, &self.agent_group.ip.0.to_string());
        let text = text.replace("1.0.0.127.in-addr", &format!("{d}.{c}.{b}.{a}.in-addr"));
        let text = text.replace("7f000001.addr", &format!("{a:02x}{b:02x}{c:02x}{d:02x}.addr"));
        self.names.translate_ids(&text)
    }

    fn translated(&mut self, block: &Block) -> Block {
        let mut ours = block.clone();
        ours.asked = self.translate_ids(&block.asked);
        ours.body = block.body.as_deref().map(|body| self.translate_ids(body));
        for (_, value) in &mut ours.headers {
            *value = self.translate_ids(value);
        }
        if block.is("idx") || block.is("hash") {
            if block.answer.how.is_some() {
                self.learn_index(block, &ours);
            }
            ours.asked = self.names.to_our_numbers(&ours.asked);
            ours.body = ours.body.as_deref().map(|body| self.names.to_our_numbers(body));
        }
        ours
    }

    /// Learns the index for a blocking query, which is the current one of the same query without an
    /// index. An index from the future is 100,000 higher.
    fn learn_index(&mut self, recorded: &Block, ours: &Block) {
        let asked = recorded.asked.split(['?', '&']).find_map(|part| part.strip_prefix("index="));
        let Some(asked) = asked.filter(|index| *index != "1") else { return };
        let path = ours.asked.split_once(' ').unwrap().1;
        let (path, queries) = path.split_once('?').unwrap();
        let kept = queries
            .split('&')
            .filter(|query| !query.starts_with("index=") && !query.starts_with("wait="));
        let kept: Vec<&str> = kept.collect();
        let index = self.index_of(&format!("{path}?{}", kept.join("&")));
        let future = if recorded.title.contains("from the future") { 100_000 } else { 0 };
        self.names.learn_number(asked, &(index + future).to_string());
    }

    /// Returns the index that this run's request contained.
    pub fn asked_index(&self, block: &Block) -> String {
        let asked = self.names.to_our_numbers(&block.asked);
        let index = asked.split(['?', '&']).find_map(|part| part.strip_prefix("index="));
        index.unwrap_or("0").to_owned()
    }

    fn ask(&mut self, block: &Block) -> (Answer, Option<Raw>) {
        let mut ours = self.translated(block);
        if block.is_dns() {
            let to = self.agent_group.dns(block.agent.as_deref());
            let timeout = match block.answer.status.as_str() {
                "no answer" => Duration::from_millis(300),
                _ => Duration::from_secs(20),
            };
            return (dns::ask(to, &ours.asked, timeout), None);
        }
        let archive = self.archive_of(block);
        let to = self.agent_group.http(block.agent.as_deref());
        let (mut answer, raw) = match &block.answer.how {
            Some(how) => {
                ours.asked = with_wait(&ours.asked, wait_for(block, how));
                self.blocking_query(block, &ours)
            }
            None if archive.is_some() => self.restore(block, &ours, &archive.unwrap()),
            None if block.answer.status.starts_with("0 no answer") => http::ask(to, &ours, SILENCE),
            None => http::ask(to, &ours, TIMEOUT),
        };
        if let (Some(raw), true) = (&raw, block.asked == "GET /v1/snapshot") {
            self.archive.clone_from(&raw.body);
        }
        let hash = |headers: &[(String, String)]| {
            let mut found = headers.iter();
            let is_it = |name: &str| name.eq_ignore_ascii_case("x-consul-contenthash");
            found.find(|(name, _)| is_it(name)).map(|(_, value)| value.clone())
        };
        if let (Some(recorded), Some(ours)) = (hash(&block.answer.headers), hash(&answer.headers)) {
            self.names.learn_number(&recorded, &ours);
        }
        if answer.status.starts_with("0 no answer") && block.answer.status.starts_with("0 no ans") {
            answer.status.clone_from(&block.answer.status);
        }
        (answer, raw)
    }

    /// Returns the bytes for a placeholder of the snapshot archive, whose contents only this run
    /// has.
    fn archive_of(&self, block: &Block) -> Option<Vec<u8>> {
        match block.body.as_deref() {
            Some("(the archive)") => Some(self.archive.clone()),
            Some("(half of the archive)") => Some(self.archive[..self.archive.len() / 2].to_vec()),
            _ => None,
        }
    }

    /// Restores a snapshot while a blocking query waits.
    fn restore(&mut self, block: &Block, ours: &Block, archive: &[u8]) -> (Answer, Option<Raw>) {
        let to = self.agent_group.http(None);
        let index = self.index_of("/v1/kv/after");
        self.before_restore = i64::try_from(index).unwrap();
        let asked = format!("GET /v1/kv/after?index={index}&wait=15s");
        let query = Block { asked, ..Block::default() };
        let blocking_query = thread::spawn(move || http::ask(to, &query, TIMEOUT).1);
        self.let_query_block();
        let (method, path) = ours.asked.split_once(' ').unwrap();
        let raw = self.raw(method, path, Some(archive), TIMEOUT);
        if block.body.as_deref() == Some("(the archive)") {
            self.restored = blocking_query.join().unwrap();
        }
        match raw {
            Ok(raw) => {
                let (status, headers) = (raw.status.to_string(), raw.headers.clone());
                let body = raw.text();
                (Answer { status, headers, body, ..Answer::default() }, Some(raw))
            }
            Err(status) => (Answer { status, ..Answer::default() }, None),
        }
    }

    /// Gives a query that was just sent the time to block, which no API shows. A read that is sent
    /// later takes as long as the query needs on a busy machine.
    fn let_query_block(&self) {
        thread::sleep(QUIET);
        self.get("/v1/session/list");
    }

    /// Sends a blocking query. The answer includes how it returned.
    fn blocking_query(&mut self, block: &Block, ours: &Block) -> (Answer, Option<Raw>) {
        let to = self.agent_group.http(block.agent.as_deref());
        let asked = ours.clone();
        let client = thread::spawn(move || http::ask(to, &asked, TIMEOUT));
        let writes = self.setup.during.get(&block.number()).cloned();
        if writes.is_some() {
            self.let_query_block();
        }
        let is_unprompted = writes.is_none() || client.is_finished();
        self.run_actions(writes);
        let (mut answer, raw) = client.join().unwrap();
        let took = raw.as_ref().map_or(TIMEOUT, |raw| raw.took);
        let how = match () {
            () if took + STEP >= wait_of(&ours.asked) => "when the wait ran out",
            () if is_unprompted => "at once",
            () => "woken by the write",
        };
        answer.how = Some(how.to_owned());
        (answer, raw)
    }

    fn run_actions(&mut self, actions: Option<Vec<Action>>) {
        for action in actions.into_iter().flatten() {
            match action {
                Action::Request(setup) => self.send_setup_request(&setup),
                Action::Until(setup, text, shows) => {
                    let path = self.translate_ids(&setup.path);
                    self.waited = self.until(&path, &text, shows);
                }
                Action::Settle => self.settles_until = Some(Instant::now() + SETTLE_TIME),
                Action::Kill(agent) => self.agent_group.kill(&agent),
            }
        }
    }

    fn send_setup_request(&mut self, setup: &SetupRequest) {
        if !self.agent_group.has(setup.agent.as_deref()) {
            return;
        }
        let path = self.translate_ids(&setup.path);
        let body = setup.body.as_deref().map(|body| bytes(&self.translate_ids(body)));
        let mut headers = HashMap::new();
        if let Some(token) = &setup.token {
            headers.insert("X-Consul-Token".to_owned(), self.translate_ids(token));
        }
        let headers: Vec<(String, String)> = headers.into_iter().collect();
        let (method, version) = (setup.method.as_str(), "HTTP/1.1");
        let body = body.as_deref();
        let request = Request { method, path: &path, version, headers: &headers, body };
        let raw = http::send(self.agent_group.http(setup.agent.as_deref()), &request, TIMEOUT);
        let (Some(name), Ok(raw)) = (&setup.name, raw) else { return };
        if name.contains('-') {
            let json = raw.json();
            let id = json["SecretID"].as_str().or(json["ID"].as_str());
            id.into_iter().for_each(|id| self.names.bind(name, id));
        } else if let Some(index) = raw.header("x-consul-index") {
            let index = index.parse::<u64>().unwrap() + setup.plus;
            self.names.learn_number(name, &index.to_string());
        }
    }

    pub fn until(&mut self, path: &str, text: &str, shows: bool) -> WaitResult {
        let start = Instant::now();
        let limit = if self.agent_group.is_consul() { UNTIL_TIMEOUT_CONSUL } else { UNTIL_TIMEOUT };
        loop {
            let raw = self.raw("GET", path, None, TIMEOUT);
            let succeeded = raw.is_ok_and(|raw| raw.text().contains(text) == shows);
            if succeeded || start.elapsed() > limit {
                return WaitResult { succeeded, took: self.block_began.elapsed() };
            }
            thread::sleep(STEP);
        }
    }

    /// Sends a request that is not in any block.
    pub fn raw(
        &self,
        method: &str,
        path: &str,
        body: Option<&[u8]>,
        timeout: Duration,
    ) -> Result<Raw, String> {
        let request = Request { method, path, version: "HTTP/1.1", headers: &[], body };
        http::send(self.agent_group.http(None), &request, timeout)
    }

    pub fn get(&self, path: &str) -> Value {
        self.raw("GET", path, None, TIMEOUT).map_or(Value::Null, |raw| raw.json())
    }

    pub fn index_of(&self, path: &str) -> u64 {
        let raw = self.raw("GET", path, None, TIMEOUT).ok();
        let index = raw.and_then(|raw| raw.header("x-consul-index")?.parse().ok());
        index.unwrap_or_default()
    }
}

fn wait_of(asked: &str) -> Duration {
    let wait = asked.split(['?', '&']).find_map(|part| part.strip_prefix("wait=")).unwrap();
    let (number, unit) = match wait.strip_suffix("ms") {
        Some(number) => (number, 0.001),
        None => (wait.strip_suffix('s').unwrap(), 1.0),
    };
    Duration::from_secs_f64(number.parse::<f64>().unwrap() * unit)
}

/// Returns the wait for a query that is expected to return as `how` says.
fn wait_for(block: &Block, how: &str) -> &'static str {
    let sees_write = block.answer.facts.iter().any(|(_, value)| value == "higher");
    match how {
        // The write has to be complete before the wait ends.
        "when the wait ran out" if sees_write => "5s",
        "when the wait ran out" => "400ms",
        _ => "20s",
    }
}

/// Replaces the wait of a query.
fn with_wait(asked: &str, duration: &str) -> String {
    let (before, wait) = asked.split_once("wait=").unwrap();
    let rest = wait.split_once('&').map_or(String::new(), |(_, rest)| format!("&{rest}"));
    format!("{before}wait={duration}{rest}")
}
