//! Masks what differs from run to run, and sorts what has no order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use regex::Regex;
use serde_json::{Map, Value};

use super::id_map::IdMap;
use super::transcript::Block;

/// Members with counters, which differ between runs.
const INDEXES: [&str; 5] = ["CreateIndex", "ModifyIndex", "Index", "LastIndex", "LTime"];
/// Members whose values depend on the build, the machine or the time.
const VALUES: [&str; 14] = [
    "Hash",
    "ContentHash",
    "Revision",
    "Version",
    "BuildDate",
    "Error",
    "Adjustment",
    "Height",
    "Vec",
    "LastContact",
    "LastTerm",
    "build",
    "Elapsed",
    "Timestamp",
];
/// Objects whose members depend on the machine.
const VOLATILE: [&str; 11] = [
    "DebugConfig",
    "Stats",
    "Gauges",
    "Counters",
    "Samples",
    "Points",
    "Disk",
    "CPU",
    "Memory",
    "Host",
    "Coord",
];
/// Members that only newer versions of Consul return. Old clients ignore them.
const NEWER_MEMBERS: [&str; 17] = [
    "AgentACLDefaultPolicy",
    "BuildDate",
    "Datacenter",
    "ExpandedPolicies",
    "ExpandedRoles",
    "ExposedPort",
    "Interval",
    "Locality",
    "NotModified",
    "PeerName",
    "PrimaryDatacenter",
    "ResolvedByAgent",
    "SessionTTLMin",
    "SocketPath",
    "Timeout",
    "Type",
    "xDS",
];
/// Headers that only newer versions of Consul return.
const NEWER_HEADERS: [&str; 4] = [
    "x-consul-default-acl-policy",
    "x-consul-effective-consistency",
    "x-consul-query-backend",
    "x-consul-results-filtered-by-acls",
];
const UNCOMPARED_HEADERS: [&str; 4] = ["date", "content-length", "connection", "transfer-encoding"];
const VARYING_HEADERS: [&str; 5] =
    ["x-consul-index", "x-consul-lastcontact", "age", "etag", "x-consul-contenthash"];

static TEXTS: LazyLock<Vec<(Regex, &str)>> = LazyLock::new(|| {
    let texts = [
        (r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)", "<time>"),
        (r"\b1\.\d+\.\d+([+:]\w+)?\b", "<version>"),
        (r"127\.0\.0\.1:(3[2-9]|[45]\d|6[0-5])\d{3}\b", "127.0.0.1:<port>"),
        (r"(?<said>reset index: )\d+", "$said<n>"),
        (r"(?<said>cut off after )[1-9]\d*", "$said<n>"),
        (DENIAL, "Permission denied: <why>"),
        (r"(?<said>modify index )\d+ != \d+", "$said<n> != <n>"),
        (r#"(?<said>"(Create|Modify|Lock|)Index":)[1-9]\d*"#, "$said<n>"),
    ];
    texts.map(|(pattern, display)| (Regex::new(pattern).unwrap(), display)).into()
});

/// TTLs that answers of the stub resolver may have by the time they are compared.
const STUB_TTLS: [&str; 6] = ["77", "76", "75", "74", "73", "72"];

/// Consul's message about a missing permission. Its details depend on ids.
const DENIAL: &str = "Permission denied: (anonymous token|token with AccessorID '[^']+') lacks \
                      permission '[a-z]+:[a-z]+'( on \"[^\"]*\")?(\\. The anonymous token is used \
                      implicitly when a request does not specify a token\\.)?";

/// Maximum number of characters that are compared of a truncated text.
const CUT: usize = 100;

/// Origin of an answer.
#[derive(Clone, Copy, PartialEq)]
enum Side {
    Recorded,
    Ours,
}

struct Mask<'a> {
    names: &'a IdMap,
    side: Side,
    block: &'a Block,
    /// Paths of the members in the recorded body. These are never treated as newer members.
    recorded: &'a BTreeSet<String>,
}

/// Collects the paths of all members, without the indexes of arrays.
fn member_paths(at: &str, value: &Value, found: &mut BTreeSet<String>) {
    match value {
        Value::Object(fields) => fields.iter().for_each(|(name, value)| {
            let at = format!("{at}/{name}");
            member_paths(&at, value, found);
            found.insert(at);
        }),
        Value::Array(items) => items.iter().for_each(|item| member_paths(at, item, found)),
        _ => {}
    }
}

