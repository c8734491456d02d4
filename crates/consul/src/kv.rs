//! `/v1/kv`: keys read, listed, written and deleted as Consul does it.

use std::collections::BTreeSet;

use axum::body::Body;
use bytes::Bytes;
use http::{Method, Response, StatusCode};
use serde::Serialize;

use remora_access::{Caller, RequiredPermission};
use remora_cluster::Consistency;
use remora_http::url;
use remora_model::{Feature, KeyRange, Revision, SessionId};
use remora_state::{Command, Key, KvCommand, Outcome, State, Topic};

use crate::blocking::cached_query::{self, CacheableQuery, CachedBody, QueryIndex};
use crate::blocking::{self, Class};
use crate::http::acl_filter::AclFilter;
use crate::http::error::ConsulError;
use crate::http::go_json;
use crate::http::params::Options;
use crate::http::response::{self, QueryMeta};
use crate::request::{ConsulRequest, HttpResult, moved, whole};
use crate::routes;
use crate::row_json::KeyJson;
use crate::session;

pub async fn answer(call: ConsulRequest<'_>, body: Body) -> HttpResult {
    match *call.method {
        Method::PUT => put(call, body).await,
        Method::DELETE => delete(call).await,
        _ => get(call).await,
    }
}

async fn get(call: ConsulRequest<'_>) -> HttpResult {
    let options = call.options()?;
    if is_listing(&call) { list(&call, &options).await } else { one(&call, &options).await }
}

/// Returns whether a read is for all keys with a prefix.
pub fn is_listing(call: &ConsulRequest<'_>) -> bool {
    call.params.has("keys") || call.params.has("recurse")
}

pub fn is_release(call: &ConsulRequest<'_>) -> bool {
    call.method == Method::PUT && call.params.has("release")
}

async fn one(call: &ConsulRequest<'_>, options: &Options) -> HttpResult {
    let key = key(call)?;
    let range = KeyRange::one(key.clone());
    let (raw, pretty) = (call.params.has("raw"), call.pretty());
    let query = OneKey { key, range, raw, pretty };
    // A client may not wait for a key that it may not read.
    query.admit(&call.acl_filter(&call.frontend.cluster.snapshot())?)?;
    if options.index == 0 {
        // Looking up a cached response would take as long as finding the key.
        let index = |state: &State| query.mark(state).index;
        let view = blocking::read_now(call.frontend, Class::Keys, options, index).await?;
        let acl_filter = call.acl_filter(&view.state)?;
        // The caller may have lost its permission in the meantime.
        query.admit(&acl_filter)?;
        let content = query.answer(&acl_filter)?;
        return Ok(shown(call, options, &query.key, &content, &view.freshness));
    }
    let key = query.key.clone();
    let make = || -> Result<Box<dyn CacheableQuery>, ConsulError> { Ok(Box::new(query)) };
    let cached = cached_query::read(call, options, make).await?;
    Ok(shown(call, options, &key, &cached.evaluated.content, &cached.freshness))
}

/// A query for a single key.
pub struct OneKey {
    pub key: Key,
    pub range: KeyRange,
    pub raw: bool,
    pub pretty: bool,
}

impl CacheableQuery for OneKey {
    fn topics(&self) -> Vec<Topic> {
        vec![Topic::Key(self.key.clone())]
    }

    fn mark(&self, state: &State) -> QueryIndex {
        QueryIndex {
            index: index(state.key_index(&self.key)),
            found: state.key(&self.key).is_some(),
        }
    }

    fn admit(&self, acl_filter: &AclFilter<'_>) -> Result<(), ConsulError> {
        acl_filter.may(RequiredPermission::Read(&self.range))?;
        holds(acl_filter.state, &self.range)
    }

    fn answer(&self, acl_filter: &AclFilter<'_>) -> Result<CachedBody, ConsulError> {
        let Some(row) = acl_filter.state.key(&self.key) else {
            return Ok(CachedBody::Nothing { omitted: 0 });
        };
        Ok(match std::str::from_utf8(&self.key) {
            _ if self.raw => CachedBody::Raw(row.value.clone()),
            Ok(key) => CachedBody::json(&[KeyJson { key, row }], self.pretty),
            // JSON cannot represent the key.
            Err(_) => CachedBody::Nothing { omitted: 1 },
        })
    }
}

fn shown(
    call: &ConsulRequest<'_>,
    options: &Options,
    key: &[u8],
    content: &CachedBody,
    freshness: &QueryMeta,
) -> Response<Body> {
    let mut response = response::content(content).unwrap_or_else(|| nothing(call, options, key));
    if let CachedBody::Nothing { omitted } = content {
        response::add_omitted(response.headers_mut(), *omitted);
    }
    // A redirect has no freshness headers.
    if response.status() != StatusCode::MOVED_PERMANENTLY {
        response = response::with_freshness(response, freshness);
    }
    response
}

