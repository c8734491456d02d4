//! `remora kv export` and `import`: copy keys to and from a file in `consul kv export` format.

use std::collections::HashMap;
use std::path::Path;

use anyhow::{Context as _, anyhow};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::cli::api::Api;
use crate::cli::input::read_file;
use crate::cli::output::{self, Asked};
use crate::cli::progress::{Progress, Unit};
use crate::cli::{Failure, Result};
use crate::model::{decode_text, limits};

use super::{all_below, over_limit, prefix_path};

/// Maximum number of concurrent writes of an import.
const AT_ONCE: usize = 32;

#[derive(clap::Args)]
pub(super) struct ExportArgs {
    /// Only keys that start with this
    #[arg(default_value = "")]
    prefix: String,
    #[command(flatten)]
    asked: Asked,
}

#[derive(clap::Args)]
pub(super) struct ImportArgs {
    /// File that `remora kv export` wrote, `-` for standard input
    file: String,
    /// Prefix to add to every key
    #[arg(long, value_name = "PREFIX", default_value = "")]
    prefix: String,
    #[command(flatten)]
    asked: Asked,
}

/// One key of an export.
#[derive(Debug, Serialize, PartialEq, Eq)]
struct Entry {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// The key in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    key64: Option<String>,
    flags: u64,
    /// Base64.
    value: String,
}

/// A key as `/v1/kv` lists it.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    key: String,
    flags: u64,
    value: Option<String>,
}

pub(super) fn export(args: &ExportArgs) -> Result {
    let api = args.asked.api.open()?;
    let reply = api.get(&format!("{}?recurse&consistent", prefix_path(&args.prefix)?))?;
    let (omitted, visibility) = (reply.omitted, reply.visibility);
    let listed: Vec<Listed> = match reply.status {
        StatusCode::NOT_FOUND => Vec::new(),
        _ => reply.success()?.json()?,
    };
    let entry = |listed: Listed| Entry {
        key: Some(listed.key),
        key64: None,
        flags: listed.flags,
        value: listed.value.unwrap_or_default(),
    };
    let mut entries: Vec<Entry> = listed.into_iter().map(entry).collect();
    api.sees_keys(visibility, &args.prefix, entries.is_empty() && omitted == 0)?;
    if omitted > 0 {
        entries.extend(not_text(&api, &args.prefix)?);
    }
    output::print_json(&entries)
}

/// Fetches the keys that are not UTF-8 through etcd's API. Consul's JSON cannot represent them.
fn not_text(api: &Api, prefix: &str) -> Result<Vec<Entry>> {
    #[derive(Deserialize)]
    struct Answer {
        #[serde(default)]
        kvs: Vec<Row>,
    }
    #[derive(Deserialize)]
    struct Row {
        key: String,
        #[serde(default)]
        value: String,
    }
    let ask = all_below(prefix).to_string().into_bytes();
    let answer: Answer = api.post("/v3/kv/range", ask)?.success()?.json()?;
    let mut entries = Vec::new();
    for Row { key, value } in answer.kvs {
        let bytes = STANDARD.decode(&key).context("a key that is no base64")?;
        if std::str::from_utf8(&bytes).is_err() {
            entries.push(Entry { key: None, key64: Some(key), flags: 0, value });
        }
    }
    Ok(entries)
}

/// Imports a file. The whole file is validated before the first key is written.
pub(super) fn import(args: &ImportArgs) -> Result {
    let pairs = parse(&read_file(Path::new(&args.file), limits::CLI_ANSWER)?, &args.prefix)
        .map_err(|why| Failure::usage(anyhow!("{}: {why}", args.file)))?;
    let api = args.asked.api.open()?;
    let count = pairs.len();
    let mut written = 0;
    let progress = Progress::new("importing", Unit::Keys, Some(count as u64));
    let imported: Result = api.block_on(async {
        let mut puts = stream::iter(pairs).map(|pair| put(&api, pair)).buffer_unordered(AT_ONCE);
        while puts.try_next().await?.is_some() {
            written += 1;
            progress.add(1);
        }
        Ok(())
    });
    drop(progress);
    if let Err(failure) = imported {
        let said = format!("{written} of {count} keys were written; importing again is safe");
        return Err(Failure { error: failure.error.context(said), ..failure });
    }
    if args.asked.output.json {
        return output::print_json(&json!({ "imported": count }));
    }
    output::print(&format!("imported {count} keys"))
}

/// A key that is to be written.
#[derive(Debug, PartialEq, Eq)]
struct Pair {
    key: Vec<u8>,
    flags: u64,
    value: Vec<u8>,
}

