//! `remora kv`: reads and writes keys.

mod delete;
pub(super) mod export_import;
mod get;
mod watch;

use anyhow::{Context as _, anyhow};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use remora_model::limits;
use remora_net::http::url::clean;
use remora_text::printable;
use remora_text::units::count;

use super::api::{Api, escape, escape_path, fits_in_url};
use super::input::read_value;
use super::output::{self, CommonArgs, OutputArgs};
use super::{CliError, Result};

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Print the value of a key, byte for byte
    Get(get::Args),
    /// Write a key
    Put(PutArgs),
    /// Delete a key, or all keys with a prefix
    #[command(visible_alias = "delete")]
    Del(delete::Args),
    /// List the keys and folders directly below a folder
    #[command(visible_alias = "list")]
    Ls {
        /// Folder, such as `app/`; without one the top level
        #[arg(default_value = "", hide_default_value = true)]
        folder: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// List all keys below a folder, with their values
    Tree {
        /// Folder, such as `app/`; without one the top level
        #[arg(default_value = "", hide_default_value = true)]
        folder: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Print the changes of a key until interrupted, or run a command for each change
    Watch(watch::Args),
    /// Print keys with their values and flags as JSON
    Export(export_import::ExportArgs),
    /// Write the keys of an export
    Import(export_import::ImportArgs),
}

#[derive(clap::Args)]
struct PutArgs {
    /// Name of the key
    key: String,
    /// Value; `-` reads it from standard input, `@FILE` from a file. A key that ends in `/` needs
    /// none
    #[arg(allow_hyphen_values = true)]
    value: Option<String>,
    /// Write only if the key is at this revision; 0: only if the key does not exist
    #[arg(long, value_name = "N")]
    cas: Option<u64>,
    /// Number to store with the key, for the app's own use
    #[arg(long, value_name = "N")]
    flags: Option<u64>,
    /// Decode the value from base64
    #[arg(long)]
    base64: bool,
    #[command(flatten)]
    common: CommonArgs,
}

/// A key as the API lists it.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Row {
    key: String,
    /// Base64; none for an empty value.
    value: Option<String>,
    modify_index: u64,
}

pub(super) fn run(args: &Args) -> Result {
    match &args.command {
        Command::Get(args) => get::run(args),
        Command::Put(args) => put(args),
        Command::Del(args) => delete::run(args),
        Command::Ls { folder, common } => {
            print_names(&common.api.open()?, &as_folder(folder), "/", common.output)
        }
        Command::Tree { folder, common } => tree(&common.api.open()?, folder, common.output),
        Command::Watch(args) => watch::run(args),
        Command::Export(args) => export_import::export(args),
        Command::Import(args) => export_import::import(args),
    }
}

/// Resolves a key with a leading or doubled slash. etcd's clients store such keys literally, while
/// Consul's clients mean the key without the extra slashes. Returns the existing key that `get`
/// finds, or else the key as given.
fn resolve_key(api: &Api, key: &str) -> String {
    let found = without_extra_slashes(key).and_then(|_| find(api, key));
    found.map_or_else(|| key.to_owned(), |row| row.key)
}

/// Returns the prefix without its extra slashes, if it has keys.
fn other_prefix(api: &Api, prefix: &str) -> Option<String> {
    let other = without_extra_slashes(prefix)?;
    let reply = api.get(&format!("{}?keys&separator=/", prefix_path(&other).ok()?)).ok()?;
    reply.status.is_success().then_some(other)
}

/// Returns the key that `get` finds, or none if there is none or it cannot be read.
fn find(api: &Api, key: &str) -> Option<Row> {
    let reply = api.get(&path(key).ok()?).ok()?.success().ok()?;
    reply.json::<Vec<Row>>().ok()?.into_iter().next()
}

/// Explains a failed check-and-set. `current` is the key's revision, if it is known.
fn describe_conflict(key: &str, expected: u64, current: Option<u64>) -> String {
    let conflict = match expected {
        0 => format!("{key:?} already exists"),
        _ => format!("{key:?} is not at revision {expected}"),
    };
    match current {
        Some(current) => format!("{conflict}; its current revision is {current}"),
        None => conflict,
    }
}

/// Returns the key without leading and doubled slashes, or none if it has no such slashes.
fn without_extra_slashes(key: &str) -> Option<String> {
    let cleaned = clean(format!("/{key}").as_bytes())?;
    Some(String::from_utf8_lossy(cleaned.strip_prefix(b"/")?).into_owned())
}

