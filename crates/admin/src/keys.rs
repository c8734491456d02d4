//! `/status/keys`: one page of a folder or of a search, or the metadata of one key.
//!
//! The route never returns a value. Values are read through Consul's and etcd's APIs alone.

mod listing;

#[cfg(test)]
mod tests;

use std::time::Duration;

use axum::extract::Query;
use axum::response::Response;
use http::StatusCode;
use http::request::Parts;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use remora_access::{Authorizer, Caller, Denied, RequiredPermission, Resource};
use remora_cluster::TooManyWaiters;
use remora_forward::Lifetime;
use remora_http::url;
use remora_lifecycle::run_blocking;
use remora_model::{KeyRange, Revision};
use remora_state::{Key, Topic};

use super::credentials::Reader;
use super::json::json;
use super::key_access::{self, Admission, may_read, may_write};
use super::parts::{AdminParts, AdminState};
use super::response::{TEXT, build_response};
use listing::{Listing, Selection};

/// Maximum time for which a request with `wait` is held.
const MAX_WAIT: Duration = Duration::from_secs(30);

/// Limits the scans that run at once, so that they cannot take all cores. Other requests queue.
static SCANS: Semaphore = Semaphore::const_new(2);

#[derive(Deserialize)]
pub struct WaitParam {
    /// The `marker` of an earlier response. The request is held while it is still current.
    wait: Option<Revision>,
}

