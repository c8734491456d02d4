//! `/status/locks`: the holder and the number of waiters of each lock.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use http::request::Parts;
use serde::Serialize;

use remora_access::{Authorizer, Level, RequiredPermission, Resource};
use remora_forward::Lifetime;
use remora_model::{KeyRange, Revision, lease_of_lock_key};
use remora_state::{Behavior, Key, KeyRight, KeyRow};

use super::credentials::Reader;
use super::error::Result;
use super::json::json;
use super::key_access::{self, Admission, may_read};
use super::parts::AdminState;

/// A response header: `false` if the caller may not read all keys, so that locks may be hidden.
const COMPLETE: &str = "x-remora-complete";

/// A lock of a session, or the queue of an etcd lock or election.
#[derive(Default, Serialize)]
struct LockSummary {
    name: String,
    /// The exact name of the holder's key, in base64.
    key64: String,
    /// The fencing token, which grows with every new holder. For a session's lock it is the key's
    /// `ModifyIndex`, because `LockIndex` restarts when the key is deleted.
    fence: u64,
    /// The name of the session, or the value of the holder's key. Empty if the caller may not read
    /// the session. Then there is no `node` either.
    holder: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<Arc<str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    session: Option<String>,
    /// Decimal, as etcd's JSON API takes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
    /// The number of waiters. `None` for a session's lock, whose waiters are unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    waiting: Option<usize>,
    /// The TTL of the session or lease in seconds. `None` if it has none, or is not readable.
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<u64>,
    /// `None` if the caller may not end the session or lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    release: Option<ReleaseEffect>,
}

/// What happens when the session or lease of a holder ends.
#[derive(Clone, Copy, Serialize)]
struct ReleaseEffect {
    /// The number of keys that it holds, including that of the lock.
    keys: usize,
    /// True if these keys are deleted. Otherwise they are only unlocked.
    deletes_keys: bool,
    /// For how many seconds nobody can acquire them afterwards.
    lock_delay: f64,
}

/// Responds with the locks whose keys the caller may read.
pub async fn list(parts: AdminState, reader: Reader, head: Parts) -> Result<Response> {
    let caller = match key_access::admit(&parts, reader, head, Lifetime::Short).await {
        Admission::Local(caller) => caller,
        Admission::Answered(response) => return Ok(response),
    };
    let state = parts.cluster.snapshot();
    let authorizer = state.authorizer(&caller)?;
    let mut locks = of_sessions(&state, &authorizer);
    locks.extend(of_leases(&state, &authorizer));
    let all_keys = KeyRange::prefix(&Key::new());
    let is_complete = state.authorize(&caller, RequiredPermission::Read(&all_keys)).is_ok();
    let complete = HeaderValue::from_static(if is_complete { "true" } else { "false" });
    let mut response = json(&locks);
    response.headers_mut().insert(COMPLETE, complete);
    Ok(response)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn of_sessions(state: &remora_state::State, authorizer: &Authorizer<'_>) -> Vec<LockSummary> {
    let held = state.sessions().flat_map(|session| {
        let def = &session.def;
        let read = RequiredPermission::Rule(Resource::Session, &def.node, Level::Read);
        let is_visible = authorizer.may(read).is_ok();
        let release = state.permits_session(authorizer, def.id).is_ok().then(|| ReleaseEffect {
            keys: state.session_keys(def.id).count(),
            deletes_keys: def.behavior == Behavior::Delete,
            lock_delay: def.delay().unwrap_or_default().as_secs_f64(),
        });
        let keys = state.session_keys(def.id).filter(|key| may_read(authorizer, key));
        keys.map(move |key| LockSummary {
            name: text(key),
            key64: STANDARD.encode(key),
            fence: state.key(key).map_or(0, |row| u64::try_from(row.modified).unwrap_or_default()),
            holder: if is_visible { def.name.clone() } else { String::new() },
            node: is_visible.then(|| def.node.clone()),
            session: Some(def.id.to_string()),
            ttl: def.ttl.filter(|_| is_visible).map(|ttl| ttl.as_secs()),
            release,
            ..LockSummary::default()
        })
    });
    held.collect()
}

/// Returns the queues of etcd's locks and elections. Their keys are `NAME/LEASE`, and the oldest
/// key holds the lock.
fn of_leases(state: &remora_state::State, authorizer: &Authorizer<'_>) -> Vec<LockSummary> {
    let mut queues: BTreeMap<&[u8], BTreeMap<Revision, (&Key, &KeyRow)>> = BTreeMap::new();
    for lease in state.leases() {
        for key in state.lease_keys(lease.id) {
            let Some(row) = state.key(key).filter(|_| lease_of_lock_key(key) == Some(lease.id))
            else {
                continue;
            };
            let name = key.rsplitn(2, |byte| *byte == b'/').nth(1).unwrap_or_default();
            if may_read(authorizer, key) {
                queues.entry(name).or_default().insert(row.create, (key, row));
            }
        }
    }
    // One lease can hold many locks, and each check visits all of its keys.
    let mut effects = BTreeMap::new();
    let held = queues.into_iter().filter_map(|(name, queue)| {
        let (created, (key, row)) = queue.first_key_value()?;
        let release = *effects.entry(row.lease).or_insert_with(|| {
            let is_permitted = state.permits_lease(authorizer, row.lease, KeyRight::Write).is_ok();
            let keys = state.lease_keys(row.lease).count();
            is_permitted.then_some(ReleaseEffect { keys, deletes_keys: true, lock_delay: 0.0 })
        });
        Some(LockSummary {
            name: text(name),
            key64: STANDARD.encode(key),
            fence: u64::try_from(*created).unwrap_or_default(),
            holder: text(&row.value),
            lease: Some(row.lease.0.to_string()),
            waiting: Some(queue.len() - 1),
            ttl: state.lease(row.lease).map(|lease| lease.ttl.as_secs()),
            release,
            ..LockSummary::default()
        })
    });
    held.collect()
}