/// Returns the value to write. A missing one is an error, so that an unset shell variable does not
/// empty a key.
fn value_of(args: &PutArgs) -> Result<Vec<u8>> {
    let value = match &args.value {
        // Reads one byte more than any agent accepts, so that the agent reports its own limit.
        Some(value) => read_value(value, limits::CONFIGURABLE_MAX + 1)?,
        None if args.key.ends_with('/') => Vec::new(),
        None => return Err(CliError::usage(anyhow!("specify a value, or '' for an empty one"))),
    };
    if !args.base64 {
        return Ok(value);
    }
    let encoded: Vec<u8> = value.into_iter().filter(|byte| !byte.is_ascii_whitespace()).collect();
    STANDARD.decode(encoded).map_err(|_| CliError::usage(anyhow!("the value is not base64")))
}

fn put(args: &PutArgs) -> Result {
    let value = value_of(args)?;
    let api = args.common.api.open()?;
    let key = &resolve_key(&api, &args.key);
    let params = [("cas", args.cas), ("flags", args.flags)];
    let params = params.iter().filter_map(|(name, value)| Some(format!("{name}={}", (*value)?)));
    let query = params.collect::<Vec<_>>().join("&");
    let mark = if query.is_empty() { "" } else { "?" };
    let reply = api.put(&format!("{}{mark}{query}", path(key)?), value)?;
    if !reply.success()?.json::<bool>()? {
        let current = find(&api, key).filter(|row| row.key == *key).map(|row| row.modify_index);
        let why = match args.cas {
            Some(expected) => describe_conflict(key, expected, current),
            None => format!("the agent refused {key:?}"),
        };
        return Err(anyhow!("not written: {why}").into());
    }
    if args.common.output.json {
        return output::print_json(&true);
    }
    output::print(&format!("written {}", printable(key)))
}

/// Prints the names of the keys with a prefix, each up to the next separator.
fn print_names(api: &Api, prefix: &str, separator: &str, form: OutputArgs) -> Result {
    let reply =
        api.get(&format!("{}?keys&separator={}", prefix_path(prefix)?, escape(separator)))?;
    let omitted = reply.omitted;
    warn_omitted(omitted);
    let visibility = reply.visibility;
    let keys: Vec<String> = match reply.status {
        StatusCode::NOT_FOUND => Vec::new(),
        _ => reply.success()?.json()?,
    };
    api.check_keys_visible(visibility, prefix, keys.is_empty() && omitted == 0)?;
    if form.json {
        return output::print_json(&keys);
    }
    let lines: Vec<String> = keys.iter().map(|key| printable(key)).collect();
    if lines.is_empty() { Ok(()) } else { output::print(&lines.join("\n")) }
}

fn tree(api: &Api, folder: &str, form: OutputArgs) -> Result {
    let url_path = prefix_path(&as_folder(folder))?;
    let reply = api.get(&format!("{url_path}?recurse"))?;
    warn_omitted(reply.omitted);
    if reply.status == StatusCode::NOT_FOUND {
        api.check_keys_visible(reply.visibility, folder, true)?;
        return if form.json { output::print_json(&Vec::<Value>::new()) } else { Ok(()) };
    }
    let reply = reply.success()?;
    api.check_keys_visible(reply.visibility, folder, false)?;
    if form.json {
        return output::print_json(&reply.json::<Value>()?);
    }
    let rows: Vec<Row> = reply.json()?;
    let rows = rows.into_iter().map(table_row).collect::<Result<Vec<_>>>()?;
    output::print(&output::table(["KEY", "REVISION", "VALUE"], rows))
}

/// Warns of keys that Consul's JSON cannot represent because they are not UTF-8.
fn warn_omitted(omitted: u64) {
    if omitted > 0 {
        note!("not listed: {} with a binary name; see `remora kv export`", count(omitted, "key"));
    }
}

/// Maximum number of characters of a value in a table.
const MAX_VALUE_CHARS: usize = 60;

fn table_row(row: Row) -> Result<[String; 3]> {
    let value = STANDARD
        .decode(row.value.unwrap_or_default())
        .with_context(|| format!("the value of {:?} is not base64", row.key))?;
    Ok([row.key, row.modify_index.to_string(), format_value(value)])
}

/// Formats a value for one line: truncated, escaped, or only its size if it is not UTF-8.
fn format_value(value: Vec<u8>) -> String {
    match String::from_utf8(value) {
        Ok(text) if text.chars().count() > MAX_VALUE_CHARS => {
            let beginning: String = text.chars().take(MAX_VALUE_CHARS).collect();
            format!("{}… ({} bytes)", printable(&beginning), text.len())
        }
        Ok(text) => printable(&text),
        Err(error) => format!("(binary, {})", count(error.as_bytes().len(), "byte")),
    }
}

