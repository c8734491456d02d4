//! Recomputes facts: values that the recorder derived from responses that are not in the
//! transcripts.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::ops::Range;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use super::dns;
use super::http::Raw;
use super::player::Player;
use super::transcript::Block;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The seconds that count as a recorded duration. A busy machine only adds time, so each range ends
/// where another timer would be the explanation.
const DURATIONS: [(&str, Range<f64>); 5] = [
    ("at once", 0.0..6.0),
    ("after 1 s", 1.0..6.0),
    ("after 6 to 9 s", 6.0..30.0),
    ("4 s", 3.5..18.5),
    ("19 to 22 s", 18.5..30.0),
];

/// Result of the set-up's last `until`, and the time from its block's request to its end.
#[derive(Debug, Clone, Copy, Default)]
pub struct WaitResult {
    pub succeeded: bool,
    pub took: Duration,
}

/// Computes the fact `name` of a block for this run, in the transcript's form.
pub fn derive_fact(player: &mut Player, block: &Block, raw: Option<&Raw>, name: &str) -> String {
    let seconds = player.waited.took.as_secs_f64();
    if let Some(rest) = name.strip_prefix("wait=") {
        return ended_in_time(player, rest.split(' ').next().unwrap()).to_string();
    }
    if let Some(agent) = name.strip_prefix("status of ") {
        return status_of(player, agent.split(' ').next().unwrap());
    }
    match name {
        "index afterwards compared with the one asked" => {
            let asked: i128 = player.asked_index(block).parse().unwrap_or(0);
            let index = raw.and_then(|raw| raw.header("x-consul-index")?.parse::<i128>().ok());
            compared(block, index.unwrap_or(0) - asked)
        }
        "it answered" => {
            describe_duration(block, name, raw.map_or(99.0, |raw| raw.took.as_secs_f64()))
        }
        "a session of 10 s without renewal was gone after"
        | "a session of 2 s was gone after about" => describe_duration(block, name, seconds),
        "a service critical for 1 s is deregistered after" => match seconds {
            ..30.0 => "less than 30 s".to_owned(),
            ..60.0 => "30 to 60 s".to_owned(),
            _ => "60 to 120 s".to_owned(),
        },
        "its serfHealth became critical"
        | "after force-leave the node left the catalog"
        | "it left the catalog" => player.waited.succeeded.to_string(),
        "the full sync came within 3 minutes" => {
            let path = "/v1/catalog/service/ae";
            player.until(path, "\"ServicePort\":1", true).succeeded.to_string()
        }
        "c2 is still among the members after prune" => {
            let members = player.get("/v1/agent/members");
            let is_c2 = |member: &Value| member["Name"] == "c2";
            members.as_array().is_some_and(|all| all.iter().any(is_c2)).to_string()
        }
        "index of an empty session list is at least 1" => {
            (player.index_of("/v1/session/list") >= 1).to_string()
        }
        "its index compared with that of catalog/services" => {
            let service = player.index_of(&next_path(block));
            let all = player.index_of("/v1/catalog/services");
            if service == all { "same".to_owned() } else { "different".to_owned() }
        }
        "the index is the XOR of the two halves of the newest id" => newest_event(player),
        "how many events are listed after 300 more" => {
            let events = player.get("/v1/event/list");
            events.as_array().map_or(0, Vec::len).to_string()
        }
        "the last of them is the newest" => {
            let events = player.get("/v1/event/list");
            let last = events.as_array().and_then(|all| all.last()).cloned().unwrap_or_default();
            // 299
            (last["Payload"] == "Mjk5").to_string()
        }
        "more than one order in 30 answers with 5 records" => {
            (bodies(player, 30, " +bufsize=1232").len() > 1).to_string()
        }
        "different records in 40 answers without EDNS" => {
            let bodies = bodies(player, 40, " +noedns");
            let records = bodies.iter().flat_map(|body| body.lines());
            let records: BTreeSet<&str> = records.filter(|line| line.contains(" IN A ")).collect();
            records.len().to_string()
        }
        "it is a gzip tar with" => python_list(tar(raw, &["-tz"]).lines()),
        "SHA256SUMS names" => {
            python_list(tar(raw, &["-xzO", "SHA256SUMS"]).split_whitespace().skip(1).step_by(2))
        }
        "meta.json keys" => {
            let meta: BTreeMap<String, Value> =
                serde_json::from_str(&tar(raw, &["-xzO", "meta.json"])).unwrap_or_default();
            python_list(meta.keys().map(String::as_str))
        }
        "a blocking query during the restore came back" => match &player.restored {
            Some(raw) if raw.took < Duration::from_secs(15) => {
                format!("at once, status {}", raw.status)
            }
            Some(raw) => format!("when the wait ran out, status {}", raw.status),
            None => "never".to_owned(),
        },
        "its index was" => {
            let after = player.restored.as_ref().and_then(|r| r.header("x-consul-index"));
            let after: i64 = after.and_then(|index| index.parse().ok()).unwrap_or(0);
            match after - player.before_restore {
                0 => "same",
                1.. => "higher",
                _ => "lower",
            }
            .to_owned()
        }
        other => format!("(unknown fact: {other})"),
    }
}

