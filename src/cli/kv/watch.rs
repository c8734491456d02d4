//! `remora kv watch`: prints the changes of keys, or runs a command for each event.

mod key_revisions;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::sleep;

use remora_lifecycle::Backoff;
use remora_text::printable;

use super::{format_value, prefix_range};
use crate::cli::api::{Api, Lines};
use crate::cli::output::{self, CommonArgs};
use crate::cli::{CliError, Result, handler};
use key_revisions::{KeyRevisions, list, value};

/// Minimum and maximum backoff before reconnecting to the agent.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));

#[derive(clap::Args)]
pub(super) struct Args {
    /// Name of the key
    key: String,
    /// Watch every key that starts with KEY
    #[arg(long)]
    prefix: bool,
    /// First revision to report [default: the next one]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..))]
    rev: Option<i64>,
    #[command(flatten)]
    common: CommonArgs,
    /// Command to run for each change, one at a time. It gets the value on standard input, and
    /// REMORA_EVENT (PUT or DELETE), REMORA_KEY and REMORA_REVISION. The watch ends when a
    /// command fails
    #[arg(last = true, value_name = "CMD")]
    command: Vec<String>,
}

/// One line of etcd's JSON gateway.
#[derive(Deserialize)]
struct Line {
    #[serde(default)]
    result: WatchResult,
    error: Option<Value>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct WatchResult {
    header: Header,
    created: bool,
    canceled: bool,
    cancel_reason: String,
    compact_revision: String,
    events: Vec<Event>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Header {
    revision: String,
}

#[derive(Deserialize)]
struct Event {
    /// `PUT` or `DELETE`. The gateway omits the field for a put.
    #[serde(rename = "type", default = "put")]
    kind: String,
    kv: Row,
}

fn put() -> String {
    "PUT".to_owned()
}

#[derive(Deserialize)]
struct Row {
    /// Base64, like the value.
    key: String,
    #[serde(default)]
    value: String,
    mod_revision: String,
}

impl Event {
    fn is_put(&self) -> bool {
        self.kind == "PUT"
    }
}

/// Parses a 64-bit integer, which the gateway encodes as a string.
fn number(text: &str) -> Result<i64> {
    Ok(text.parse().with_context(|| format!("{text:?} is not a number"))?)
}

/// Returns an error text without the prefixes that gRPC and etcd add.
fn description(error: &str) -> &str {
    let text = error.split_once(" desc = ").map_or(error, |(_, text)| text);
    text.strip_prefix("etcdserver: ").unwrap_or(text)
}

/// The reason why a watch stream ended.
enum StreamEnd {
    /// The stream failed or was closed. A new stream may succeed.
    Disconnected(CliError),
    /// The next events were compacted up to this revision, or a backup was restored at this
    /// revision.
    Compacted(i64),
}

pub(super) fn run(args: &Args) -> Result {
    let api = args.common.api.open()?;
    let range = match args.prefix {
        false if args.key.is_empty() => {
            return Err(CliError::usage(anyhow!("a key must not be empty")));
        }
        false => json!({"key": STANDARD.encode(&args.key)}),
        true => prefix_range(&args.key),
    };
    let mut watch = KeyWatch { api: &api, args, range, next: args.rev, known: None };
    api.block_on(watch.follow())
}

/// A watch that resumes after a lost connection.
struct KeyWatch<'a> {
    api: &'a Api,
    args: &'a Args,
    range: Value,
    /// The next revision to report. `None` means from now on.
    next: Option<i64>,
    /// The keys as last reported. `None` if the keys before the first event are unknown.
    known: Option<KeyRevisions>,
}

impl<'a> KeyWatch<'a> {
    /// Runs the watch. After a lost connection, reconnects and resumes at the next revision.
    async fn follow(&mut self) -> Result {
        let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
        let mut has_connected = false;
        loop {
            let end = match self.open().await {
                Ok(lines) => {
                    has_connected = true;
                    backoff.reset();
                    self.read(lines).await?
                }
                // A failure of the first connection is not retried.
                Err(failure) if !has_connected => return Err(failure),
                Err(failure) => StreamEnd::Disconnected(failure),
            };
            let failure = match end {
                StreamEnd::Disconnected(failure) => failure,
                StreamEnd::Compacted(to) if self.known.is_none() => {
                    let from = self.next.unwrap_or(0);
                    let text = format!("history begins at {to} (--rev {to})");
                    return Err(anyhow!("revision {from} has been compacted: {text}").into());
                }
                StreamEnd::Compacted(to) => match self.catch_up(to).await? {
                    None => continue,
                    Some(failure) => failure,
                },
            };
            note!("the watch was interrupted, reconnecting: {:#}", failure.error);
            sleep(backoff.next_delay()).await;
        }
    }

    async fn open(&self) -> Result<Lines<'a>> {
        let mut create = self.range.clone();
        create["start_revision"] = self.next.unwrap_or(0).into();
        let body = json!({ "create_request": create }).to_string();
        let api = self.api;
        api.lines(Method::POST, "/v3/watch", body.into_bytes()).await
    }

