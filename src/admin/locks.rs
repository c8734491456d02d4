//! `/status/locks`: the holder and the number of waiters of each lock.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Query, State};
use http::request::Parts;
use http::{Request, Response, StatusCode};
use serde::Serialize;

use remora_access::{Caller, Level, RequiredPermission, Resource};
use remora_forward::{Lifetime, Subject};
use remora_model::{KeyRange, Revision, lease_of_lock_key};
use remora_state::{Key, KeyRow};

use super::credentials::TokenParam;
use super::{AdminParts, TEXT, build_response, json};

/// A lock of a session, or the queue of an etcd lock or election.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct LockSummary {
    name: String,
    /// The fencing token, which grows with every new holder.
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
}

/// Responds with the locks whose keys the caller may read.
pub async fn list(
    State(parts): State<Arc<AdminParts>>,
    Query(token_param): Query<TokenParam>,
    head: Parts,
) -> Response<Body> {
    let caller = parts.caller(&token_param.credential(&head.headers)).await;
    let unavailable =
        |why: String| build_response(&parts, StatusCode::SERVICE_UNAVAILABLE, TEXT, why);
    match parts.forwarder.is_needed(&Subject::Keys).await {
        Ok(false) => {}
        Ok(true) => {
            let request = || Request::from_parts(head.clone(), Body::empty());
            let response = parts.forwarder.read(request, Lifetime::Short).await;
            return response.unwrap_or_else(|error| unavailable(error.to_string()));
        }
        Err(error) => return unavailable(error.to_string()),
    }
    let state = parts.cluster.snapshot();
    let mut locks = of_sessions(&state, &caller);
    locks.extend(of_leases(&state, &caller));
    json(&parts, &locks)
}

fn may_read(state: &remora_state::State, caller: &Caller, key: &Key) -> bool {
    let range = KeyRange::one(key.clone());
    state.authorize(caller, RequiredPermission::Read(&range)).is_ok()
}

fn may_read_sessions(state: &remora_state::State, caller: &Caller, node: &str) -> bool {
    let need = RequiredPermission::Rule(Resource::Session, node, Level::Read);
    state.authorize(caller, need).is_ok()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn of_sessions(state: &remora_state::State, caller: &Caller) -> Vec<LockSummary> {
    let held = state.sessions().flat_map(|session| {
        let keys = state.session_keys(session.def.id).filter(|key| may_read(state, caller, key));
        keys.map(|key| {
            let is_visible = may_read_sessions(state, caller, &session.def.node);
            LockSummary {
                name: text(key),
                fence: state.key(key).map_or(0, |row| row.lock_index()),
                holder: if is_visible { session.def.name.clone() } else { String::new() },
                node: is_visible.then(|| session.def.node.clone()),
                session: Some(session.def.id.to_string()),
                lease: None,
                waiting: None,
            }
        })
    });
    held.collect()
}

/// Returns the queues of etcd's locks and elections. Their keys are `NAME/LEASE`, and the oldest
/// key holds the lock.
fn of_leases(state: &remora_state::State, caller: &Caller) -> Vec<LockSummary> {
    let mut queues: BTreeMap<&[u8], BTreeMap<Revision, &Arc<KeyRow>>> = BTreeMap::new();
    for lease in state.leases() {
        for key in state.lease_keys(lease.id) {
            let Some(row) = state.key(key).filter(|_| lease_of_lock_key(key) == Some(lease.id))
            else {
                continue;
            };
            let name = key.rsplitn(2, |byte| *byte == b'/').nth(1).unwrap_or_default();
            if may_read(state, caller, key) {
                queues.entry(name).or_default().insert(row.create, row);
            }
        }
    }
    let held = queues.into_iter().filter_map(|(name, queue)| {
        let (created, row) = queue.first_key_value()?;
        Some(LockSummary {
            name: text(name),
            fence: u64::try_from(*created).unwrap_or_default(),
            holder: text(&row.value),
            node: None,
            session: None,
            lease: Some(row.lease.0.to_string()),
            waiting: Some(queue.len() - 1),
        })
    });
    held.collect()
}
