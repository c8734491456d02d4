//! Intended differences from Consul. Loads the files in `rules/`, and applies them to the recorded
//! answers.

use std::fs;

use regex::Regex;
use serde_json::Value;

use remora_testkit::paths;
use remora_testkit::record::{self, Document, code};

use super::sections;
use super::transcript::{Answer, Block};

pub const DOCUMENT: Document = Document {
    path: "tests/consul/differences.md",
    begin: "<!-- The table is made of tests/consul/rules/. -->\n",
};

/// All rules for Consul's transcripts.
pub type Rules = record::Rules<Change>;

/// A change of the recorded answer.
#[derive(Debug, Clone)]
pub enum Change {
    /// Limits the changes up to the next `when` to blocks whose request or recorded answer matches
    /// this pattern.
    When(Regex),
    Status(String),
    /// Drops headers by name, or by prefix: `x-consul-*`.
    DropHeader(String),
    Header(String, String),
    /// Replaces the body. `\n` stands for the end of a line, `<rest>` for the end of the requested
    /// path.
    Body(String),
    /// Replaces a text in the body.
    Replace(String, String),
    /// Replaces matches of a pattern in the whole answer: status, headers, an empty line, the body.
    Rewrite(Regex, String),
    /// Sets or removes the value at a path of the body. `*` stands for every item or member.
    Set(String, Option<Value>),
    /// Keeps only the given records of one section of a DNS answer, or none at all.
    Only(String),
    /// Expects as much of the complete DNS answer as the client accepts, with TC if some of the
    /// answer is missing.
    Fits,
    /// Sets how a blocking query returns.
    How(String),
    /// Sets a fact that was derived from the answer.
    Fact(String, String),
    /// Accepts any answer with the same status.
    Any,
}

/// Decodes a value that a rule's line can't contain literally.
fn plain(text: &str) -> String {
    if text == "<nothing>" { String::new() } else { text.replace("\\n", "\n") }
}

/// Decodes a body, in which `\\n` stands for a literal `\n`.
fn body(text: &str) -> String {
    text.replace("\\\\n", "\0").replace("\\n", "\n").replace('\0', "\\n")
}

impl record::Change for Change {
    fn read(word: &str, text: &str) -> Option<Change> {
        let owned = || text.to_owned();
        let pair = |by: &str| text.split_once(by).map(|(a, b)| (a.to_owned(), b.to_owned()));
        Some(match word {
            "when" => Change::When(Regex::new(text).ok()?),
            "status" => Change::Status(owned()),
            "drop-header" => Change::DropHeader(owned()),
            "header" => pair(": ").map(|(name, value)| Change::Header(name, value))?,
            "body" => Change::Body(body(text)),
            "replace" => pair(" => ").map(|(from, to)| Change::Replace(from, plain(&to)))?,
            "rewrite" => {
                let (from, to) = pair(" => ")?;
                Change::Rewrite(Regex::new(&from).ok()?, plain(&to))
            }
            "set" => {
                let (path, value) = pair(" = ")?;
                Change::Set(path, Some(serde_json::from_str(&value).ok()?))
            }
            "unset" => Change::Set(owned(), None),
            "only" => Change::Only(plain(text)),
            "as" if text == "much as fits" => Change::Fits,
            "how" => Change::How(owned()),
            "fact" => pair(": ").map(|(name, value)| Change::Fact(name, value))?,
            "any" if text == "answer" => Change::Any,
            _ => return None,
        })
    }

    fn is_lax(&self) -> bool {
        matches!(self, Change::Any)
    }

    fn describe(&self) -> String {
        let line = |text: &str| match text {
            "" => "nothing".to_owned(),
            text => code(&text.trim_end().replace('\n', "⏎")),
        };
        match self {
            Change::When(pattern) => format!("where {} is said", code(pattern.as_str())),
            Change::Status(status) => format!("status {status}"),
            Change::DropHeader(name) => format!("no header `{name}`"),
            Change::Header(name, value) => format!("header `{name}: {value}`"),
            Change::Body(body) if body.is_empty() => "an empty body".to_owned(),
            Change::Body(body) => format!("body {}", line(body)),
            Change::Replace(from, to) => format!("{} for {}", line(to), line(from)),
            Change::Rewrite(from, to) => format!("{} for {}", line(to), line(from.as_str())),
            Change::Set(path, Some(value)) => format!("`{path}` is `{value}`"),
            Change::Set(path, None) => format!("no `{path}`"),
            Change::Only(records) if records.is_empty() => "no records".to_owned(),
            Change::Only(records) => format!("no records but {}", line(records)),
            Change::Fits => "as much of the answer over TCP as fits".to_owned(),
            Change::How(how) => format!("it comes {how}"),
            Change::Fact(name, value) => format!("{name}: {value}"),
            Change::Any => "anything of the same status".to_owned(),
        }
    }
}