fn parse(bytes: &[u8], prefix: &str) -> std::result::Result<Vec<Pair>, String> {
    let text = decode_text(bytes).ok_or("that is no text, and so no export of keys")?;
    let entries: Vec<Map<String, Value>> = serde_json::from_str(&text).map_err(|error| {
        let (line, column) = (error.line(), error.column());
        match error.is_data() {
            true => format!("line {line}: a list of keys is expected, as `kv export` writes it"),
            false => format!("line {line}, column {column}: that is no JSON"),
        }
    })?;
    let mut seen = HashMap::new();
    let mut pairs = Vec::new();
    for (nth, entry) in (1..).zip(entries) {
        let no = |what: &str| format!("entry {nth}: {what}");
        let entry = understood(entry).map_err(|what| no(&what))?;
        let key = match (entry.key, entry.key64) {
            (Some(key), None) => key.into_bytes(),
            (None, Some(key)) => STANDARD.decode(key).map_err(|_| no("key64 is no base64"))?,
            _ => return Err(no("it has to have a key, or else a key64")),
        };
        let key = [prefix.as_bytes(), &key].concat();
        if key.is_empty() {
            return Err(no("the key is empty"));
        }
        let value = STANDARD.decode(entry.value).map_err(|_| no("value is no base64"))?;
        if let Some(first) = seen.insert(key.clone(), nth) {
            return Err(no(&format!("the key is that of entry {first}")));
        }
        pairs.push(Pair { key, flags: entry.flags, value });
    }
    Ok(pairs)
}

fn understood(mut entry: Map<String, Value>) -> std::result::Result<Entry, String> {
    let mut text = |name: &str| match entry.remove(name) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok(Some(text)),
        Some(other) => Err(format!("{name} is no text: {other}")),
    };
    let (key, key64, value) = (text("key")?, text("key64")?, text("value")?.unwrap_or_default());
    // Recent Consul versions export these fields. The open-source edition has only the defaults.
    for (name, value) in [("namespace", text("namespace")?), ("partition", text("partition")?)] {
        if let Some(value) = value.filter(|value| !["", "default"].contains(&&**value)) {
            return Err(format!("there is no {name} {value:?} here, only \"default\""));
        }
    }
    let flags = match entry.remove("flags") {
        None => 0,
        Some(flags) => flags.as_u64().ok_or_else(|| format!("flags are no number: {flags}"))?,
    };
    match entry.keys().next() {
        Some(name) => Err(format!("there is no field {name:?}")),
        None => Ok(Entry { key, key64, flags, value }),
    }
}

/// Writes one key, preferably through Consul's API, which keeps the flags. Falls back to etcd's API
/// for a key without flags that doesn't fit in a URL, or whose value Consul's API rejects as too
/// large.
async fn put(api: &Api, pair: Pair) -> Result {
    let Pair { key, flags, value } = pair;
    let named = std::str::from_utf8(&key).ok().and_then(|key| prefix_path(key).ok());
    let shown = String::from_utf8_lossy(&key).into_owned();
    let failed = |failure: Failure| Failure {
        error: failure.error.context(format!("{shown:?} was not written")),
        ..failure
    };
    if let Some(path) = named {
        let path = format!("{path}?flags={flags}");
        let reply = api.send(Method::PUT, &path, value.clone()).await.map_err(failed)?;
        let bounded = reply.status == StatusCode::PAYLOAD_TOO_LARGE;
        if !bounded || flags != 0 {
            let written = reply.success().map(|_| ());
            let written = if bounded { written.map_err(over_limit) } else { written };
            return written.map_err(failed);
        }
    } else if flags != 0 {
        return Err(anyhow!("{shown:?}: no URL can name it, and so it has no flags").into());
    }
    let body = json!({"key": STANDARD.encode(&key), "value": STANDARD.encode(value)});
    let reply = api.send(Method::POST, "/v3/kv/put", body.to_string().into_bytes()).await;
    reply.and_then(|reply| reply.success()).map(|_| ()).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_imported_is_named() {
        let table = [
            (r#"{"key":"a"}"#, "line 1: a list of keys is expected"),
            (r#"[{"key":"a"}"#, "line 1, column 12: that is no JSON"),
            (r#"[{"key":7}]"#, "entry 1: key is no text: 7"),
            (r#"[{"key":"a","flags":"x"}]"#, "entry 1: flags are no number: \"x\""),
            (r#"[{"value":""}]"#, "entry 1: it has to have a key"),
            (r#"[{"key":"a"},{"key":"b","value":"*"}]"#, "entry 2: value is no base64"),
            (r#"[{"key":"a"},{"key64":"YQ=="}]"#, "entry 2: the key is that of entry 1"),
            (r#"[{"key":""}]"#, "entry 1: the key is empty"),
            (r#"[{"key":"a","vlaue":""}]"#, "entry 1: there is no field \"vlaue\""),
        ];
        for (text, expected) in table {
            let said = parse(text.as_bytes(), "").expect_err(text);
            assert!(said.contains(expected), "{text}: {said}");
        }
    }

    #[test]
    fn what_consul_exports_is_understood() {
        let text =
            r#"[{"key": "app/a", "flags": 42, "value": "eA=="}, {"key64": "/w==", "value": ""}]"#;
        let pairs = parse(text.as_bytes(), "p/").expect("pairs");
        let pair = |key: &[u8], flags, value: &[u8]| Pair {
            key: key.to_vec(),
            flags,
            value: value.to_vec(),
        };
        assert_eq!(pairs, [pair(b"p/app/a", 42, b"x"), pair(b"p/\xff", 0, b"")]);
        let windows =
            [&b"\xff\xfe"[..], &text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()];
        assert_eq!(parse(&windows.concat(), "p/").as_ref(), Ok(&pairs));
    }
}