    async fn read(&mut self, mut lines: Lines<'_>) -> Result<StreamEnd> {
        loop {
            let line = match lines.next().await {
                Ok(Some(line)) => line,
                Ok(None) => {
                    return Ok(StreamEnd::Disconnected(
                        anyhow!("the agent closed the stream").into(),
                    ));
                }
                Err(failure) => return Ok(StreamEnd::Disconnected(failure)),
            };
            let line: Line =
                serde_json::from_slice(&line).context("cannot parse the agent's response")?;
            if let Some(error) = line.error {
                let reason = description(error["message"].as_str().unwrap_or("unknown error"));
                return Ok(StreamEnd::Disconnected(anyhow!("{reason}").into()));
            }
            let result = line.result;
            if result.canceled {
                return match result.compact_revision.parse() {
                    Ok(to) => Ok(StreamEnd::Compacted(to)),
                    Err(_) => {
                        let reason = description(&result.cancel_reason);
                        Err(anyhow!("the watch was cancelled: {reason}").into())
                    }
                };
            }
            if result.created && self.known.is_none() {
                let current = number(&result.header.revision)?;
                // Without `--rev`, the watch starts after the revision of this response.
                let before = self.next.get_or_insert(current + 1).saturating_sub(1);
                match list(self.api, &self.range, Some(before)).await {
                    Ok(listing) => self.known = Some(KeyRevisions::from(listing)),
                    // The requested revision is compacted, or still in the future.
                    Err(_) if self.args.rev.is_some() => {}
                    Err(failure) => return Ok(StreamEnd::Disconnected(failure)),
                }
            }
            for event in &result.events {
                self.report(event)?;
            }
            if let Some(last) = result.events.last() {
                self.next = Some(number(&last.kv.mod_revision)? + 1);
            }
        }
    }

    fn report(&mut self, event: &Event) -> Result {
        self.known.get_or_insert_default().apply(event)?;
        report(event, self.args)
    }

    /// Reports the changes that were missed, by comparing with a new listing, and resumes after
    /// that listing. Returns a failure inside `Ok` if the caller should retry.
    async fn catch_up(&mut self, to: i64) -> Result<Option<CliError>> {
        let from = self.next.unwrap_or(0);
        let listing = match list(self.api, &self.range, None).await {
            Ok(listing) => listing,
            Err(failure) => return Ok(Some(failure)),
        };
        note!(
            "revision {from} was compacted, or a backup was restored: history begins at {to}, and \
             the following events are the net changes"
        );
        let changes = self.known.get_or_insert_default().changes(&listing);
        for mut event in changes {
            if event.is_put() {
                match value(self.api, &event.kv.key, listing.revision).await {
                    Ok(value) => event.kv.value = value,
                    Err(failure) => return Ok(Some(failure)),
                }
            }
            self.report(&event)?;
        }
        self.next = Some(listing.revision + 1);
        Ok(None)
    }
}

fn report(event: &Event, args: &Args) -> Result {
    let decode = |text: &str| STANDARD.decode(text).context("a key or value that is not base64");
    let (key, value) = (decode(&event.kv.key)?, decode(&event.kv.value)?);
    if !args.command.is_empty() {
        return run_command(&args.command, event, key, &value);
    }
    let revision = &event.kv.mod_revision;
    let text = std::str::from_utf8(&key);
    if args.common.output.json {
        let mut row = json!({"event": event.kind, "revision": revision.parse::<i64>().ok()});
        match text {
            Ok(key) => row["key"] = key.into(),
            Err(_) => row["key64"] = event.kv.key.as_str().into(),
        }
        if event.kind == "PUT" {
            row["value"] = event.kv.value.as_str().into();
        }
        return output::print(&row.to_string());
    }
    let key = text.map_or_else(|_| format_value(key.clone()), printable);
    output::print(&format!("{} {key} {revision} {}", event.kind, format_value(value)))
}

/// Runs the command for one event.
fn run_command(argv: &[String], event: &Event, key: Vec<u8>, value: &[u8]) -> Result {
    let variables = [
        ("REMORA_EVENT", event.kind.clone().into()),
        ("REMORA_KEY", OsString::from_vec(key)),
        ("REMORA_REVISION", event.kv.mod_revision.clone().into()),
    ];
    handler::run(argv, &variables, value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_shown_without_protocol_prefixes() {
        let raw = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
        assert_eq!(description(raw), "permission denied");
        assert_eq!(description("no leader"), "no leader");
    }

    #[test]
    fn a_line_of_the_gateway_is_parsed() {
        let line = r#"{"result":{"header":{"revision":"7"},"events":[
            {"kv":{"key":"YQ==","mod_revision":"7","value":"Yg=="}},
            {"type":"DELETE","kv":{"key":"YQ==","mod_revision":"8"}}]}}"#;
        let line: Line = serde_json::from_str(line).expect("a line");
        let kinds: Vec<&str> = line.result.events.iter().map(|event| &*event.kind).collect();
        assert_eq!((kinds, line.result.header.revision.as_str()), (vec!["PUT", "DELETE"], "7"));
        let gone = r#"{"result":{"header":{},"canceled":true,"compact_revision":"5"}}"#;
        let gone: Line = serde_json::from_str(gone).expect("a line");
        assert_eq!((gone.result.canceled, &*gone.result.compact_revision), (true, "5"));
    }
}