/// Returns both answers as lines, which are equal where nothing relevant differs. Also learns which
/// recorded ids and indexes correspond to those of this run.
pub fn lines(recorded: &Block, ours: &Block, names: &mut IdMap) -> (Vec<String>, Vec<String>) {
    let read = |block: &Block| serde_json::from_str::<Value>(&block.answer.body).ok();
    let mut known = BTreeSet::new();
    read(recorded).iter().for_each(|body| member_paths("", body, &mut known));
    let known = &known;
    if recorded.answer.status == ours.answer.status {
        if let (Some(left), Some(right)) = (read(recorded), read(ours)) {
            let mask = |side| Mask { names, side, block: recorded, recorded: known };
            let left = mask(Side::Recorded).json("", &left).raw;
            let right = mask(Side::Ours).json("", &right).raw;
            names.pair(&left, &right);
        } else {
            names.pair_texts(&recorded.answer.body, &ours.answer.body);
        }
    }
    let mask = |side| Mask { names, side, block: recorded, recorded: known };
    (mask(Side::Recorded).lines(recorded, recorded), mask(Side::Ours).lines(ours, recorded))
}

/// A value as received and as compared, with arrays in the same order.
struct MaskedValue {
    raw: Value,
    display: Value,
}

impl Mask<'_> {
    fn lines(&self, block: &Block, recorded: &Block) -> Vec<String> {
        let answer = &block.answer;
        let mut lines = vec![format!("<<< {}", answer.status)];
        lines.extend(answer.how.iter().map(|how| format!("answered: {how}")));
        if block.is_dns() {
            let headers = answer.headers.iter().filter_map(|(name, value)| match name.as_str() {
                "size" => None,
                "counts" if self.block.is("count") => None,
                _ => Some(format!("{name}: {value}")),
            });
            lines.extend(headers.collect::<BTreeSet<String>>());
            lines.extend(self.records(&answer.body));
        } else {
            lines.extend(self.headers(&answer.headers, &recorded.answer.headers));
            lines.extend(self.body(&answer.body));
        }
        lines
    }

    fn headers(&self, headers: &[(String, String)], recorded: &[(String, String)]) -> Vec<String> {
        let flagged = self.block.is("headers");
        let known = |name: &str| recorded.iter().any(|(other, _)| other.eq_ignore_ascii_case(name));
        let display = headers.iter().filter_map(|(name, value)| {
            let name = name.to_ascii_lowercase();
            let is_newer = NEWER_HEADERS.contains(&name.as_str()) && !known(&name);
            let varies = VARYING_HEADERS.contains(&name.as_str());
            Some(match name.as_str() {
                uncompared if UNCOMPARED_HEADERS.contains(&uncompared) || is_newer => return None,
                "age" | "x-cache" if flagged => return None,
                "x-consul-knownleader" if flagged => format!("{name}: <bool>"),
                "x-consul-lastcontact" | "age" => format!("{name}: <n>"),
                _ if varies && value != "0" => format!("{name}: <n>"),
                _ => format!("{name}: {}", self.text(value)),
            })
        });
        let mut display: Vec<String> = display.collect();
        display.sort();
        display
    }

    fn body(&self, body: &str) -> Vec<String> {
        if self.block.is("bin") && (body.starts_with("@base64") || body.starts_with("@cut")) {
            return vec!["<bytes>".to_owned()];
        }
        if self.block.is("metrics") || self.block.is("early") {
            return vec!["<of the moment>".to_owned()];
        }
        if let Some(cut) = body.strip_prefix("@cut ") {
            // The length of the truncated text depends on the number of digits in its indexes.
            let text = self.text(&serde_json::from_str::<String>(cut).unwrap());
            let display = CUT.min(text.chars().count() * 2 / 3);
            return vec![text.chars().take(display).collect()];
        }
        let json = body.starts_with(['[', '{', '"']).then(|| serde_json::from_str(body).ok());
        let Some(value) = json.flatten() else {
            return self.text(body).split('\n').map(str::to_owned).collect();
        };
        let display = if self.block.is("keys") || self.block.is("coord") {
            self.shape("", &value)
        } else {
            self.json("", &value).display
        };
        let mut lines = Vec::new();
        if body.contains('\n') {
            let end = if body.ends_with('\n') { ", with a newline at the end" } else { "" };
            lines.push(format!("(indented{end})"));
        }
        let text = serde_json::to_string_pretty(&display).unwrap();
        lines.extend(text.lines().map(str::to_owned));
        lines
    }

    fn text(&self, text: &str) -> String {
        let named = match self.side {
            Side::Recorded => self.names.recorded(text),
            Side::Ours => self.names.answered(text),
        };
        let mask = |text: String, (pattern, display): &(Regex, &str)| {
            pattern.replace_all(&text, *display).into_owned()
        };
        TEXTS.iter().fold(named, mask)
    }

    /// Returns whether only newer versions of Consul return this member.
    fn is_newer(&self, at: &str, name: &str) -> bool {
        self.side == Side::Ours
            && NEWER_MEMBERS.contains(&name)
            && !self.recorded.contains(&format!("{at}/{name}"))
    }

    /// Masks a value. `at` is its path, without the indexes of arrays.
    fn json(&self, at: &str, value: &Value) -> MaskedValue {
        match value {
            Value::Object(fields) => {
                let fields = fields.iter().filter(|(name, _)| !self.is_newer(at, name));
                let seen = fields.map(|(name, value)| (name, self.member(at, name, value)));
                let seen: BTreeMap<&String, MaskedValue> = seen.collect();
                let display =
                    seen.iter().map(|(name, seen)| (self.text(name), seen.display.clone()));
                let display =
                    display.collect::<BTreeMap<_, _>>().into_iter().collect::<Map<_, _>>();
                let raw = seen.into_iter().map(|(name, seen)| (name.clone(), seen.raw));
                MaskedValue { raw: Value::Object(raw.collect()), display: Value::Object(display) }
            }
            Value::Array(items) => {
                let mut seen: Vec<MaskedValue> = items.iter().map(|v| self.json(at, v)).collect();
                let of_checks = self.block.is("checks") && at.ends_with("/Checks");
                if self.block.is("unordered") || self.block.is("event") || of_checks {
                    seen.sort_by_cached_key(|seen| seen.display.to_string());
                }
                let (raw, display) = seen.into_iter().map(|seen| (seen.raw, seen.display)).unzip();
                MaskedValue { raw: Value::Array(raw), display: Value::Array(display) }
            }
            Value::String(text) => {
                MaskedValue { raw: value.clone(), display: self.text(text).into() }
            }
            other => MaskedValue { raw: other.clone(), display: other.clone() },
        }
    }

    fn member(&self, at: &str, name: &str, value: &Value) -> MaskedValue {
        let at = &format!("{at}/{name}");
        let display = match value {
            Value::Number(_) if INDEXES.contains(&name) && value.as_u64() != Some(0) => "<n>",
            Value::Object(_) | Value::Null => return self.json(at, value),
            Value::String(text) if text.is_empty() => return self.json(at, value),
            _ if VALUES.contains(&name) => "<varies>",
            Value::Array(nodes) if name == "Nodes" && self.block.is("limit") => {
                return MaskedValue { raw: value.clone(), display: nodes.len().into() };
            }
            _ => return self.json(at, value),
        };
        MaskedValue { raw: value.clone(), display: display.into() }
    }

    /// Returns the names and types of the members in a value, each once.
    fn shape(&self, at: &str, value: &Value) -> Value {
        if VOLATILE.contains(&at.rsplit('/').next().unwrap_or_default()) {
            return "<…>".into();
        }
        match value {
            Value::Object(fields) => {
                let fields = fields.iter().filter(|(name, _)| !self.is_newer(at, name));
                let shape = |name: &str, value| self.shape(&format!("{at}/{name}"), value);
                let display = fields.map(|(name, value)| (self.text(name), shape(name, value)));
                Value::Object(display.collect::<BTreeMap<_, _>>().into_iter().collect())
            }
            Value::Array(items) => {
                let mut display: Vec<Value> = items.iter().map(|v| self.shape(at, v)).collect();
                display.sort_by_cached_key(Value::to_string);
                display.dedup();
                Value::Array(display)
            }
            Value::String(_) => "text".into(),
            Value::Number(_) => "number".into(),
            Value::Bool(_) => "bool".into(),
            Value::Null => Value::Null,
        }
    }

    /// Returns the records of a DNS answer, section by section.
    fn records(&self, body: &str) -> Vec<String> {
        let mut lines: Vec<String> = Vec::new();
        for section in body.split(";; ").filter(|section| !section.is_empty()) {
            let mut records = section.lines();
            let title = records.next().unwrap();
            let mut records: Vec<String> = records.map(|record| self.record(record)).collect();
            if self.block.is("count") && title != "QUESTION" {
                let mut kinds: BTreeMap<&str, usize> = BTreeMap::new();
                for record in &records {
                    *kinds.entry(record.split(' ').nth(3).unwrap_or_default()).or_default() += 1;
                }
                records = kinds.into_iter().map(|(kind, n)| format!("{n} {kind}")).collect();
            }
            if title != "QUESTION" {
                records.sort();
            }
            lines.push(format!(";; {title}"));
            lines.extend(records);
        }
        lines
    }

    fn record(&self, record: &str) -> String {
        let mut parts: Vec<&str> = record.split(' ').collect();
        // The TTL of a cached answer decreases every second.
        if let Some(ttl) = parts.get_mut(1).filter(|ttl| STUB_TTLS.contains(&**ttl)) {
            *ttl = STUB_TTLS[0];
        }
        if parts.len() > 8 && parts[3] == "SOA" {
            parts[6] = "<serial>";
        }
        self.text(&parts.join(" "))
    }
}
