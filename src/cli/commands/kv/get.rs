//! `remora kv get`: prints a value, or keys in the formats of `consul kv get`.

use anyhow::anyhow;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use remora_client::{Consistency, KeyEntry};
use remora_text::printable;

use super::{check_listing, print_names};
use crate::cli::Result;
use crate::cli::console::output::{self, CommonArgs};

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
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

pub(super) async fn run(args: &Args) -> Result {
    let api = args.common.api.open()?;
    let key = args.key.as_deref().unwrap_or_default();
    if args.keys {
        let separator = args.separator.as_deref().unwrap_or("/");
        return print_names(&api, key, separator, args.common.output).await;
    }
    let missing = || anyhow!("there is no key {key:?}");
    let entries = if args.recurse {
        check_listing(&api, key, api.keys(key, Consistency::Default).await?).await?
    } else if args.detailed || args.base64 || args.common.output.json {
        vec![api.key(key).await?.ok_or_else(missing)?]
    } else {
        return output::print_bytes(&api.value(key).await?.ok_or_else(missing)?);
    };
    if args.common.output.json {
        return output::print_json(&entries);
    }
    let blocks = entries.iter().map(|entry| format_entry(entry, args));
    let gap: &[u8] = if args.detailed { b"\n" } else { b"" };
    output::print_bytes(&blocks.collect::<Vec<_>>().join(gap))
}

/// Formats a key as whole lines. The value comes last, byte for byte.
fn format_entry(entry: &KeyEntry, args: &Args) -> Vec<u8> {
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
    let value =
        if args.base64 { &STANDARD.encode(&entry.value).into_bytes() } else { &entry.value };
    [head.as_bytes(), value, b"\n"].concat()
}
