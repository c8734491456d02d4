//! Intended differences from etcd. Loads `rules.txt`, and applies it to the recorded answers.

use serde_json::Value;

use remora_testkit::record::{self, Document, code};

use super::transcript::Block;

const TEXT: &str = include_str!("rules.txt");
pub const DOCUMENT: Document = Document {
    path: "tests/replay/differences.md",
    begin: "<!-- The table is made of tests/replay/rules.txt. -->\n",
};

/// All rules for etcd's transcripts.
pub type Rules = record::Rules<Change>;

/// A change of the recorded answer.
#[derive(Debug, Clone)]
pub enum Change {
    Status(String),
    /// Drops headers by name, or by prefix: `access-*`.
    DropHeader(String),
    Header(String, String),
    /// Replaces the body. `\n` stands for the end of a line.
    Body(String),
    /// Replaces a text in every line.
    Replace(String, String),
    /// Sets or removes the value at a path, in every JSON line that has its parent.
    Set(String, Option<Value>),
    /// Inserts a message before the one at this index (from 0).
    Insert(usize, String),
    /// Removes the message at this index.
    Remove(usize),
    End(String),
    /// Copies the value at one path to another.
    Copy(String, String),
    /// Accepts any value at a path, if the recorded one begins with one of these texts.
    AnyValue(String, Vec<String>),
    /// Accepts any answer with the same status.
    Any,
}

impl record::Change for Change {
    fn read(word: &str, text: &str) -> Option<Change> {
        let owned = || text.to_owned();
        let pair = |by: &str| text.split_once(by).map(|(a, b)| (a.to_owned(), b.to_owned()));
        Some(match word {
            "status" => Change::Status(owned()),
            "drop-header" => Change::DropHeader(owned()),
            "header" => pair(": ").map(|(name, value)| Change::Header(name, value))?,
            "body" => Change::Body(text.replace("\\n", "\n")),
            "replace" => pair(" => ").map(|(from, to)| Change::Replace(from, to))?,
            "set" => {
                let (pointer, value) = pair(" = ")?;
                Change::Set(pointer, Some(serde_json::from_str(&value).ok()?))
            }
            "unset" => Change::Set(owned(), None),
            "insert" => {
                pair(" ").and_then(|(at, line)| Some(Change::Insert(at.parse().ok()?, line)))?
            }
            "remove" => Change::Remove(text.parse().ok()?),
            "end" => Change::End(owned()),
            "any" if text == "answer" => Change::Any,
            "any" => {
                let (pointer, begins) = pair(" ")?;
                Change::AnyValue(pointer, begins.split('|').map(str::to_owned).collect())
            }
            "copy" => pair(" ").map(|(from, to)| Change::Copy(from, to))?,
            _ => return None,
        })
    }

    fn is_lax(&self) -> bool {
        matches!(self, Change::Any | Change::AnyValue(..))
    }

    fn describe(&self) -> String {
        match self {
            Change::Status(status) => format!("status {status}"),
            Change::DropHeader(name) => format!("no header `{name}`"),
            Change::Header(name, value) => format!("header `{name}: {value}`"),
            Change::Body(body) => format!("body {}", code(&body.trim_end().replace('\n', "⏎"))),
            Change::Replace(from, to) => format!("{} for {}", code(to), code(from)),
            Change::Set(pointer, Some(value)) => format!("`{pointer}` is `{value}`"),
            Change::Set(pointer, None) => format!("no `{pointer}`"),
            Change::Insert(_, line) => format!("also {}", code(line)),
            Change::Remove(at) => format!("not its message {}", at + 1),
            Change::End(end) => format!("ends with `{end}`"),
            Change::Copy(from, to) => format!("`{to}` is `{from}`, too"),
            Change::AnyValue(pointer, _) => format!("any `{pointer}`"),
            Change::Any => "anything of the same status".to_owned(),
        }
    }
}

