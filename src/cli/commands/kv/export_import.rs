//! `remora kv export` and `import`: copy keys to and from a file in `consul kv export` format.

use std::collections::HashMap;
use std::path::Path;

use anyhow::{Context as _, anyhow, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::StatusCode;
use serde::Serialize;
use serde_json::{Map, Value, json};

use remora_client::{Client, Consistency, KeyEntry, Visibility, fits_in_url, prefix_range};
use remora_etcd_proto::{KeyValue, PutRequest, RangeRequest};
use remora_model::{decode_text, limits};
use remora_text::units::{self, Unit};

use crate::cli::console::input::read_file;
use crate::cli::console::output::{self, CommonArgs};
use crate::cli::console::progress::Progress;
use crate::cli::console::visibility;
use crate::cli::{CliError, Result};

/// Maximum number of concurrent writes of an import.
const MAX_CONCURRENT_WRITES: usize = 32;

#[derive(clap::Args)]
pub(in crate::cli) struct ExportArgs {
    /// Only keys that start with this
    #[arg(default_value = "")]
    prefix: String,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(clap::Args)]
pub(in crate::cli) struct ImportArgs {
    /// File that `remora kv export` wrote, `-` for standard input
    file: String,
    /// Prefix to add to every key
    #[arg(long, value_name = "PREFIX", default_value = "")]
    prefix: String,
    #[command(flatten)]
    common: CommonArgs,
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

/// A caller without a token is not told whether a list was filtered, but etcd's range needs all keys.
async fn may_read_all(api: &Client, prefix: &str) -> Result<bool> {
    match api.call(&RangeRequest { count_only: true, ..prefix_range(prefix) }).await {
        Ok(_) => Ok(true),
        Err(error) if error.has_status(StatusCode::FORBIDDEN) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

pub(super) async fn export(args: &ExportArgs) -> Result {
    let api = args.common.api.open()?;
    let keys = api.keys(&args.prefix, Consistency::Consistent).await?;
    visibility::check_keys(&api, &args.prefix, &keys).await?;
    let is_partial = match keys.visibility {
        Visibility::Complete => false,
        Visibility::Filtered => true,
        Visibility::Unknown => !may_read_all(&api, &args.prefix).await?,
    };
    let mut entries = Vec::new();
    for KeyEntry { key, flags, value, .. } in keys.items.into_iter().map(|entry| entry.value) {
        entries.push(Entry { key: Some(key), key64: None, flags, value: STANDARD.encode(value) });
    }
    // Consul's JSON cannot represent keys that are not UTF-8, but etcd's can.
    if keys.omitted > 0 {
        for KeyValue { key, value, .. } in api.call(&prefix_range(&args.prefix)).await?.kvs {
            if str::from_utf8(&key).is_err() {
                let key64 = Some(STANDARD.encode(key));
                entries.push(Entry { key: None, key64, flags: 0, value: STANDARD.encode(value) });
            }
        }
    }
    output::print_json(&entries)?;
    // A script would keep the file as a backup of all keys.
    if is_partial {
        let why = "the export is incomplete: use a token that may read all of these keys, or a narrower prefix";
        return Err(anyhow!(why).into());
    }
    Ok(())
}

/// Reads an export from a file. As in Consul, `@FILE` and the JSON itself work too.
fn read_export(source: &str) -> Result<Vec<u8>> {
    let is_file = Path::new(source).exists();
    if !is_file && source.starts_with('[') {
        return Ok(source.into());
    }
    let file = source.strip_prefix('@').filter(|_| !is_file).unwrap_or(source);
    read_file(Path::new(file), limits::CLI_RESPONSE)
}

/// Imports a file. The whole file is validated before the first key is written.
pub(super) async fn import(args: &ImportArgs) -> Result {
    let pairs = parse(&read_export(&args.file)?, &args.prefix)
        .map_err(|why| CliError::usage(anyhow!("{}: {why}", args.file)))?;
    let api = args.common.api.open()?;
    let count = pairs.len();
    let mut written = 0;
    let progress = Progress::new("importing", Unit::Keys, Some(count as u64));
    let puts = stream::iter(pairs).map(|pair| put(&api, pair));
    let confirmed = puts.buffer_unordered(MAX_CONCURRENT_WRITES).inspect_ok(|()| {
        written += 1;
        progress.add(1);
    });
    let imported = confirmed.try_collect::<()>().await;
    drop(progress);
    if let Err(failure) = imported {
        let message = format!(
            "imported {written} of {}; importing again is safe",
            units::count(count, "key")
        );
        return Err(CliError { error: failure.error.context(message), ..failure });
    }
    let text = format!("imported {}", units::count(count, "key"));
    args.common.output.print(&json!({ "imported": count }), &text)
}

/// A key of an export, decoded.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::cli) struct Pair {
    pub(in crate::cli) key: Vec<u8>,
    pub(in crate::cli) flags: u64,
    pub(in crate::cli) value: Vec<u8>,
}

/// Parses an export, and puts `prefix` before every key.
pub(in crate::cli) fn parse(bytes: &[u8], prefix: &str) -> anyhow::Result<Vec<Pair>> {
    let text = decode_text(bytes).context("not an export of keys: the file is not text")?;
    let entries: Vec<Map<String, Value>> = serde_json::from_str(&text).map_err(|error| {
        let (line, column) = (error.line(), error.column());
        match error.is_data() {
            true => anyhow!("line {line}: a list of keys is expected, as `kv export` writes it"),
            false => anyhow!("line {line}, column {column}: invalid JSON"),
        }
    })?;
    let mut seen = HashMap::new();
    let mut pairs = Vec::new();
    for (nth, entry) in (1..).zip(entries) {
        let invalid = |what: &str| anyhow!("entry {nth}: {what}");
        let entry = parse_entry(entry).map_err(|what| invalid(&what.to_string()))?;
        let key = match (entry.key, entry.key64) {
            (Some(key), None) => key.into_bytes(),
            (None, Some(key)) => {
                STANDARD.decode(key).map_err(|_| invalid("key64 is not base64"))?
            }
            _ => return Err(invalid("exactly one of key and key64 is required")),
        };
        let key = [prefix.as_bytes(), &key].concat();
        ensure!(!key.is_empty(), invalid("the key is empty"));
        let value = STANDARD.decode(entry.value).map_err(|_| invalid("value is not base64"))?;
        if let Some(first) = seen.insert(key.clone(), nth) {
            return Err(invalid(&format!("the key duplicates entry {first}")));
        }
        pairs.push(Pair { key, flags: entry.flags, value });
    }
    Ok(pairs)
}

fn parse_entry(mut entry: Map<String, Value>) -> anyhow::Result<Entry> {
    let mut text = |name: &str| match entry.remove(name) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok(Some(text)),
        Some(other) => Err(anyhow!("{name} is not a string: {other}")),
    };
    let (key, key64, value) = (text("key")?, text("key64")?, text("value")?.unwrap_or_default());
    // Recent Consul versions export these fields. The open-source edition has only the defaults.
    for (name, value) in [("namespace", text("namespace")?), ("partition", text("partition")?)] {
        if let Some(value) = value.filter(|value| !["", "default"].contains(&&**value)) {
            bail!("there is no {name} {value:?} here, only \"default\"");
        }
    }
    let flags = match entry.remove("flags") {
        None => 0,
        Some(flags) => flags.as_u64().ok_or_else(|| anyhow!("flags is not a number: {flags}"))?,
    };
    match entry.keys().next() {
        Some(name) => bail!("there is no field {name:?}"),
        None => Ok(Entry { key, key64, flags, value }),
    }
}

/// Writes one key, preferably through Consul's API, which keeps the flags. Falls back to etcd's API
/// for a key without flags that doesn't fit in a URL, or whose value Consul's API rejects as too
/// large.
async fn put(api: &Client, pair: Pair) -> Result {
    let Pair { key, flags, value } = pair;
    let key_text = String::from_utf8_lossy(&key).into_owned();
    let context = || format!("the write of {key_text:?} failed");
    if let Some(name) = str::from_utf8(&key).ok().filter(|key| fits_in_url(key)) {
        match api.put_key(name, value.clone(), Some(flags), None).await {
            Err(error) if error.has_status(StatusCode::PAYLOAD_TOO_LARGE) && flags == 0 => {}
            result => return Ok(result.map(drop).with_context(context)?),
        }
    } else if flags != 0 {
        return Err(
            anyhow!("{key_text:?}: cannot set flags on a key that does not fit in a URL").into()
        );
    }
    let request = PutRequest { key: key.into(), value: value.into(), ..Default::default() };
    Ok(api.call(&request).await.map(drop).with_context(context)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_errors_name_the_entry_and_the_reason() {
        let table = [
            (r#"{"key":"a"}"#, "line 1: a list of keys is expected"),
            (r#"[{"key":"a"}"#, "line 1, column 12: invalid JSON"),
            (r#"[{"key":7}]"#, "entry 1: key is not a string: 7"),
            (r#"[{"key":"a","flags":"x"}]"#, "entry 1: flags is not a number: \"x\""),
            (r#"[{"value":""}]"#, "entry 1: exactly one of key and key64"),
            (r#"[{"key":"a"},{"key":"b","value":"*"}]"#, "entry 2: value is not base64"),
            (r#"[{"key":"a"},{"key64":"YQ=="}]"#, "entry 2: the key duplicates entry 1"),
            (r#"[{"key":""}]"#, "entry 1: the key is empty"),
            (r#"[{"key":"a","vlaue":""}]"#, "entry 1: there is no field \"vlaue\""),
        ];
        for (text, expected) in table {
            let message = parse(text.as_bytes(), "").expect_err(text).to_string();
            assert!(message.contains(expected), "{text}: {message}");
        }
    }

    #[test]
    fn an_export_of_consul_is_parsed() {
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
        assert_eq!(parse(&windows.concat(), "p/").unwrap(), pairs);
    }
}
