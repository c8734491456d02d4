//! `remora kv`: reads and writes keys.

mod delete;
pub(super) mod export_import;
mod get;
mod watch;

use anyhow::anyhow;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use remora_client::{Client, Consistency, Listing};
use remora_http::url::clean;
use remora_model::limits;
use remora_text::printable;
use remora_text::units::count;

use crate::cli::console::input::read_value;
use crate::cli::console::output::{self, CommonArgs, OutputArgs};
use crate::cli::console::visibility;
use crate::cli::{CliError, Result};

#[derive(clap::Subcommand)]
pub(in crate::cli) enum Command {
    /// Print the value of a key, byte for byte
    Get(get::Args),
    /// Write a key
    Put(PutArgs),
    /// Delete a key, or all keys with a prefix
    #[command(visible_alias = "delete")]
    Del(delete::Args),
    /// List the keys and folders directly below a folder
    #[command(visible_alias = "list")]
    Ls(FolderArgs),
    /// List all keys below a folder, with their values
    Tree(FolderArgs),
    /// Print the changes of a key until interrupted, or run a command for each change
    Watch(watch::Args),
    /// Print keys with their values and flags as JSON
    Export(export_import::ExportArgs),
    /// Write the keys of an export
    Import(export_import::ImportArgs),
}

#[derive(clap::Args)]
pub(in crate::cli) struct FolderArgs {
    /// Folder, such as `app/`; without one the top level
    #[arg(default_value = "", hide_default_value = true)]
    folder: String,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(clap::Args)]
pub(in crate::cli) struct PutArgs {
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

pub(super) async fn run(command: &Command) -> Result {
    match command {
        Command::Get(args) => get::run(args).await,
        Command::Put(args) => put(args).await,
        Command::Del(args) => delete::run(args).await,
        Command::Ls(FolderArgs { folder, common }) => {
            print_names(&common.api.open()?, &as_folder(folder), "/", common.output).await
        }
        Command::Tree(args) => tree(args).await,
        Command::Watch(args) => watch::run(args).await,
        Command::Export(args) => export_import::export(args).await,
        Command::Import(args) => export_import::import(args).await,
    }
}

/// Resolves a key with a leading or doubled slash. etcd's clients store such keys literally, while
/// Consul's clients mean the key without the extra slashes. Returns the existing key that `get`
/// finds, or else the key as given.
async fn resolve_key(api: &Client, key: &str) -> String {
    if without_extra_slashes(key).is_some()
        && let Ok(Some(found)) = api.key(key).await
    {
        return found.value.key;
    }
    key.to_owned()
}

/// Returns the prefix without its extra slashes, if it has keys.
async fn other_prefix(api: &Client, prefix: &str) -> Option<String> {
    let other = without_extra_slashes(prefix)?;
    let names = api.key_names(&other, "/", Consistency::Default).await.ok()?;
    (!names.items.is_empty() || names.omitted > 0).then_some(other)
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

async fn put(args: &PutArgs) -> Result {
    let value = value_of(args)?;
    let api = args.common.api.open()?;
    let key = &resolve_key(&api, &args.key).await;
    if !api.put_key(key, value, args.flags, args.cas).await? {
        let found = api.key(key).await.ok().flatten();
        let current = found.filter(|entry| entry.key == *key).map(|entry| entry.modify_index);
        let why = match args.cas {
            Some(expected) => describe_conflict(key, expected, current),
            None => format!("the agent refused {key:?}"),
        };
        return Err(anyhow!("not written: {why}").into());
    }
    args.common.output.print(&true, &format!("written {}", printable(key)))
}

/// Prints the names of the keys with a prefix, each up to the next separator.
async fn print_names(api: &Client, prefix: &str, separator: &str, form: OutputArgs) -> Result {
    let names = api.key_names(prefix, separator, Consistency::Default).await?;
    let keys = check_listing(api, prefix, names).await?;
    if form.json {
        return output::print_json(&keys);
    }
    let lines: Vec<String> = keys.iter().map(|key| printable(key)).collect();
    if lines.is_empty() { Ok(()) } else { output::print(&lines.join("\n")) }
}

async fn tree(FolderArgs { folder, common }: &FolderArgs) -> Result {
    let api = common.api.open()?;
    let keys = api.keys(&as_folder(folder), Consistency::Default).await?;
    let is_empty = keys.items.is_empty() && keys.omitted == 0;
    let keys = check_listing(&api, folder, keys).await?;
    if is_empty && !common.output.json {
        return Ok(());
    }
    let entries = keys.iter().map(|entry| &entry.value);
    let rows =
        entries.map(|it| [it.key.clone(), it.modify_index.to_string(), format_value(&it.value)]);
    common.output.print(&keys, &output::table(["KEY", "REVISION", "VALUE"], rows.collect()))
}

/// Returns the keys of a listing. Warns of those that ACLs may hide, and of those that Consul's JSON
/// cannot represent because they are not UTF-8.
async fn check_listing<T>(api: &Client, prefix: &str, keys: Listing<Vec<T>>) -> Result<Vec<T>> {
    if keys.omitted > 0 {
        let omitted = count(keys.omitted, "key");
        note!("not listed: {omitted} with a binary name; see `remora kv export`");
    }
    visibility::check_keys(api, prefix, &keys).await?;
    Ok(keys.items)
}

/// Maximum number of characters of a value in a table.
const MAX_VALUE_CHARS: usize = 60;

/// Formats a value for one line: truncated, escaped, or only its size if it is not UTF-8.
fn format_value(value: &[u8]) -> String {
    match str::from_utf8(value) {
        Ok(text) if text.chars().count() > MAX_VALUE_CHARS => {
            let beginning: String = text.chars().take(MAX_VALUE_CHARS).collect();
            format!("{}… ({} bytes)", printable(&beginning), text.len())
        }
        Ok(text) => printable(text),
        Err(_) => format!("(binary, {})", count(value.len(), "byte")),
    }
}

fn as_folder(folder: &str) -> String {
    if folder.is_empty() || folder.ends_with('/') {
        folder.to_owned()
    } else {
        format!("{folder}/")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_ends_with_a_slash() {
        assert_eq!(["", "a", "a/"].map(as_folder), ["", "a/", "a/"]);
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
        assert_eq!(format_value(b"plain"), "plain");
        assert_eq!(format_value(&[255, 254]), "(binary, 2 bytes)");
        let long = format_value("ä".repeat(61).as_bytes());
        assert_eq!(long, format!("{}… (122 bytes)", "ä".repeat(60)));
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