impl Change {
    fn apply(&self, block: &mut Block) {
        match self {
            Change::Status(status) => block.status.clone_from(status),
            Change::DropHeader(name) => drop_header(block, name),
            Change::Header(name, value) => {
                drop_header(block, name);
                block.answer_headers.push((name.clone(), value.clone()));
            }
            Change::Body(text) => {
                block.answer = text.lines().map(str::to_owned).collect();
                if block.end.starts_with("bytes ") {
                    block.end = format!("bytes {}", text.len());
                }
            }
            Change::Replace(from, to) => {
                for line in &mut block.answer {
                    *line = line.replace(from, to);
                }
            }
            Change::Set(pointer, value) => {
                for line in &mut block.answer {
                    if let Ok(mut json) = serde_json::from_str::<Value>(line)
                        && set(&mut json, pointer, value.as_ref())
                    {
                        *line = json.to_string();
                    }
                }
            }
            Change::Insert(at, line) => {
                block.answer.insert(*at, line.clone());
                if let Some(bytes) = block.end.strip_prefix("bytes ") {
                    let bytes: usize = bytes.parse().unwrap();
                    block.end = format!("bytes {}", bytes + line.len() + 1);
                }
            }
            Change::Remove(at) => drop(block.answer.remove(*at)),
            Change::End(end) => block.end.clone_from(end),
            Change::Copy(from, to) => {
                for line in &mut block.answer {
                    if let Ok(mut json) = serde_json::from_str::<Value>(line)
                        && let Some(value) = json.pointer(from).cloned()
                        && set(&mut json, to, Some(&value))
                    {
                        *line = json.to_string();
                    }
                }
            }
            Change::Any | Change::AnyValue(..) => {}
        }
    }

    /// Returns whether this change accepts any value in the line.
    fn leaves_unchecked(&self, line: &str) -> bool {
        match self {
            Change::Any => true,
            Change::AnyValue(pointer, begins) => {
                let json = serde_json::from_str::<Value>(line).unwrap_or_default();
                let value = json.pointer(pointer).and_then(Value::as_str);
                value.is_some_and(|value| begins.iter().any(|begin| value.starts_with(begin)))
            }
            _ => false,
        }
    }
}

fn drop_header(block: &mut Block, pattern: &str) {
    let matches_name = |name: &str| match pattern.strip_suffix('*') {
        Some(begin) => name.starts_with(begin),
        None => name == pattern,
    };
    block.answer_headers.retain(|(name, _)| !matches_name(name));
    if block.is_raw() {
        block
            .answer
            .retain(|line| !line.split_once(": ").is_some_and(|(name, _)| matches_name(name)));
    }
}

fn set(json: &mut Value, pointer: &str, value: Option<&Value>) -> bool {
    let (parent, name) = pointer.rsplit_once('/').unwrap();
    let before = json.clone();
    let Some(fields) = json.pointer_mut(parent).and_then(Value::as_object_mut) else {
        return false;
    };
    match value {
        Some(value) => drop(fields.insert(name.to_owned(), value.clone())),
        None => drop(fields.remove(name)),
    }
    *json != before
}

/// Expected answer of a block after the rules were applied, and the changes that accept any value.
pub struct Expected {
    pub block: Block,
    lax: Vec<Change>,
}

pub fn load() -> Rules {
    Rules::read(TEXT)
}

/// Applies the rules to a block, and counts those that change it or accept any value.
pub fn apply(rules: &mut Rules, recorded: &Block) -> Expected {
    let mut expected = Expected { block: recorded.clone(), lax: Vec::new() };
    let (asked, answered) = (&recorded.path, recorded.answer.join("\n"));
    for rule in rules.0.iter_mut().filter(|r| r.applies_to(&recorded.id, asked, &answered)) {
        let before = expected.block.clone();
        for change in &rule.changes {
            change.apply(&mut expected.block);
        }
        let lax = rule.changes.iter().filter(|c| record::Change::is_lax(*c)).cloned();
        let lax: Vec<Change> = lax.collect();
        let unchecked = |line: &String| lax.iter().any(|change| change.leaves_unchecked(line));
        if expected.block != before || before.answer.iter().any(unchecked) {
            rule.hit(&recorded.id);
        }
        expected.lax.extend(lax);
    }
    expected
}

impl Expected {
    /// Returns the answer, with the expected values where any value is accepted.
    pub fn accept_unchecked(&self, mut answered: Block) -> Block {
        for change in &self.lax {
            match change {
                Change::Any if answered.status == self.block.status => return self.block.clone(),
                Change::AnyValue(pointer, _) => {
                    let both = answered.answer.iter_mut().zip(&self.block.answer);
                    for (line, wanted) in both.filter(|(_, wanted)| change.leaves_unchecked(wanted))
                    {
                        let read = |line: &str| serde_json::from_str::<Value>(line).ok();
                        if let (Some(mut json), Some(wanted)) = (read(line), read(wanted))
                            && json.pointer(pointer).is_some_and(Value::is_string)
                            && set(&mut json, pointer, wanted.pointer(pointer))
                        {
                            *line = json.to_string();
                        }
                    }
                }
                _ => {}
            }
        }
        answered
    }
}