/// Returns 404 without a body. If the path is not clean and the query does not wait, redirects to
/// the clean path, which the client may have meant.
fn nothing(call: &ConsulRequest<'_>, options: &Options, key: &[u8]) -> Response<Body> {
    if options.index == 0 {
        let whole = [routes::KV.as_bytes(), key].concat();
        if let Some(cleaned) = url::clean(&whole) {
            return moved(&cleaned, call.uri.query(), call.method);
        }
    }
    response::empty(StatusCode::NOT_FOUND)
}

async fn list(call: &ConsulRequest<'_>, options: &Options) -> HttpResult {
    let prefix = Bytes::from(call.rest.to_vec());
    let names_only = call.params.has("keys");
    let range = KeyRange::prefix(&prefix);
    let separator = call.params.get("separator").or_else(|| call.params.get("seperator"));
    let separator = names_only.then(|| separator.unwrap_or_default().as_bytes().to_vec());
    let caller = call.requester.caller.clone();
    let query = Keys { caller, prefix: prefix.clone(), range, separator, pretty: call.pretty() };
    query.admit(&call.acl_filter(&call.frontend.cluster.snapshot())?)?;
    let make = || -> Result<Box<dyn CacheableQuery>, ConsulError> { Ok(Box::new(query)) };
    let cached = cached_query::read(call, options, make).await?;
    Ok(shown(call, options, &prefix, &cached.evaluated.content, &cached.freshness))
}

/// A query for the keys with a prefix.
pub struct Keys {
    pub caller: Caller,
    pub prefix: Key,
    pub range: KeyRange,
    /// If set, only names are returned, cut after this separator.
    pub separator: Option<Vec<u8>>,
    pub pretty: bool,
}

impl CacheableQuery for Keys {
    fn topics(&self) -> Vec<Topic> {
        vec![Topic::Prefix(self.prefix.clone())]
    }

    fn mark(&self, state: &State) -> QueryIndex {
        if state.hides_range(&self.caller, &self.range) {
            return QueryIndex { index: index(state.revision()), found: false };
        }
        QueryIndex {
            index: index(state.prefix_index(&self.prefix)),
            found: state.keys_with_prefix(&self.prefix).next().is_some(),
        }
    }

    fn admit(&self, acl_filter: &AclFilter<'_>) -> Result<(), ConsulError> {
        acl_filter.may_list(&self.range)?;
        holds(acl_filter.state, &self.range)
    }

    fn answer(&self, acl_filter: &AclFilter<'_>) -> Result<CachedBody, ConsulError> {
        Ok(match &self.separator {
            Some(separator) => self.names(acl_filter, separator),
            None => self.rows(acl_filter),
        })
    }
}

/// Checks that this agent holds all keys of a range. An agent with policies forwards reads to a
/// server, and answers them itself only while no server is reachable.
fn holds(state: &State, range: &KeyRange) -> Result<(), ConsulError> {
    state.holds_range(range).map_err(|why| ConsulError {
        text: format!("No cluster leader: {why}").into(),
        ..ConsulError::from(why)
    })
}

impl Keys {
    fn encode(&self, items: &impl Serialize, has_items: bool, omitted: u64) -> CachedBody {
        match has_items.then(|| go_json::to_vec(items, self.pretty)) {
            Some(Ok(body)) => CachedBody::Whole { body: body.into(), omitted },
            Some(Err(error)) => CachedBody::Refused(error),
            None if omitted == 0 => CachedBody::Nothing { omitted },
            None => CachedBody::Whole { body: Bytes::from_static(b"[]"), omitted },
        }
    }

    /// Encodes all rows.
    fn rows(&self, acl_filter: &AclFilter<'_>) -> CachedBody {
        let mut omitted = 0;
        let mut rows = Vec::new();
        let parts = acl_filter.visible_keys(&self.range);
        for (key, row) in parts.iter().flat_map(|part| acl_filter.state.keys_in(part)) {
            match std::str::from_utf8(key) {
                Ok(key) => rows.push(KeyJson { key, row }),
                Err(_) => omitted += 1,
            }
        }
        self.encode(&rows, !rows.is_empty(), omitted)
    }

    /// Encodes the names, each cut after the first separator that follows the prefix.
    fn names(&self, acl_filter: &AclFilter<'_>, separator: &[u8]) -> CachedBody {
        let mut omitted = 0;
        let mut names: BTreeSet<&str> = BTreeSet::new();
        let state = acl_filter.state;
        for part in acl_filter.visible_keys(&self.range) {
            for entry in state.folder_entries(&part, self.prefix.len(), separator) {
                match std::str::from_utf8(entry.name) {
                    Ok(name) => {
                        names.insert(name);
                    }
                    Err(_) if entry.key.is_some() => omitted += 1,
                    Err(_) => omitted += state.count_in(&part.within_prefix(entry.name)) as u64,
                }
            }
        }
        self.encode(&names, !names.is_empty() || self.prefix.is_empty(), omitted)
    }
}