#[derive(Debug, thiserror::Error)]
enum KeysError {
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Denied(#[from] Denied),
    #[error(transparent)]
    Busy(#[from] TooManyWaiters),
    #[error("the keys could not be listed: {0}")]
    Interrupted(#[from] std::io::Error),
}

/// The keys that a request is about.
#[derive(Clone)]
enum Target {
    Key(Key),
    Prefix(Key),
}

#[derive(Serialize)]
struct Page {
    /// Changes when a key of the target is written or deleted, but not with writes elsewhere.
    marker: Revision,
    /// False if the caller may not read all of the target, so that keys may be hidden. It follows
    /// from the permissions alone, and does not reveal whether such keys exist.
    complete: bool,
    /// True if the caller may write all of the target.
    writable: bool,
    /// True if the caller may write the prefix itself as a key, or a readable key below it.
    partly_writable: bool,
    /// Counts and lists only the keys that the caller may read, at any depth.
    #[serde(flatten)]
    listing: Listing,
}

/// Responds with the keys that the caller may read.
pub async fn list(
    parts: AdminState,
    reader: Reader,
    Query(WaitParam { wait }): Query<WaitParam>,
    Query(selection): Query<Selection>,
    head: Parts,
) -> Response {
    let target = Target::parse(head.uri.query().unwrap_or_default());
    let lifetime = if wait.is_some() { Lifetime::Long } else { Lifetime::Short };
    let caller = match key_access::admit(&parts, reader, head, lifetime).await {
        Admission::Local(caller) => caller,
        Admission::Answered(response) => return response,
    };
    let page = async {
        let target = target?;
        selection.validate().map_err(KeysError::Invalid)?;
        if let Some(marker) = wait {
            parts.cluster.snapshot().authorizer(&caller)?;
            // A listing is filtered, and needs no permission.
            let key = matches!(target, Target::Key(_)).then(|| target.range());
            let denied = parts.cluster.until_denied(&caller, move |rights| {
                key.as_ref().map_or(Ok(()), |key| rights.may(RequiredPermission::Read(key)))
            });
            tokio::select! {
                waited = wait_for_change(&parts, caller.clone(), target.clone(), marker) => waited?,
                _ = denied => {}
            }
        }
        let state = parts.cluster.snapshot();
        scan(move || read_page(&state, &caller, &target, &selection)).await?
    };
    match page.await {
        Ok(page) => json(&page),
        Err(error) => {
            let status = match error {
                KeysError::Invalid(_) => StatusCode::BAD_REQUEST,
                KeysError::Denied(_) => StatusCode::FORBIDDEN,
                KeysError::Busy(_) => StatusCode::TOO_MANY_REQUESTS,
                KeysError::Interrupted(_) => StatusCode::INTERNAL_SERVER_ERROR,
            };
            build_response(status, TEXT, error.to_string())
        }
    }
}

/// Runs work that may visit every key, off the threads of the runtime.
async fn scan<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, KeysError> {
    // The work owns the permit, because it continues if the client disconnects.
    let permit = SCANS.acquire().await;
    let result = run_blocking(move || {
        let _permit = permit;
        work()
    });
    Ok(result.await?)
}

/// Returns when the target's marker is not `known`, after `MAX_WAIT`, or when the agent stops.
async fn wait_for_change(
    parts: &AdminParts,
    caller: Caller,
    target: Target,
    known: Revision,
) -> Result<(), KeysError> {
    let _waiter = parts.cluster.admit_waiter(&caller, &[Resource::Key], 1)?;
    let is_hidden = parts.cluster.snapshot().hides_range(&caller, &target.range());
    let mut watch = parts.cluster.watch([if is_hidden { Topic::Acl } else { target.topic() }]);
    let state = parts.cluster.snapshot();
    if scan(move || target.marker(&state, &caller)).await? == known {
        parts.context.shutdown.or(timeout(MAX_WAIT, watch.changed())).await;
    }
    Ok(())
}

impl Target {
    /// Reads `key` or `prefix` from a query string. They are bytes, which `Query` cannot decode.
    fn parse(query: &str) -> Result<Target, KeysError> {
        let param = |name: &str| {
            let encoded = query.split('&').find_map(|pair| pair.strip_prefix(name))?;
            let decoded = url::decode(encoded, true).map(|bytes| Key::from(bytes.into_owned()));
            Some(decoded.map_err(|_| KeysError::Invalid(format!("invalid escape after {name}"))))
        };
        match (param("key=").transpose()?, param("prefix=").transpose()?) {
            (Some(_), Some(_)) => Err(KeysError::Invalid("specify key or prefix, not both".into())),
            (Some(key), None) => Ok(Target::Key(key)),
            (None, prefix) => Ok(Target::Prefix(prefix.unwrap_or_default())),
        }
    }

    fn name(&self) -> &Key {
        match self {
            Target::Key(name) | Target::Prefix(name) => name,
        }
    }

    fn range(&self) -> KeyRange {
        match self {
            Target::Key(key) => KeyRange::one(key.clone()),
            Target::Prefix(prefix) => KeyRange::prefix(prefix),
        }
    }

    fn topic(&self) -> Topic {
        match self {
            Target::Key(key) => Topic::Key(key.clone()),
            Target::Prefix(prefix) => Topic::Prefix(prefix.clone()),
        }
    }

    fn marker(&self, state: &remora_state::State, caller: &Caller) -> Revision {
        match self {
            _ if state.hides_range(caller, &self.range()) => 0,
            Target::Key(key) => state.key_changed(key),
            Target::Prefix(prefix) => state.prefix_changed(prefix),
        }
    }
}

fn read_page(
    state: &remora_state::State,
    caller: &Caller,
    target: &Target,
    selection: &Selection,
) -> Result<Page, KeysError> {
    let authorizer: Authorizer<'_> = state.authorizer(caller)?;
    let range = target.range();
    let access = authorizer.may(RequiredPermission::Read(&range));
    let complete = access.is_ok();
    if matches!(target, Target::Key(_)) {
        access?;
    }
    let mut readable = authorizer.split_keys(&range);
    readable.retain(|part| may_read(&authorizer, &part.key) && state.count_in(part) > 0);
    let listing = listing::list(state, &readable, target.name(), selection);
    let writable = authorizer.may(RequiredPermission::Write(&range)).is_ok();
    let partly_writable = writable
        || may_write(&authorizer, target.name())
        || readable.iter().any(|part| may_write(&authorizer, &part.key));
    Ok(Page { marker: target.marker(state, caller), complete, writable, partly_writable, listing })
}
