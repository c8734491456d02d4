//! One service, key or prefix of an event stream, and its last state.

use std::sync::Arc;

use bytes::Bytes;

use remora_access::Caller;
use remora_forward::Subject;
use remora_model::{KeyRange, limits};
use remora_state::State;

use super::cursor::Cursor;
use crate::blocking::cached_query::{CacheEntry, CacheKey, CacheableQuery, QueryResult};
use crate::catalog::health::ServiceHealthQuery;
use crate::catalog::service_query::ServiceSelector;
use crate::filter::Filter;
use crate::http::error::ConsulError;
use crate::http::params::Params;
use crate::kv::{Keys, OneKey};
use crate::request::ConsulRequest;
use crate::routes;

/// The kind of item that a subscription watches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubscriptionKind {
    Service,
    Key,
    Prefix,
}

impl SubscriptionKind {
    fn of(parameter: &str) -> Option<SubscriptionKind> {
        [Self::Service, Self::Key, Self::Prefix].into_iter().find(|kind| kind.word() == parameter)
    }

    /// Returns the name of its parameter and of its events.
    pub fn word(self) -> &'static str {
        match self {
            SubscriptionKind::Service => "service",
            SubscriptionKind::Key => "key",
            SubscriptionKind::Prefix => "prefix",
        }
    }
}

/// One watched service, key or prefix, with the version that was sent last.
pub struct Subscription {
    pub kind: SubscriptionKind,
    pub name: String,
    /// The cache entry, which is shared with blocking queries.
    pub entry: Arc<CacheEntry>,
    /// The last change that was evaluated, or `None` if there was none.
    seen: Option<u64>,
    /// The digest of the response that was sent last.
    sent_digest: Option<u64>,
}

fn requested<'a>(params: &'a Params<'_>) -> impl Iterator<Item = (SubscriptionKind, &'a str)> {
    params.iter().filter_map(|(parameter, name)| Some((SubscriptionKind::of(parameter)?, &**name)))
}

/// Returns the data that a stream depends on.
pub fn subject(params: &Params<'_>) -> Subject {
    if requested(params).any(|(kind, _)| kind != SubscriptionKind::Service) {
        return Subject::Keys;
    }
    Subject::Services(requested(params).map(|(_, name)| name.to_owned()).collect())
}

/// Returns the keys and prefixes of a stream.
pub fn key_ranges(params: &Params<'_>) -> Vec<KeyRange> {
    let ranges = requested(params).filter_map(|(kind, name)| {
        let key = Bytes::copy_from_slice(name.as_bytes());
        match kind {
            SubscriptionKind::Service => None,
            SubscriptionKind::Key => Some(KeyRange::one(key)),
            SubscriptionKind::Prefix => Some(KeyRange::prefix(&key)),
        }
    });
    ranges.collect()
}

/// Returns the subscriptions that a request names.
pub fn all(call: &ConsulRequest<'_>) -> Result<Vec<Subscription>, ConsulError> {
    let mut subscriptions: Vec<Subscription> = Vec::new();
    for (kind, name) in requested(&call.params) {
        if name.is_empty() && kind != SubscriptionKind::Prefix {
            return Err(ConsulError::bad(format!("Missing {} name", kind.word())));
        }
        if subscriptions.iter().any(|known| known.kind == kind && known.name == name) {
            continue;
        }
        if subscriptions.len() == limits::STREAM_SUBJECTS {
            let most = limits::STREAM_SUBJECTS;
            return Err(ConsulError::bad(format!(
                "A stream can watch at most {most} services, keys and prefixes"
            )));
        }
        let key = key(kind, name, &call.requester.caller);
        let entry = call.frontend.cache.entry(key, || Ok(query(call, kind, name)))?;
        let name = name.to_owned();
        subscriptions.push(Subscription { kind, name, entry, seen: None, sent_digest: None });
    }
    match subscriptions.is_empty() {
        true => Err(ConsulError::bad("Missing what to watch: ?service=, ?key= or ?prefix=")),
        false => Ok(subscriptions),
    }
}

/// Returns the cache key that a single read of the same data has.
fn key(kind: SubscriptionKind, name: &str, caller: &Caller) -> CacheKey {
    let (path, query) = match kind {
        SubscriptionKind::Service => (routes::HEALTH_SERVICE, None),
        SubscriptionKind::Key => (routes::KV, None),
        SubscriptionKind::Prefix => (routes::KV, Some("recurse")),
    };
    let params = Params::parse(query).unwrap_or_default();
    CacheKey::new(path, name.as_bytes(), [""; 2], &params, caller)
}

fn query(call: &ConsulRequest<'_>, kind: SubscriptionKind, name: &str) -> Box<dyn CacheableQuery> {
    let bytes = Bytes::copy_from_slice(name.as_bytes());
    match kind {
        SubscriptionKind::Service => {
            let wanted =
                ServiceSelector::all(name.into(), call.frontend.cluster.datacenter().to_owned());
            Box::new(ServiceHealthQuery { wanted, passing: false, filter: Filter::default() })
        }
        SubscriptionKind::Key => {
            let range = KeyRange::one(bytes.clone());
            Box::new(OneKey { key: bytes, range, raw: false, pretty: false })
        }
        SubscriptionKind::Prefix => {
            let range = KeyRange::prefix(&bytes);
            let caller = call.requester.caller.clone();
            Box::new(Keys { caller, prefix: bytes, range, separator: None, pretty: false })
        }
    }
}

impl Subscription {
    /// Sets the position to resume from, so that the client does not receive events again.
    pub fn resume(&mut self, resume_from: Option<Cursor>, state: &State) {
        let resume_from = resume_from.filter(|resume_from| resume_from.is_valid_in(state));
        // Permissions that changed in the meantime may show other rows.
        let acl_index = state.acl().switch().index;
        let resume_from = resume_from.filter(|resume_from| acl_index <= resume_from.index);
        self.seen = resume_from.map(|resume_from| match self.kind {
            SubscriptionKind::Service => resume_from.index,
            // A plain index says nothing about keys.
            SubscriptionKind::Key | SubscriptionKind::Prefix => {
                u64::try_from(resume_from.revision).unwrap_or_default()
            }
        });
    }

    /// Returns whether the data may have changed since it was last evaluated. `keys`: whether any
    /// key has changed.
    pub fn is_due(&self, state: &State, keys: bool) -> bool {
        match (self.seen, self.kind) {
            (None, _) => true,
            (Some(_), SubscriptionKind::Key | SubscriptionKind::Prefix) if !keys => false,
            (Some(seen), _) => self.changed(state) > seen,
        }
    }

    fn changed(&self, state: &State) -> u64 {
        let revision = match self.kind {
            SubscriptionKind::Service => return state.service_health_index(&self.name),
            SubscriptionKind::Key => state.key_changed(self.name.as_bytes()),
            SubscriptionKind::Prefix => state.prefix_changed(self.name.as_bytes()),
        };
        u64::try_from(revision).unwrap_or_default()
    }

    /// Resets the position after a restore or a change of permissions, either of which can change
    /// the rows without raising their index.
    pub fn reset(&mut self) {
        self.seen = None;
    }

    /// Records a response that is about to be sent, of a state no older than this one. Returns
    /// false if the client has it already.
    pub fn is_new(&mut self, evaluated: &QueryResult, state: &State) -> bool {
        let seen = self.seen.unwrap_or_default();
        self.seen = Some(self.changed(state).max(seen));
        self.sent_digest.replace(evaluated.digest()) != Some(evaluated.digest())
    }
}
