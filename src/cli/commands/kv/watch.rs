//! `remora kv watch`: prints the changes of keys, or runs a command for each event.

mod key_revisions;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use tokio::time::sleep;

use remora_client::{Client, Error, WatchStream, prefix_range};
use remora_etcd_proto::{KeyValue, RangeRequest, WatchCreateRequest};
use remora_lifecycle::Backoff;
use remora_text::printable;

use super::format_value;
use crate::cli::console::output::{self, CommonArgs};
use crate::cli::{CliError, Result, handler};
use key_revisions::{KeyRevisions, list, value};

/// Minimum and maximum backoff before reconnecting to the agent.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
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

/// The reason why a watch stream ended.
enum StreamEnd {
    /// The stream failed or was closed. A new stream may succeed.
    Disconnected(CliError),
    /// The next events were compacted up to this revision, or a backup was restored at this
    /// revision.
    Compacted(i64),
}

pub(super) async fn run(args: &Args) -> Result {
    let api = args.common.api.open()?;
    let range = match args.key.as_str() {
        key if args.prefix => prefix_range(key),
        "" => return Err(Error::EmptyKey.into()),
        key => RangeRequest { key: key.to_owned().into(), ..Default::default() },
    };
    KeyWatch { api: &api, args, range, next: args.rev, known: None }.follow().await
}

/// A watch that resumes after a lost connection.
struct KeyWatch<'a> {
    api: &'a Client,
    args: &'a Args,
    range: RangeRequest,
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
                Ok(stream) => {
                    has_connected = true;
                    backoff.reset();
                    self.read(stream).await?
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
            if failure.is_denial(self.api) {
                return Err(failure);
            }
            note!("the watch was interrupted, reconnecting: {:#}", failure.error);
            sleep(backoff.next_delay()).await;
        }
    }

    async fn open(&self) -> Result<WatchStream<'a>> {
        let create = WatchCreateRequest {
            key: self.range.key.clone(),
            range_end: self.range.range_end.clone(),
            start_revision: self.next.unwrap_or(0),
            ..Default::default()
        };
        Ok(self.api.watch(&create).await?)
    }

    async fn read(&mut self, mut stream: WatchStream<'_>) -> Result<StreamEnd> {
        loop {
            let result = match stream.next().await {
                Ok(result) => result,
                Err(error) if !error.is_transient() => return Err(error.into()),
                Err(error) => return Ok(StreamEnd::Disconnected(error.into())),
            };
            if result.canceled {
                return match result.compact_revision {
                    0 => Err(anyhow!("the watch was cancelled: {}", result.cancel_reason).into()),
                    to => Ok(StreamEnd::Compacted(to)),
                };
            }
            if result.created && self.known.is_none() {
                let current = result.header.context("the response has no revision")?.revision;
                // Without `--rev`, the watch starts after the revision of this response.
                let before = self.next.get_or_insert(current + 1).saturating_sub(1);
                match list(self.api, &self.range, Some(before)).await {
                    Ok(listing) => self.known = Some(KeyRevisions::from(listing)),
                    // The requested revision is compacted, or still in the future.
                    Err(failure) if self.args.rev.is_some() && !failure.is_denial(self.api) => {}
                    Err(failure) => return Ok(StreamEnd::Disconnected(failure)),
                }
            }
            for event in &result.events {
                let Some(entry) = event.kv() else { continue };
                self.report(event.is_put(), entry)?;
                self.next = Some(entry.mod_revision + 1);
            }
        }
    }

    fn report(&mut self, is_put: bool, entry: &KeyValue) -> Result {
        self.known.get_or_insert_default().apply(is_put, entry);
        let kind = if is_put { "PUT" } else { "DELETE" };
        let KeyValue { key, value, mod_revision: revision, .. } = entry;
        if !self.args.command.is_empty() {
            let variables = [
                ("REMORA_EVENT", kind.into()),
                ("REMORA_KEY", OsString::from_vec(key.to_vec())),
                ("REMORA_REVISION", revision.to_string().into()),
            ];
            return handler::run(&self.args.command, &variables, value);
        }
        let text = str::from_utf8(key);
        if self.args.common.output.json {
            let mut row = json!({ "event": kind, "revision": revision });
            match text {
                Ok(key) => row["key"] = key.into(),
                Err(_) => row["key64"] = STANDARD.encode(key).into(),
            }
            if is_put {
                row["value"] = STANDARD.encode(value).into();
            }
            return output::print(&row.to_string());
        }
        let key = text.map_or_else(|_| format_value(key), printable);
        output::print(&format!("{kind} {key} {revision} {}", format_value(value)))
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
        for (is_put, mut entry) in changes {
            if is_put {
                match value(self.api, entry.key.clone(), listing.revision).await {
                    Ok(value) => entry.value = value,
                    Err(failure) => return Ok(Some(failure)),
                }
            }
            self.report(is_put, &entry)?;
        }
        self.next = Some(listing.revision + 1);
        Ok(None)
    }
}
