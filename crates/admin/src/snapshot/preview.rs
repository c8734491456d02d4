//! `/admin/snapshot/preview`: summarizes what the restore of a backup would change.

use std::collections::BTreeMap;

use axum::Extension;
use axum::body::Body;
use axum::extract::Query;
use axum::response::Response;
use serde::Deserialize;

use remora_admin_api::{KeyRead, RestoreSummary};
use remora_cluster::RestoreOptions;
use remora_model::NodeId;

use super::keys::{plan, rehearse};
use super::upload::{Extent, Transition};
use super::{Limiter, admit, affected, credentials, differences};
use crate::error::{ApiError, Result};
use crate::json::json;
use crate::parts::AdminState;
use crate::survey::{Scheduler, key_reads};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Params {
    with_access: Option<String>,
    allow_open: Option<String>,
    /// Previews the restore of only the keys with this prefix.
    prefix: Option<String>,
    #[serde(rename = "token")]
    _token: Option<String>,
}

pub async fn show(
    parts: AdminState,
    Extension(limiter): Limiter,
    Extension(scheduler): Extension<Scheduler>,
    Query(params): Query<Params>,
    body: Body,
) -> Result<Response> {
    let is_full_restore = params.prefix.is_none();
    let permit = admit(&parts, limiter)?;
    let reads = key_reads(&parts, &scheduler).await?;
    let is_set = |value: &Option<String>| matches!(value.as_deref(), Some("" | "true"));
    let options = RestoreOptions {
        with_access: is_set(&params.with_access),
        allow_open: is_set(&params.allow_open),
    };
    let extent = params.prefix.clone().map_or(Extent::All(options), Extent::Keys);
    let summary = Transition::with_upload(&parts, body, extent, move |transition| {
        // The work continues if the client disconnects, and so must the limit on it.
        let _permit = permit;
        summarize(&transition, params.prefix.as_deref(), &reads)
    });
    let mut summary = summary.await?;
    summary.server_time_s = is_full_restore.then(|| parts.cluster.unix_time().as_secs());
    Ok(json(&summary))
}

/// With a prefix, summarizes the restore of only those keys. `reads` has the keys of each agent's files.
pub(super) fn summarize(
    transition: &Transition,
    prefix: Option<&str>,
    reads: &BTreeMap<NodeId, Vec<KeyRead>>,
) -> Result<RestoreSummary> {
    let Transition { before, after, backup } = transition;
    let has_keys = |prefix: &str| {
        [&**before, backup].iter().any(|it| it.keys_with_prefix(prefix.as_bytes()).next().is_some())
    };
    match prefix {
        None => after.check_restored_size().map_err(|it| ApiError::Request(it.to_string()))?,
        Some(prefix) if !prefix.is_empty() && !has_keys(prefix) => {
            let why =
                format!("neither the backup nor the cluster has a key that starts with {prefix:?}");
            return Err(ApiError::Request(why));
        }
        Some(_) => {}
    }
    let keys = differences::keys(transition, prefix);
    let mut summary = RestoreSummary {
        revision: before.revision(),
        server_time_s: None,
        changes: vec![differences::count_keys(&keys)],
        kept: Vec::from_iter(differences::kept_keys(transition, prefix, &keys)),
        revived: Vec::new(),
        affected: affected::apps(before, prefix.map_or(after, |_| before), &keys, reads),
    };
    if prefix.is_some() {
        rehearse(before, &plan(keys))?;
    } else {
        summary.changes.extend(differences::besides_keys(before, after));
        summary.kept.extend(differences::kept_settings(transition));
        summary.kept.extend(differences::kept_access(transition));
        summary.kept.extend(differences::kept_queries(transition));
        summary.affected.extend(credentials::affected(before, after));
        summary.affected.extend(affected::other_clients(before, after));
        if transition.before.identity().may_have_revoked_from(transition.backup.identity().cluster)
        {
            summary.revived = credentials::revived(before, after);
        }
    }
    summary.changes.retain(|it| it.added.count + it.changed.count + it.removed.count > 0);
    Ok(summary)
}