async fn put(call: ConsulRequest<'_>, body: Body) -> HttpResult {
    // The options have no effect on a write, but invalid ones are rejected as in a read.
    call.options()?;
    let key = key(&call)?;
    check_exclusive(&call, &["cas", "acquire", "release"])?;
    let flags = call.params.number("flags")?.unwrap_or_default();
    let cas = cas(&call)?;
    let value = read_value(body, call.frontend.config.kv_value_limit).await?;
    let command = match (call.params.get("acquire"), call.params.get("release")) {
        (Some(session), _) => {
            let session = parse_session(session)?.map_err(ConsulError::internal)?;
            KvCommand::Acquire { key, value, flags, session }
        }
        (None, Some(session)) => {
            // An invalid session id holds no lock, and is not looked up.
            let session = parse_session(session)?.unwrap_or(SessionId::NOBODY);
            let state = call.frontend.cluster.read(Consistency::Linearizable).await?;
            if !state.supports(Feature::ReleaseAcquisition) {
                KvCommand::Release { key, value, flags, session }
            } else {
                let sent_at = call.sent_at.map_or(state.revision(), |sent_at| sent_at.0);
                let acquisition = acquisition_at(&state, &key, sent_at)?;
                KvCommand::ReleaseAcquisition { key, value, flags, session, acquisition }
            }
        }
        (None, None) => KvCommand::Set { key, value, flags, cas },
    };
    write(&call, command).await
}

pub async fn read_value(body: Body, limit: usize) -> Result<Bytes, ConsulError> {
    let advice = " Remora's setting is limits.value.";
    let value = whole(body, limit).await;
    value.map_err(|error| ConsulError::of_body(error, "kv_max_value_size", advice))
}

/// Returns the acquisition that a release may end: see [`remora_forward::SentAt`]. For an absent
/// key, it is one that matches no row.
fn acquisition_at(
    state: &State,
    key: &Key,
    revision: Revision,
) -> Result<(Revision, u64), ConsulError> {
    let mut row = state.key(key);
    if row.is_some_and(|row| row.modified > revision) {
        let Some(past) = state.past().filter(|past| past.history.compacted() <= revision) else {
            return Err(ConsulError::internal("the release was delayed for too long: repeat it"));
        };
        row = past.row_at(key, revision);
    }
    Ok(row.map(|row| row.acquisition()).unwrap_or_default())
}

/// Parses a session id. The inner error is Consul's text for an invalid one.
fn parse_session(text: &str) -> Result<Result<SessionId, &'static str>, ConsulError> {
    match text {
        "" => Err(ConsulError::internal("missing session")),
        text => Ok(session::id(text)),
    }
}

async fn delete(call: ConsulRequest<'_>) -> HttpResult {
    // The options have no effect on a write, but invalid ones are rejected as in a read.
    call.options()?;
    if call.params.has("recurse") {
        check_exclusive(&call, &["recurse", "cas"])?;
        let prefix = Bytes::from(call.rest.to_vec());
        return write(&call, KvCommand::DeleteTree { prefix }).await;
    }
    let key = key(&call)?;
    let cas = cas(&call)?;
    write(&call, KvCommand::Delete { key, cas }).await
}

async fn write(call: &ConsulRequest<'_>, command: KvCommand) -> HttpResult {
    match call.propose(Command::Kv(command)).await? {
        Outcome::Kv(held) => call.json(&held),
        other => Err(ConsulError::internal(format!("unexpected outcome {other:?}"))),
    }
}

fn key(call: &ConsulRequest<'_>) -> Result<Key, ConsulError> {
    if call.rest.is_empty() {
        return Err(ConsulError::bad("Missing key name"));
    }
    Ok(Bytes::from(call.rest.to_vec()))
}

fn cas(call: &ConsulRequest<'_>) -> Result<Option<Revision>, ConsulError> {
    let asked = call.params.number("cas")?;
    // No revision exceeds an `i64`. So a larger number becomes the maximum, which matches nothing
    // either.
    Ok(asked.map(|asked| Revision::try_from(asked).unwrap_or(Revision::MAX)))
}

/// Rejects a request that has more than one of these parameters.
fn check_exclusive(call: &ConsulRequest<'_>, flags: &[&str]) -> Result<(), ConsulError> {
    if flags.iter().filter(|flag| call.params.has(flag)).count() > 1 {
        return Err(ConsulError::bad(format!("Conflicting flags: {}\n", call.params.sorted())));
    }
    Ok(())
}

fn index(revision: Revision) -> u64 {
    u64::try_from(revision).unwrap_or_default()
}