impl Change {
    fn apply(&self, asked: &str, answer: &mut Answer) {
        let is_it = |pattern: &str, name: &str| match pattern.strip_suffix('*') {
            Some(begin) => name.to_ascii_lowercase().starts_with(&begin.to_ascii_lowercase()),
            None => name.eq_ignore_ascii_case(pattern),
        };
        match self {
            Change::Status(status) => answer.status.clone_from(status),
            Change::DropHeader(name) => answer.headers.retain(|(other, _)| !is_it(name, other)),
            Change::Header(name, value) => {
                answer.headers.retain(|(other, _)| !is_it(name, other));
                answer.headers.push((name.clone(), value.clone()));
            }
            Change::Body(text) => answer.body = text.replace("<rest>", &rest(asked)),
            Change::Replace(from, to) => answer.body = answer.body.replace(from, to),
            Change::Rewrite(from, to) => {
                let text = answer.text();
                let changed = from.replace_all(&text, to);
                if changed != text {
                    answer.read(&changed);
                }
            }
            Change::Set(path, value) => {
                if let Ok(mut json) = serde_json::from_str::<Value>(&answer.body)
                    && set(&mut json, path, value.as_ref())
                {
                    answer.body = match answer.body.contains('\n') {
                        true => serde_json::to_string_pretty(&json).unwrap() + "\n",
                        false => json.to_string(),
                    };
                }
            }
            Change::Only(records) => sections::keep_only(answer, records),
            Change::How(how) => answer.how = Some(how.clone()),
            Change::Fact(name, value) => {
                for fact in answer.facts.iter_mut().filter(|(other, _)| other == name) {
                    fact.1.clone_from(value);
                }
            }
            Change::When(_) | Change::Fits | Change::Any => {}
        }
    }
}

/// Returns the decoded rest of the path after the endpoint's name, escaped as in JSON.
fn rest(asked: &str) -> String {
    let names = ["/v1/kv/", "/deregister/", "/pass/", "/warn/", "/fail/", "/update/"];
    let path = names.iter().find_map(|name| asked.split_once(name));
    let path = path.map_or("", |(_, path)| path);
    let mut bytes = Vec::new();
    let mut rest = path.split('?').next().unwrap_or_default().as_bytes();
    while let Some((byte, after)) = rest.split_first() {
        let hex = after.get(..2).filter(|_| *byte == b'%');
        let hex = hex.and_then(|hex| u8::from_str_radix(std::str::from_utf8(hex).ok()?, 16).ok());
        bytes.push(hex.unwrap_or(*byte));
        rest = if hex.is_some() { &after[2..] } else { after };
    }
    let json = Value::from(String::from_utf8_lossy(&bytes).into_owned()).to_string();
    json.trim_matches('"').to_owned()
}

/// Sets or removes the values at a path. Returns whether there were any.
fn set(json: &mut Value, path: &str, value: Option<&Value>) -> bool {
    let (name, rest) = match path[1..].split_once('/') {
        Some((name, _)) => (name, Some(&path[1 + name.len()..])),
        None => (&path[1..], None),
    };
    if let Some(rest) = rest {
        let inner: Vec<&mut Value> = match json {
            Value::Array(items) if name == "*" => items.iter_mut().collect(),
            Value::Object(fields) if name == "*" => fields.values_mut().collect(),
            other => other.pointer_mut(&format!("/{name}")).into_iter().collect(),
        };
        let changed = inner.into_iter().filter_map(|inner| set(inner, rest, value).then_some(()));
        return changed.count() > 0;
    }
    let before = json.clone();
    match (json, value) {
        (Value::Object(fields), Some(value)) => drop(fields.insert(name.to_owned(), value.clone())),
        (Value::Object(fields), None) => drop(fields.remove(name)),
        (other, Some(value)) if other.pointer(&format!("/{name}")).is_some() => {
            *other.pointer_mut(&format!("/{name}")).unwrap() = value.clone();
            return *value != *before.pointer(&format!("/{name}")).unwrap();
        }
        _ => return false,
    }
    true
}

/// Expected answer of a block after the rules were applied.
#[derive(Clone, PartialEq)]
pub struct Expected {
    pub block: Block,
    /// Only the status is compared.
    pub any: bool,
    /// The answer is the complete one, of which the client accepts at most this many bytes.
    pub fits: Option<usize>,
}

pub fn load() -> Rules {
    let dir = paths::workspace().join("tests/consul/rules");
    let mut files: Vec<_> = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path()).collect();
    // Rules for every file of the record come first.
    files.sort_by_key(|file| (!file.ends_with("every.txt"), file.clone()));
    let texts: Vec<_> = files.iter().map(|file| fs::read_to_string(file).unwrap()).collect();
    Rules::read(&texts.join("\n"))
}

/// Applies the rules to a block, and counts those that change it or accept any answer. `all`
/// are the blocks of its file.
pub fn apply(rules: &mut Rules, recorded: &Block, all: &[Block]) -> Expected {
    let mut expected = Expected { block: recorded.clone(), any: false, fits: None };
    let asked = match &recorded.body {
        Some(body) => format!("{} {body}", recorded.asked),
        None => recorded.asked.clone(),
    };
    let answered = recorded.answer.text();
    let exchange = format!("{asked}\n{answered}");
    for rule in rules.0.iter_mut().filter(|r| r.applies_to(&recorded.id, &asked, &answered)) {
        let before = expected.clone();
        let (mut meant, mut any) = (true, false);
        for change in &rule.changes {
            match change {
                Change::When(pattern) => meant = pattern.is_match(&exchange),
                Change::Any => any |= meant,
                change if meant => expected.change(change, all),
                _ => {}
            }
        }
        expected.any |= any;
        if any || expected != before {
            rule.hit(&recorded.id);
        }
    }
    expected
}

impl Expected {
    fn change(&mut self, change: &Change, all: &[Block]) {
        let is_dns = self.block.is_dns();
        let Block { asked, answer, .. } = &mut self.block;
        let before = answer.clone();
        if matches!(change, Change::Fits) {
            sections::untruncated_body(asked, all).clone_into(&mut answer.body);
            self.fits = Some(sections::udp_size(asked));
        } else {
            change.apply(asked, answer);
        }
        if is_dns && *answer != before {
            sections::count(answer);
        }
    }
}
