//! `remora kv del`: deletes keys through etcd's API, because Consul's does not say how many.

use anyhow::anyhow;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use serde_json::{Value, json};

use remora_text::printable;
use remora_text::units::count;

use super::{describe_conflict, other_prefix, path, prefix_path, prefix_range, resolve_key};
use crate::cli::Result;
use crate::cli::api::Api;
use crate::cli::output::{self, CommonArgs};

#[derive(clap::Args)]
pub(super) struct Args {
    /// Name of the key
    key: String,
    /// Delete only if the key is at this revision
    #[arg(long, value_name = "N", conflicts_with = "recurse")]
    cas: Option<u64>,
    /// Delete every key that starts with KEY
    #[arg(long)]
    recurse: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) fn run(args: &Args) -> Result {
    let api = args.common.api.open()?;
    // A prefix is taken literally: a second `--recurse /` would otherwise delete every key.
    let key = &if args.recurse { args.key.clone() } else { resolve_key(&api, &args.key) };
    // Rejects the same names as the other `kv` commands.
    let validate = if args.recurse { prefix_path } else { path };
    validate(key)?;
    let range =
        if args.recurse { prefix_range(key) } else { json!({ "key": STANDARD.encode(key) }) };
    let deleted = match args.cas {
        Some(revision) => delete_at(&api, key, revision)?,
        None => number(&call(&api, "/v3/kv/deleterange", &range)?["deleted"]),
    };
    if args.recurse
        && deleted == 0
        && let Some(other) = other_prefix(&api, key)
    {
        let advice = format!("slashes count, so the keys with the prefix {other:?} were kept");
        return Err(anyhow!("not deleted: no key has the prefix {key:?}; {advice}").into());
    }
    if args.common.output.json {
        return output::print_json(&true);
    }
    output::print(&match deleted {
        _ if args.recurse => format!("deleted {} with the prefix {key:?}", count(deleted, "key")),
        0 => format!("deleted 0 keys: there is no key {key:?}"),
        _ => format!("deleted {}", printable(key)),
    })
}

/// Deletes a key if it is at a revision, and returns the number of deleted keys. As in Consul, a
/// missing key is not an error.
fn delete_at(api: &Api, key: &str, revision: u64) -> Result<u64> {
    let encoded = STANDARD.encode(key);
    // No revision exceeds an `i64`, so the maximum matches nothing either.
    let expected = i64::try_from(revision).unwrap_or(i64::MAX).to_string();
    let transaction = json!({
        "compare": [{ "key": encoded, "target": "MOD", "mod_revision": expected }],
        "success": [{ "request_delete_range": { "key": encoded } }],
        "failure": [{ "request_range": { "key": encoded, "keys_only": true } }],
    });
    let response = &call(api, "/v3/kv/txn", &transaction)?["responses"][0];
    if number(&response["response_range"]["count"]) > 0 {
        let current = number(&response["response_range"]["kvs"][0]["mod_revision"]);
        let why = describe_conflict(key, revision, Some(current));
        return Err(anyhow!("not deleted: {why}").into());
    }
    Ok(number(&response["response_delete_range"]["deleted"]))
}

fn call(api: &Api, path: &str, request: &Value) -> Result<Value> {
    let reply = api.post(path, request.to_string().into_bytes())?;
    // Unlike Consul's API, etcd's does not say which permission is missing.
    let hint = "deleting needs `key:write` on the key, or on the whole prefix with --recurse";
    let hint = (reply.status == StatusCode::FORBIDDEN).then(|| hint.to_owned());
    reply.success().map_err(|error| error.with_hint(hint))?.json()
}

/// Reads a number of etcd's JSON gateway, which writes it as a string and omits a zero.
fn number(field: &Value) -> u64 {
    field.as_str().and_then(|text| text.parse().ok()).unwrap_or(0)
}
