//! `/v1/session`: creates, reads, renews and destroys sessions.

mod body;
mod json;

use axum::body::Body;
use http::StatusCode;
use uuid::Uuid;

use remora_cluster::{Consistency, KeepAlive, TtlStatus};
use remora_model::{Folded, SessionId};
use remora_state::{Command, CommandRejected, Outcome, State, Topic};

use crate::blocking::cached_query::{self, CacheableQuery, CachedBody, QueryIndex};
use crate::http::acl_filter::AclFilter;
use crate::http::error::{ConsulError, Result};
use crate::http::params::Options;
use crate::http::response::Created;
use crate::request::{ConsulRequest, HttpResult, read_body};
use json::SessionJson;

/// The number of random ids that are tried, in case some are taken.
const ID_ATTEMPTS: usize = 8;

/// Parses a session id. The error has Consul's text.
pub fn id(text: &str) -> Result<SessionId, &'static str> {
    if text.len() != 36 {
        return Err("failed session lookup: index error: UUID must be 36 characters");
    }
    let id =
        Uuid::try_parse(text).map_err(|_| "failed session lookup: index error: Invalid UUID")?;
    Ok(SessionId(id.as_u128()))
}

pub async fn create(call: ConsulRequest<'_>, body: Body) -> HttpResult {
    call.check_scope()?;
    let body = read_body(body).await?;
    let name = call.frontend.cluster.name();
    let mut def = body::decode(&body, name.as_str(), call.frontend.config.session_ttl_min)?;
    for _ in 0..ID_ATTEMPTS {
        def.id = SessionId(crate::context::random_uuid());
        let command = Command::SessionCreate(def.clone());
        return match call.frontend.cluster.propose_for(&call.requester, command).await? {
            Outcome::Refused(CommandRejected::SessionExists(_)) => continue,
            Outcome::Refused(CommandRejected::NoNode(_)) => {
                Err(ConsulError::internal("Missing node registration"))
            }
            Outcome::Refused(refusal) => Err(refusal.into()),
            _ => call.json(&Created { id: def.id.to_string() }),
        };
    }
    Err(ConsulError::internal("cannot find an unused id for the session"))
}

/// Destroys a session. The response is the same if the session does not exist.
pub async fn destroy(call: ConsulRequest<'_>) -> HttpResult {
    call.check_scope()?;
    let id = named(&call)?;
    call.propose(Command::SessionDestroy(id)).await?;
    call.json(&true)
}

/// Renews a session: its TTL starts again.
pub async fn renew(call: ConsulRequest<'_>) -> HttpResult {
    call.check_scope()?;
    let (id, cluster) = (named(&call)?, &call.frontend.cluster);
    let state = cluster.read_keys(Consistency::Linearizable).await?;
    state.permits_session(&call.authorizer(&state)?, id)?;
    let gone = || {
        let text = format!("Session id '{}' not found", call.name());
        ConsulError::new(StatusCode::NOT_FOUND, text)
    };
    let session = state.session(id).ok_or_else(gone)?;
    if session.def.ttl.is_some()
        && cluster.keep_alive(KeepAlive::Session(id)).await? == TtlStatus::Gone
    {
        return Err(gone());
    }
    call.json(&[SessionJson::new(session)])
}

pub async fn info(call: ConsulRequest<'_>) -> HttpResult {
    let options = call.options().map_err(ConsulError::with_index)?;
    call.required(MISSING)?;
    let id = id(&call.name()).map_err(|text| ConsulError::internal(text).with_index())?;
    read(&call, &options, SessionSelector::One(id)).await
}

pub async fn node(call: ConsulRequest<'_>) -> HttpResult {
    let options = call.options().map_err(ConsulError::with_index)?;
    let node = Folded::new(&call.required("Missing node name")?);
    read(&call, &options, SessionSelector::On(node)).await
}

pub async fn list(call: ConsulRequest<'_>) -> HttpResult {
    let options = call.options().map_err(ConsulError::with_index)?;
    read(&call, &options, SessionSelector::All).await
}

const MISSING: &str = "Missing session";

fn named(call: &ConsulRequest<'_>) -> Result<SessionId> {
    id(&call.required(MISSING)?).map_err(ConsulError::internal)
}

async fn read(call: &ConsulRequest<'_>, options: &Options, which: SessionSelector) -> HttpResult {
    let query = Sessions { which, pretty: call.pretty() };
    let make = || -> Result<Box<dyn CacheableQuery>> { Ok(Box::new(query)) };
    let cached = cached_query::read(call, options, make).await?;
    cached.respond(|| ConsulError::internal("the session query returned no rows"))
}

enum SessionSelector {
    All,
    On(Folded),
    One(SessionId),
}

struct Sessions {
    which: SessionSelector,
    pretty: bool,
}

impl CacheableQuery for Sessions {
    fn topics(&self) -> Vec<Topic> {
        vec![Topic::Sessions]
    }

    /// All sessions have one index, as in Consul.
    fn mark(&self, state: &State) -> QueryIndex {
        QueryIndex { index: state.sessions_index(), found: true }
    }

    fn answer(&self, acl_filter: &AclFilter<'_>) -> Result<CachedBody> {
        let state = acl_filter.state;
        let sessions: Vec<_> = match &self.which {
            SessionSelector::All => state.sessions().collect(),
            SessionSelector::On(node) => state.sessions_on(node).collect(),
            SessionSelector::One(id) => state.session(*id).into_iter().collect(),
        };
        let visible = sessions.into_iter().filter(|row| acl_filter.session(row));
        let rows: Vec<_> = visible.map(|row| SessionJson::new(row)).collect();
        Ok(CachedBody::json(&rows, self.pretty))
    }
}
