//! `/admin/snapshot/preview`: summarizes what the restore of a backup would change.

use std::collections::BTreeMap;

use axum::Extension;
use axum::body::Body;
use axum::extract::Query;
use axum::response::Response;
use serde::Deserialize;

use remora_admin_api::{KeyRead, RestoreSummary};
use remora_model::NodeId;

use super::upload::Transition;
use super::{Limiter, admit, affected, differences};
use crate::cluster::Result;
use crate::survey::{Scheduler, key_reads};
use crate::{AdminState, json};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Params {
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
    let permit = admit(&parts, limiter)?;
    let reads = key_reads(&parts, &scheduler).await?;
    let allow_open = matches!(params.allow_open.as_deref(), Some("" | "true"));
    let summary = Transition::with_upload(&parts, body, allow_open, move |transition| {
        // The work continues if the client disconnects, and so must the limit on it.
        let _permit = permit;
        summarize(&transition, params.prefix.as_deref(), &reads)
    });
    Ok(json(&summary.await?))
}

/// With a prefix, summarizes the restore of only those keys. `reads` has the keys of each agent's files.
pub(super) fn summarize(
    transition: &Transition,
    prefix: Option<&str>,
    reads: &BTreeMap<NodeId, Vec<KeyRead>>,
) -> RestoreSummary {
    let Transition { before, after, is_foreign } = transition;
    let keys = differences::keys(before, after, prefix);
    let mut summary = RestoreSummary {
        changes: vec![differences::count_keys(&keys)],
        revived: Vec::new(),
        affected: affected::apps(before, prefix.map_or(after, |_| before), &keys, reads),
    };
    if prefix.is_none() {
        summary.changes.extend(differences::besides_keys(before, after));
        summary.affected.extend(affected::other_clients(before, after));
        if !is_foreign {
            summary.revived = differences::revived_credentials(before, after);
        }
    }
    summary.changes.retain(|it| it.added.count + it.changed.count + it.removed.count > 0);
    summary
}
