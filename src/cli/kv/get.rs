//! `remora kv get`: prints a value, or keys in the formats of `consul kv get`.

use anyhow::{Context as _, anyhow};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use serde::Deserialize;
use serde_json::Value;

use remora_text::printable;

use super::{path, prefix_path, print_names, warn_omitted};
use crate::cli::Result;
use crate::cli::output::{self, CommonArgs};

#[derive(clap::Args)]
pub(super) struct Args {
    /// Name of the key, or a prefix with --recurse and --keys
    #[arg(required_unless_present_any = ["recurse", "keys"])]
    key: Option<String>,
    /// Print every key that starts with KEY, as KEY:VALUE
    #[arg(long)]
    recurse: bool,
    /// Print only the names of the keys that start with KEY, up to the separator
    #[arg(long, conflicts_with_all = ["detailed", "base64"])]
    keys: bool,
    /// Separator for --keys; empty for whole names [default: /]
    #[arg(long, value_name = "TEXT", requires = "keys")]
    separator: Option<String>,
    /// Also print revisions, flags and session
    #[arg(long)]
    detailed: bool,
    /// Print values in base64
    #[arg(long)]
    base64: bool,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    key: String,
    /// Base64; none for an empty value.
    value: Option<String>,
    flags: u64,
    create_index: u64,
    modify_index: u64,
    lock_index: u64,
    session: Option<String>,
}

pub(super) fn run(args: &Args) -> Result {
    let api = args.common.api.open()?;
    let key = args.key.as_deref().unwrap_or_default();
    if args.keys {
        let separator = args.separator.as_deref().unwrap_or("/");
        return print_names(&api, key, separator, args.common.output);
    }
    let url_path = if args.recurse { prefix_path(key)? + "?recurse" } else { path(key)? };
    let is_raw = !(args.recurse || args.detailed || args.base64 || args.common.output.json);
    let reply = api.get(&if is_raw { url_path + "?raw" } else { url_path })?;
    let is_missing = reply.status == StatusCode::NOT_FOUND;
    if args.recurse {
        warn_omitted(reply.omitted);
        api.check_keys_visible(reply.visibility, key, is_missing)?;
    }
    if is_missing && !args.recurse {
        return Err(anyhow!("there is no key {key:?}").into());
    }
    if is_missing {
        return if args.common.output.json { output::print("[]") } else { Ok(()) };
    }
    let reply = reply.success()?;
    if is_raw {
        return output::print_bytes(&reply.body);
    }
    if args.common.output.json {
        return output::print_json(&reply.json::<Value>()?);
    }
    let entries: Vec<Entry> = reply.json()?;
    let blocks = entries.iter().map(|entry| format_entry(entry, args));
    let gap: &[u8] = if args.detailed { b"\n" } else { b"" };
    output::print_bytes(&blocks.collect::<Result<Vec<_>>>()?.join(gap))
}

/// Formats a key as whole lines. The value comes last, byte for byte.
fn format_entry(entry: &Entry, args: &Args) -> Result<Vec<u8>> {
    let key = printable(&entry.key);
    let head = if args.detailed {
        let fields = [
            ("CreateIndex", entry.create_index.to_string()),
            ("Flags", entry.flags.to_string()),
            ("Key", key),
            ("LockIndex", entry.lock_index.to_string()),
            ("ModifyIndex", entry.modify_index.to_string()),
            ("Session", entry.session.clone().unwrap_or_else(|| "-".to_owned())),
            ("Value", String::new()),
        ];
        fields.map(|(name, value)| format!("{name:17}{value}")).join("\n")
    } else if args.recurse {
        format!("{key}:")
    } else {
        String::new()
    };
    let encoded = entry.value.as_deref().unwrap_or_default();
    let value = if args.base64 {
        encoded.into()
    } else {
        let decoded = STANDARD.decode(encoded);
        decoded.with_context(|| format!("the value of {:?} is not base64", entry.key))?
    };
    Ok([head.as_bytes(), &value, b"\n"].concat())
}
