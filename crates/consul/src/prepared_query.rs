//! `/v1/query`: creates, reads, updates, deletes, executes and explains prepared queries.

pub mod body;
mod json;

use std::sync::Arc;

use axum::body::Body;
use http::{Method, StatusCode};
use rand::seq::SliceRandom as _;

use remora_access::{Level, RequiredPermission, Resource};
use remora_go::strconv::{atoi, parse_bool};
use remora_model::{Folded, QueryId, limits};
use remora_state::{
    Command, CommandRejected, InstanceView, Outcome, QueryRejected, QueryRow, QueryTarget, State,
    Topic,
};

use crate::blocking::cached_query::{self, CacheableQuery, CachedBody};
use crate::blocking::{self, Class, QueryIndex, View};
use crate::catalog::service_query::move_to_front;
use crate::http::acl_filter::AclFilter;
use crate::http::error::{ConsulError, Result};
use crate::http::response::{self, BodyMeta, Created};
use crate::request::{ConsulRequest, HttpResult, read_body};
use crate::routes::{EXECUTE, EXPLAIN};
use crate::row_json::HealthJson;
use json::{Dns, ExecuteResponse, ExplainResponse, QueryJson};

/// The number of random ids that are tried, in case some are taken.
const ID_ATTEMPTS: usize = 8;

const BY_ID: &str = "prepared query templates can only be resolved up by name, not by ID";
const NO_UUID: &str = "failed prepared query lookup: index error: UUID must be 36 characters";

/// Handles `/v1/query`: lists all queries, or creates one.
pub async fn all(call: ConsulRequest<'_>, body: Body) -> HttpResult {
    if *call.method == Method::POST {
        return create(call, body).await;
    }
    shown(&call, None).await
}

async fn create(call: ConsulRequest<'_>, body: Body) -> HttpResult {
    call.check_scope()?;
    let body = read_body(body).await?;
    let read = body::read(&body)?;
    if call.is_import() {
        return import(&call, read).await;
    }
    if !read.id.is_empty() {
        return Err(ConsulError::internal("ID must be empty when creating a new prepared query"));
    }
    let mut def = read.check(call.frontend.cluster.snapshot().identity().level)?;
    for _ in 0..ID_ATTEMPTS {
        def.id = QueryId(crate::context::random_uuid());
        let command = Command::QueryPut { def: def.clone(), new: true };
        match call.frontend.cluster.propose_for(&call.requester, command).await? {
            Outcome::Refused(CommandRejected::Query(QueryRejected::Exists(_))) => {}
            Outcome::Refused(refusal) => return Err(refusal.into()),
            _ => return call.json(&Created { id: def.id.to_string() }),
        }
    }
    Err(ConsulError::internal("cannot find an unused id for the prepared query"))
}

/// Creates a query with the id that it has in another cluster. An id takes precedence over the
/// name of another query, so only a caller who manages ACLs may choose one.
async fn import(call: &ConsulRequest<'_>, read: body::RawQuery) -> HttpResult {
    let state = call.frontend.cluster.snapshot();
    let permission = RequiredPermission::Rule(Resource::Acl, "", Level::Write);
    if state.acl().enabled() {
        state.authorize(&call.requester.caller, permission)?;
    }
    let id = known(&read.id)?;
    let mut def = read.check(state.identity().level)?;
    def.id = id;
    call.propose(Command::QueryPut { def, new: true }).await?;
    call.json(&Created { id: id.to_string() })
}

/// Handles `/v1/query/:id`, with `execute` and `explain` below it.
pub async fn one(call: ConsulRequest<'_>, body: Body) -> HttpResult {
    let name = call.name().into_owned();
    match *call.method {
        Method::PUT => replace(&call, &name, body).await,
        Method::DELETE => delete(&call, &name).await,
        _ => get(&call, &name).await,
    }
}