fn as_folder(folder: &str) -> String {
    if folder.is_empty() || folder.ends_with('/') {
        folder.to_owned()
    } else {
        format!("{folder}/")
    }
}

fn path(key: &str) -> Result<String> {
    if key.is_empty() {
        return Err(CliError::usage(anyhow!("a key must not be empty")));
    }
    prefix_path(key)
}

/// The response of etcd's JSON gateway to a range request.
#[derive(Deserialize)]
pub(super) struct RangeResponse {
    #[serde(default)]
    pub(super) kvs: Vec<RangeRow>,
}

/// A key of a [`RangeResponse`]. Key and value are in base64.
#[derive(Deserialize)]
pub(super) struct RangeRow {
    pub(super) key: String,
    #[serde(default)]
    pub(super) value: String,
    pub(super) create_revision: String,
    #[serde(default)]
    pub(super) lease: String,
}

/// Returns the range of all keys that start with `prefix`, for etcd's JSON gateway.
pub(super) fn prefix_range(prefix: &str) -> Value {
    let mut end = prefix.as_bytes().to_vec();
    // The increment cannot overflow: UTF-8 has no byte 0xff.
    match end.last_mut() {
        Some(last) => *last += 1,
        // The empty prefix matches all keys.
        None => return json!({"key": STANDARD.encode([0]), "range_end": STANDARD.encode([0])}),
    }
    json!({"key": STANDARD.encode(prefix), "range_end": STANDARD.encode(end)})
}

fn prefix_path(key: &str) -> Result<String> {
    if !fits_in_url(key) {
        let what = "a key with a part . or .. cannot be named in a URL; use the etcd API for it";
        return Err(CliError::usage(anyhow!("{key:?}: {what}")));
    }
    Ok(format!("/v1/kv/{}", escape_path(key)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_range_ends_before_the_next_prefix() {
        let range = |key: &[u8], end: &[u8]| {
            let (key, end) = (STANDARD.encode(key), STANDARD.encode(end));
            json!({"key": key, "range_end": end})
        };
        assert_eq!(prefix_range("a/"), range(b"a/", b"a0"));
        assert_eq!(prefix_range("é"), range(&[0xc3, 0xa9], &[0xc3, 0xaa]));
        assert_eq!(prefix_range(""), range(&[0], &[0]));
    }

    #[test]
    fn keys_become_paths() {
        let path = |key: &str| path(key).map_err(|failure| failure.error.to_string());
        assert_eq!(path("a/b c"), Ok("/v1/kv/a/b%20c".to_owned()));
        assert_eq!(path("/a"), Ok("/v1/kv//a".to_owned()));
        assert!(path("a/../b").is_err_and(|message| message.contains("etcd API")));
        assert!(path("").is_err());
        assert_eq!(
            (as_folder(""), as_folder("a"), as_folder("a/")),
            ("".into(), "a/".into(), "a/".into())
        );
    }

    #[test]
    fn leading_and_doubled_slashes_are_removed() {
        let other = |key| without_extra_slashes(key);
        assert_eq!((other("a/b"), other("a/b/"), other("")), (None, None, None));
        for key in ["/a/b", "//a/b", "a//b"] {
            assert_eq!(other(key).as_deref(), Some("a/b"), "{key}");
        }
        assert_eq!(other("/").as_deref(), Some(""));
    }

    #[test]
    fn a_table_shows_a_value_in_one_line() {
        let row = |value: &[u8]| {
            let value = Some(STANDARD.encode(value));
            let row = Row { key: "k".to_owned(), value, modify_index: 7 };
            let [_, _, cell] = table_row(row).unwrap_or_else(|_| panic!("a row"));
            cell
        };
        assert_eq!(row(b"plain"), "plain");
        assert_eq!(row(&[255, 254]), "(binary, 2 bytes)");
        assert_eq!(row("ä".repeat(61).as_bytes()), format!("{}… (122 bytes)", "ä".repeat(60)));
        let row = Row { key: "k".to_owned(), value: None, modify_index: 7 };
        assert_eq!(table_row(row).unwrap_or_else(|_| panic!("a row"))[2], "");
    }

    #[test]
    fn a_conflict_names_the_current_revision() {
        for (expected, current, text) in [
            (7, None, "is not at revision 7"),
            (7, Some(9), "is not at revision 7; its current revision is 9"),
            (0, Some(9), "already exists; its current revision is 9"),
        ] {
            assert_eq!(describe_conflict("a", expected, current), format!("\"a\" {text}"));
        }
    }
}
