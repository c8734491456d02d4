//! `remora kv del`: deletes keys through etcd's API, because Consul's does not say how many.

use anyhow::anyhow;

use remora_client::{Client, Error, check_key, check_prefix, prefix_range};
use remora_etcd_proto::compare::{CompareTarget, TargetUnion};
use remora_etcd_proto::request_op::Request;
use remora_etcd_proto::response_op::Response;
use remora_etcd_proto::{Compare, DeleteRangeRequest, RangeRequest, RequestOp, TxnRequest};
use remora_text::printable;
use remora_text::units::count;

use super::{describe_conflict, other_prefix, resolve_key};
use crate::cli::console::output::CommonArgs;
use crate::cli::{CliError, Result, hint_if_denied};

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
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

pub(super) async fn run(args: &Args) -> Result {
    let api = args.common.api.open()?;
    // A prefix is taken literally: a second `--recurse /` would otherwise delete every key.
    let key = &if args.recurse { args.key.clone() } else { resolve_key(&api, &args.key).await };
    if api.datacenter().is_some() {
        return delete_remotely(&api, key, args).await;
    }
    // Rejects the same names as the other `kv` commands.
    let range = if args.recurse {
        check_prefix(key)?;
        let RangeRequest { key, range_end, .. } = prefix_range(key);
        DeleteRangeRequest { key, range_end, prev_kv: false }
    } else {
        check_key(key)?;
        DeleteRangeRequest { key: key.clone().into(), ..Default::default() }
    };
    let deleted = match args.cas {
        Some(revision) => delete_at(&api, key, range, revision).await?,
        None => api.call(&range).await.map_err(explain)?.deleted,
    };
    if args.recurse
        && deleted == 0
        && let Some(other) = other_prefix(&api, key).await
    {
        let advice = format!("slashes count, so the keys with the prefix {other:?} were kept");
        return Err(anyhow!("not deleted: no key has the prefix {key:?}; {advice}").into());
    }
    let report = match deleted {
        _ if args.recurse => format!("deleted {} with the prefix {key:?}", count(deleted, "key")),
        0 => format!("deleted 0 keys: there is no key {key:?}"),
        _ => format!("deleted {}", printable(key)),
    };
    args.common.output.print(&true, &report)
}

/// Links carry only Consul's API, so the number of keys is unknown.
async fn delete_remotely(api: &Client, key: &str, args: &Args) -> Result {
    let is_deleted = if args.recurse {
        api.delete_prefix(key).await?
    } else {
        api.delete_key(key, args.cas).await?
    };
    if !is_deleted {
        return Err(anyhow!("not deleted: {key:?} is at another revision").into());
    }
    let keys = if args.recurse { "any keys with the prefix" } else { "any key" };
    args.common.output.print(&true, &format!("deleted {keys} {key:?}"))
}

/// Deletes a key if it is at a revision, and returns the number of deleted keys. As in Consul, a
/// missing key is not an error.
async fn delete_at(
    api: &Client,
    key: &str,
    range: DeleteRangeRequest,
    revision: u64,
) -> Result<i64> {
    // No revision exceeds an `i64`, so the maximum matches nothing either.
    let expected = i64::try_from(revision).unwrap_or(i64::MAX);
    let read = RangeRequest { key: range.key.clone(), keys_only: true, ..Default::default() };
    let transaction = TxnRequest {
        compare: vec![Compare {
            key: range.key.clone(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(expected)),
            ..Default::default()
        }],
        success: vec![RequestOp { request: Some(Request::RequestDeleteRange(range)) }],
        failure: vec![RequestOp { request: Some(Request::RequestRange(read)) }],
    };
    let mut responses = api.call(&transaction).await.map_err(explain)?.responses;
    match responses.pop().and_then(|op| op.response) {
        Some(Response::ResponseDeleteRange(response)) => Ok(response.deleted),
        Some(Response::ResponseRange(response)) if response.count > 0 => {
            let current = response.kvs.first().map(|entry| entry.mod_revision.unsigned_abs());
            Err(anyhow!("not deleted: {}", describe_conflict(key, revision, current)).into())
        }
        _ => Ok(0),
    }
}

/// Unlike Consul's API, etcd's does not say which permission is missing.
fn explain(error: Error) -> CliError {
    let hint = "deleting needs `key:write` on the key, or on the whole prefix with --recurse";
    hint_if_denied(error, hint)
}