async fn get(call: &ConsulRequest<'_>, name: &str) -> HttpResult {
    if let Some(name) = name.strip_suffix(EXECUTE) {
        return execute(call, name).await;
    }
    if let Some(name) = name.strip_suffix(EXPLAIN) {
        return explain(call, name).await;
    }
    let id = QueryId::parse(name).ok_or_else(|| ConsulError::internal(NO_UUID).with_index())?;
    shown(call, Some(id)).await
}

/// Returns one query, or all of them.
async fn shown(call: &ConsulRequest<'_>, one: Option<QueryId>) -> HttpResult {
    let query = Queries { one, pretty: call.pretty() };
    cached_query::of_catalog_or(call, "", not_found, || Ok(Box::new(query))).await
}

struct Queries {
    one: Option<QueryId>,
    pretty: bool,
}

impl CacheableQuery for Queries {
    fn topics(&self) -> Vec<Topic> {
        vec![Topic::Queries]
    }

    /// All queries have one index, as in Consul.
    fn mark(&self, state: &State) -> QueryIndex {
        QueryIndex { index: state.queries_index(), found: true }
    }

    fn answer(&self, acl_filter: &AclFilter<'_>) -> Result<CachedBody> {
        let state = acl_filter.state;
        if let Some(id) = self.one {
            return Ok(match state.query(id) {
                Some(row) => {
                    may_read(acl_filter, row)?;
                    CachedBody::json(&[QueryJson::new(row)], self.pretty)
                }
                None => CachedBody::Nothing { omitted: 0 },
            });
        }
        let all = acl_filter.manages();
        // Queries without a name are protected only by their ids, so not every caller may see
        // these.
        let shown = |row: &&Arc<QueryRow>| {
            all || row.def.is_named() && acl_filter.named(Resource::Query, &row.def.name)
        };
        let rows = state.queries().filter(shown).map(|row| QueryJson::new(row));
        Ok(CachedBody::json(&rows.collect::<Vec<_>>(), self.pretty))
    }
}

async fn replace(call: &ConsulRequest<'_>, name: &str, body: Body) -> HttpResult {
    call.check_scope()?;
    let body = read_body(body).await?;
    let read = body::read(&body)?;
    // An invalid id is reported before the body is validated.
    let id = known(name)?;
    let mut def = read.check(call.frontend.cluster.snapshot().identity().level)?;
    def.id = id;
    call.propose(Command::QueryPut { def, new: false }).await?;
    Ok(response::empty(StatusCode::OK))
}

async fn delete(call: &ConsulRequest<'_>, name: &str) -> HttpResult {
    call.check_scope()?;
    call.propose(Command::QueryDelete(known(name)?)).await?;
    Ok(response::empty(StatusCode::OK))
}

fn known(name: &str) -> Result<QueryId> {
    let lookup = || ConsulError::internal(format!("Prepared Query lookup failed: {NO_UUID}"));
    QueryId::parse(name).ok_or_else(lookup)
}

fn not_found() -> ConsulError {
    ConsulError::new(StatusCode::NOT_FOUND, "Query not found")
}

/// Checks that the caller may read a query. For one without a name, knowing its id is sufficient.
fn may_read(acl_filter: &AclFilter<'_>, row: &QueryRow) -> Result<()> {
    if !row.def.is_named() || acl_filter.manages() {
        return Ok(());
    }
    acl_filter.may(RequiredPermission::Rule(Resource::Query, &row.def.name, Level::Read))
}

/// Reads the state without waiting for an index, because clients cannot wait for another result of
/// a query.
async fn read_state(call: &ConsulRequest<'_>) -> Result<View> {
    let options = call.options().map_err(ConsulError::with_index)?;
    blocking::read_now(call.frontend, Class::Catalog, &options, |_| 1)
        .await
        .map_err(ConsulError::with_index)
}

fn found(state: &State, asked: &str) -> Result<Arc<QueryRow>> {
    state.find_query(asked).ok_or_else(|| match QueryId::parse(asked) {
        Some(id) if state.query(id).is_some() => ConsulError::internal(BY_ID).with_index(),
        _ if asked.len() > limits::QUERY_NAME => ConsulError::bad(format!(
            "Query name has {} bytes, at most {} are allowed",
            asked.len(),
            limits::QUERY_NAME
        )),
        _ => not_found(),
    })
}

