//! Parses `setup/TOPIC.txt`: the recorder's actions that are not in the transcript's blocks.
//!
//! `before N`, `during N` and `after N` say when the lines below them run, relative to the topic's
//! block N. `during` means while its request waits. A line is one of:
//!
//! - `[@AGENT ][as TOKEN ]METHOD PATH[ BODY][ -> NAME]`: a request. NAME is the recorded name of a
//!   value in the response: an id (the response's own), a hash, or an index (`-> 512 = +100`: the
//!   record has added 100).
//! - `until METHOD PATH shows TEXT`, or `lacks TEXT`: repeats the request until its response does.
//! - `settle`: up to the next write, a request may be repeated until its answer is as recorded,
//!   because earlier writes take a moment to become visible.
//! - `kill AGENT`
//! - `for A..B LINE`: runs the line for each number, which replaces `<n>`, `<n+1>` or `<n:3>` (with
//!   this many digits).
//! - `include NAME`: runs the lines of `setup/NAME.txt`.

use std::collections::BTreeMap;
use std::fs;

use regex::{Captures, Regex};

use remora_testkit::paths;

/// One line of a set-up file.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    Request(SetupRequest),
    Until(SetupRequest, String, bool),
    Settle,
    Kill(String),
}

/// A request of the set-up. Its response is not compared.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct SetupRequest {
    pub agent: Option<String>,
    pub token: Option<String>,
    pub method: String,
    pub path: String,
    pub body: Option<String>,
    /// The recorded name of a value in the response.
    pub name: Option<String>,
    /// Added to an index before it gets that name.
    pub plus: u64,
}

/// The actions around each block.
#[derive(Debug, Default)]
pub struct Setup {
    pub before: BTreeMap<usize, Vec<Action>>,
    pub during: BTreeMap<usize, Vec<Action>>,
    pub after: BTreeMap<usize, Vec<Action>>,
}

impl Setup {
    pub fn of(topic: &str) -> Setup {
        let mut setup = Setup::default();
        if let Some(text) = file(topic) {
            setup.read(&text);
        }
        setup
    }

    fn read(&mut self, text: &str) {
        let mut actions = None;
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let when = line.split_once(' ').and_then(|(w, n)| Some((w, n.parse::<usize>().ok()?)));
            actions = match when {
                Some(("before", n)) => Some(self.before.entry(n).or_default()),
                Some(("during", n)) => Some(self.during.entry(n).or_default()),
                Some(("after", n)) => Some(self.after.entry(n).or_default()),
                _ => {
                    let mut actions = actions;
                    actions.as_mut().unwrap().extend(lines(line).iter().map(|line| action(line)));
                    actions
                }
            };
        }
    }
}

fn file(name: &str) -> Option<String> {
    let folder = paths::workspace().join("tests/consul/setup");
    fs::read_to_string(folder.join(format!("{name}.txt"))).ok()
}

/// Expands a line into the lines that it stands for.
fn lines(line: &str) -> Vec<String> {
    if let Some(name) = line.strip_prefix("include ") {
        let text = file(name).unwrap();
        return text.lines().filter(|line| !line.is_empty()).flat_map(lines).collect();
    }
    let Some(rest) = line.strip_prefix("for ") else { return vec![line.to_owned()] };
    let (range, line) = rest.split_once(' ').unwrap();
    let (first, end) = range.split_once("..").unwrap();
    let places = Regex::new(r"<n(?:\+(?<plus>\d+))?(?::(?<digits>\d))?>").unwrap();
    let at = |n: u64| {
        let replacement = |found: &Captures<'_>| {
            let number = |name| found.name(name).map_or(0, |m| m.as_str().parse::<u64>().unwrap());
            format!("{:0width$}", n + number("plus"), width = number("digits") as usize)
        };
        places.replace_all(line, replacement).into_owned()
    };
    (first.parse().unwrap()..end.parse().unwrap()).map(at).collect()
}

fn action(line: &str) -> Action {
    if line == "settle" {
        return Action::Settle;
    }
    if let Some(agent) = line.strip_prefix("kill ") {
        return Action::Kill(agent.to_owned());
    }
    if let Some(rest) = line.strip_prefix("until ") {
        return match rest.split_once(" shows ") {
            Some((asked, text)) => Action::Until(request(asked), text.to_owned(), true),
            None => {
                let (asked, text) = rest.split_once(" lacks ").unwrap();
                Action::Until(request(asked), text.to_owned(), false)
            }
        };
    }
    Action::Request(request(line))
}

fn request(line: &str) -> SetupRequest {
    let mut request = SetupRequest::default();
    let mut rest = line;
    if let Some((before, name)) = rest.rsplit_once(" -> ") {
        rest = before;
        let (name, plus) = name.split_once(" = +").unwrap_or((name, "0"));
        request.name = Some(name.to_owned());
        request.plus = plus.parse().unwrap();
    }
    let mut word = || {
        let (word, after) = rest.split_once(' ').unwrap_or((rest, ""));
        rest = after;
        word.to_owned()
    };
    let mut first = word();
    if let Some(agent) = first.strip_prefix('@') {
        request.agent = Some(agent.to_owned());
        first = word();
    }
    if first == "as" {
        request.token = Some(word());
        first = word();
    }
    request.method = first;
    request.path = word();
    request.body = Some(rest.to_owned()).filter(|body| !body.is_empty());
    request
}