/// Returns the expected value of a fact if the duration counts as that, or else the duration.
fn describe_duration(block: &Block, name: &str, seconds: f64) -> String {
    let is_expected =
        |text: &str| block.answer.facts.iter().any(|(fact, value)| fact == name && value == text);
    let found =
        DURATIONS.iter().find(|(text, range)| is_expected(text) && range.contains(&seconds));
    found.map_or_else(|| format!("after {seconds:.1} s"), |(text, _)| (*text).to_owned())
}

fn compared(block: &Block, higher_by: i128) -> String {
    match higher_by {
        0 => "same",
        _ if block.asked.contains("/event/") => "different",
        1.. => "higher",
        _ => "lower",
    }
    .to_owned()
}

fn next_path(block: &Block) -> String {
    let front = if block.number() < 30 { "health" } else { "catalog" };
    format!("/v1/{front}/service/never")
}

fn ended_in_time(player: &mut Player, wait: &str) -> bool {
    let path = "/v1/kv/b/a";
    let index = player.index_of(path);
    let asked = format!("{path}?index={index}&wait={wait}");
    let seconds = match wait {
        "500ms" => 0.5,
        "1s" => 1.0,
        "1.5s" => 1.5,
        "0.001s" => 0.001,
        // A wait of 0 means the default of several minutes, so a client with a short timeout gets
        // no response.
        "0s" => return player.raw("GET", &asked, None, Duration::from_millis(300)).is_err(),
        other => panic!("{other}"),
    };
    // A wait that is misread ends early, or only after minutes. Unit tests check the jitter.
    player.raw("GET", &asked, None, TIMEOUT).is_ok_and(|raw| raw.took.as_secs_f64() >= seconds)
}

fn status_of(player: &mut Player, agent: &str) -> String {
    let members = player.get("/v1/agent/members");
    let of = members.as_array().into_iter().flatten().filter(|member| member["Name"] == agent);
    let statuses: Vec<String> = of.map(|member| member["Status"].to_string()).collect();
    format!("[{}]", statuses.join(", "))
}

fn newest_event(player: &mut Player) -> String {
    let Ok(raw) = player.raw("GET", "/v1/event/list?name=deploy", None, TIMEOUT) else {
        return "no answer".to_owned();
    };
    let events = raw.json();
    let last = events.as_array().and_then(|all| all.last()).cloned().unwrap_or_default();
    let id = last["ID"].as_str().unwrap_or_default().replace('-', "");
    let halves = id.split_at_checked(16).map(|(high, low)| {
        let half = |hex| u64::from_str_radix(hex, 16).unwrap_or_default();
        half(high) ^ half(low)
    });
    (halves.map(|index| index.to_string()).as_deref() == raw.header("x-consul-index")).to_string()
}

/// Returns the distinct answers to repeated queries for the service with five instances.
fn bodies(player: &Player, times: usize, options: &str) -> BTreeSet<String> {
    let asked = format!("DIG five.service.consul. A{options}");
    (0..times).map(|_| dns::ask(player.agent_group.dns(None), &asked, TIMEOUT).body).collect()
}

/// Returns the output of `tar` for the archive in a response.
fn tar(raw: Option<&Raw>, args: &[&str]) -> String {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(raw.map_or(&[], |raw| &raw.body)).unwrap();
    let output = Command::new("tar").arg("-f").arg(file.path()).args(args).output().unwrap();
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Formats a list as the recorder did.
fn python_list<'a>(items: impl Iterator<Item = &'a str>) -> String {
    format!("['{}']", items.collect::<Vec<_>>().join("', '"))
}