async fn explain(call: &ConsulRequest<'_>, asked: &str) -> HttpResult {
    let view = read_state(call).await?;
    let row = found(&view.state, asked)?;
    let acl_filter = call.acl_filter(&view.state)?;
    may_read(&acl_filter, &row)?;
    let query = QueryJson::new(&row);
    let explained =
        ExplainResponse { query, inline: BodyMeta::new(&view.freshness), not_modified: false };
    Ok(view.respond(call, &explained))
}

async fn execute(call: &ConsulRequest<'_>, asked: &str) -> HttpResult {
    let (most, meshed) = (limit(call)?, wants_mesh(call)?);
    let view = read_state(call).await?;
    let row = found(&view.state, asked)?;
    // Executing a query requires no permission. The result has the rows that the query's own token
    // may see, or the caller if the query has no token.
    let own = row.def.caller();
    let caller = own.as_ref().unwrap_or(&call.requester.caller);
    let acl_filter = AclFilter::new(&view.state, caller, &call.hidden)?;
    let target = &row.def.target;
    view.state.require_service(&target.service)?;
    let failover = view.state.fail_over(target, |state| {
        !meshed && !visible_instances(state, target, &acl_filter).is_empty()
    });
    if let Some(why) = failover.error {
        return Err(ConsulError::internal(why));
    }
    let (datacenter, state) = match &failover.last {
        Some((name, remote)) => (&***name, remote),
        None => (call.frontend.cluster.datacenter(), &*view.state),
    };
    let mut instances =
        if meshed { Vec::new() } else { visible_instances(state, target, &acl_filter) };
    instances.shuffle(&mut rand::rng());
    if let Some(near) = near(call, &target.near) {
        move_to_front(&mut instances, |view| view.instance.node == near);
    }
    instances.truncate(most);
    let mut view = View { state: view.state.clone(), freshness: view.freshness };
    view.freshness.add_age_of(view.state.link(datacenter).map(Arc::as_ref), Some(&target.service));
    let executed = ExecuteResponse {
        service: &target.service,
        nodes: instances.into_iter().map(|view| HealthJson { view, datacenter }).collect(),
        dns: Dns { ttl: &row.def.ttl_text },
        datacenter,
        failovers: failover.attempts,
        inline: BodyMeta::new(&view.freshness),
        not_modified: false,
    };
    Ok(view.respond(call, &executed))
}

fn visible_instances<'a>(
    state: &'a State,
    target: &QueryTarget,
    acl_filter: &AclFilter<'_>,
) -> Vec<InstanceView<'a>> {
    let acl_filter = acl_filter.for_state(state);
    // Records hidden instances, whether or not the query selects them.
    let _ = state.instances(&target.service).all(|view| acl_filter.instance(view.instance));
    let mut instances = state.execute(target);
    instances.retain(|view| acl_filter.instance(view.instance));
    instances
}

/// Returns whether only instances in a service mesh are requested, of which there are none.
fn wants_mesh(call: &ConsulRequest<'_>) -> Result<bool> {
    let Some(text) = call.params.non_empty("connect") else { return Ok(false) };
    parse_bool(text)
        .map_err(|why| ConsulError::internal(format!("Error parsing 'connect' value: {why}")))
}

/// Returns the node to sort by. The request takes precedence over the query.
fn near(call: &ConsulRequest<'_>, wanted: &str) -> Option<Folded> {
    let asked = call.params.non_empty("near");
    remora_state::near(asked.unwrap_or(wanted), call.frontend.cluster.name())
}

/// Parses the limit. A number that is not above zero means no limit.
fn limit(call: &ConsulRequest<'_>) -> Result<usize> {
    let Some(text) = call.params.non_empty("limit") else {
        return Ok(usize::MAX);
    };
    let number =
        atoi(text).map_err(|error| ConsulError::internal(format!("Bad limit: {error}")))?;
    Ok(usize::try_from(number).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX))
}
