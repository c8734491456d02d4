//! `/v1/acl`: tokens, roles and policies; auth methods, binding rules and logins.

mod auth_method;
mod binding_rule;
mod json;
mod links;
mod login;
mod policy;
mod rehearsal;
mod role;
mod templated;
mod token;

use axum::body::Body;
use http::StatusCode;
use serde_json::json;
use uuid::Uuid;

use remora_access::{Acl, AclCommand, AclError, AclRow, Denied};
use remora_cluster::OwnToken;
use remora_model::{AclId, limits};
use remora_state::{Command, Outcome, State, Topic};

use crate::blocking::cached_query::{self, CacheableQuery, CachedBody};
use crate::blocking::{self, Class, QueryIndex, View};
use crate::http::acl_filter::AclFilter;
use crate::http::decode::{self, DecodeError, Fields};
use crate::http::error::{ConsulError, Result, plain};
use crate::http::response;
use crate::request::{ConsulRequest, HttpResult, read_body};
use crate::routes::{AclPath, Endpoint};

pub use rehearsal::Rehearsal;
pub use token::parse_rfc3339;

/// What the decoding of a write depends on, besides its body.
struct Write<'a> {
    acl: &'a Acl,
    datacenter: &'a str,
    /// The id in the URL, on an update.
    path: Option<&'a str>,
    is_import: bool,
}

impl<'a> Write<'a> {
    fn new(call: &'a ConsulRequest<'_>, state: &'a State, path: Option<&'a str>) -> Write<'a> {
        Write {
            acl: state.acl(),
            datacenter: call.frontend.cluster.datacenter(),
            path,
            is_import: call.is_import(),
        }
    }
}

pub async fn answer(call: ConsulRequest<'_>, path: AclPath, body: Body) -> HttpResult {
    if !call.frontend.cluster.snapshot().acl().enabled() {
        return Err(ConsulError::acl_disabled());
    }
    match path {
        AclPath::Bootstrap => token::bootstrap(&call, body).await,
        AclPath::Tokens => token::list(&call).await,
        AclPath::TokenNew => token::put(&call, None, body).await,
        AclPath::TokenSelf => token::read_self(&call).await,
        AclPath::Token => token::one(&call, body).await,
        AclPath::Policies => policy::list(&call).await,
        AclPath::PolicyNew => policy::put(&call, None, body).await,
        AclPath::PolicyNamed => policy::named(&call).await,
        AclPath::Policy => policy::one(&call, body).await,
        AclPath::Roles => role::list(&call).await,
        AclPath::RoleNew => role::put(&call, None, body).await,
        AclPath::RoleNamed => role::named(&call).await,
        AclPath::Role => role::one(&call, body).await,
        AclPath::AuthMethods => auth_method::list(&call).await,
        AclPath::AuthMethod => auth_method::one(&call, body).await,
        AclPath::BindingRules => binding_rule::list(&call).await,
        AclPath::BindingRule => binding_rule::one(&call, body).await,
        AclPath::Templates => templated::list(&call),
        AclPath::Template => templated::one(&call),
        AclPath::TemplatePreview => templated::preview(&call, body).await,
        AclPath::Login => login::login(&call, body).await,
        AclPath::Logout => login::logout(&call).await,
        AclPath::Replication => call.json(&replication_disabled()),
        AclPath::Legacy => {
            let why = "This endpoint of the legacy ACL system was removed in Consul 1.11.";
            Ok(plain(StatusCode::GONE, why))
        }
        AclPath::AgentToken => agent_token(&call, body).await,
    }
}

/// Rejects a field that the state would reject for its length, before the field is parsed.
fn check_length(what: &str, len: usize, max: usize) -> Result<()> {
    if len <= max {
        return Ok(());
    }
    Err(ConsulError::internal(AclError::TooLong { what: what.to_owned(), len, max }.to_string()))
}

/// Decodes a body that must be an object. The error has Consul's text.
async fn fields(body: Body, kind: &'static str) -> Result<Fields> {
    let body = read_body(body).await?;
    decode::object(&body, "").map_err(|error| undecoded(kind, &error))
}

fn undecoded(kind: &str, error: &DecodeError) -> ConsulError {
    ConsulError::bad(format!("Bad request: {kind} decoding failed: {error}"))
}

/// Parses the id of an item of that kind. The error has Consul's text.
fn id(text: &str, kind: &str) -> Result<AclId> {
    let wrong = |why: &str| ConsulError::internal(format!("failed acl {kind} lookup: {why}"));
    if text.len() != 36 {
        return Err(wrong("index error: UUID must be 36 characters"));
    }
    let id = Uuid::try_parse(text).map_err(|_| wrong("index error: Invalid UUID"))?;
    Ok(AclId(id.as_u128()))
}

/// Returns the id of the item to write: a new one, or on an update the id in the path, which the
/// body may repeat. An imported item keeps its id.
fn id_of(write: &Write<'_>, given: &str, kind: &str) -> Result<AclId> {
    let lower = kind.to_ascii_lowercase();
    match write.path {
        None if given.is_empty() => Ok(draw()),
        None if write.is_import => id(given, &lower),
        None => {
            let why = format!("Bad request: Cannot specify the ID when creating a new {lower}");
            Err(ConsulError::bad(why))
        }
        Some(path) if given.is_empty() || given == path => id(path, &lower),
        Some(_) => {
            Err(ConsulError::bad(format!("Bad request: {kind} ID in URL and payload do not match")))
        }
    }
}

/// Returns a random id, which also serves as a secret.
fn draw() -> AclId {
    AclId(crate::context::random_uuid())
}

/// A list of all items of one kind, as a cacheable query. All kinds share one index.
struct ListQuery<F> {
    rows: F,
}

impl<F: Fn(&Acl) -> CachedBody + Send + Sync> CacheableQuery for ListQuery<F> {
    fn topics(&self) -> Vec<Topic> {
        vec![Topic::Acl]
    }

    fn mark(&self, state: &State) -> QueryIndex {
        mark(state)
    }

    fn answer(&self, acl_filter: &AclFilter<'_>) -> Result<CachedBody> {
        Ok((self.rows)(acl_filter.state.acl()))
    }
}

async fn listed(
    call: &ConsulRequest<'_>,
    rows: impl Fn(&Acl) -> CachedBody + Send + Sync + 'static,
) -> HttpResult {
    let options = call.options()?;
    let make = || -> Result<Box<dyn CacheableQuery>> { Ok(Box::new(ListQuery { rows })) };
    let cached = cached_query::read(call, &options, make).await?;
    // The caller may have lost its permission while the query waited.
    call.admit(call.route.permission(call.method)).await?;
    cached.respond(|| ConsulError::internal("the ACL query returned no rows"))
}

fn mark(state: &State) -> QueryIndex {
    QueryIndex { index: state.acl().switch().index, found: true }
}

async fn read(call: &ConsulRequest<'_>) -> Result<View> {
    let options = call.options()?;
    let topics = || vec![Topic::Acl];
    let view = blocking::read(call.frontend, Class::Keys, &options, topics, mark).await?;
    if call.route.endpoint != Endpoint::Acl(AclPath::TokenSelf) {
        // The caller may have lost its permission while the query waited.
        call.admit(call.route.permission(call.method)).await?;
    }
    Ok(view)
}

/// Returns Consul's response for a missing token.
fn missing(view: &View) -> HttpResult {
    Ok(response::with_freshness(ConsulError::from(Denied::Token).into_response(), &view.freshness))
}

/// Proposes a change and returns the item as it is stored now.
async fn change(call: &ConsulRequest<'_>, command: AclCommand) -> Result<AclRow> {
    check_level(&command, call.frontend.cluster.snapshot().identity().level)?;
    match call.propose(Command::Acl(command)).await? {
        Outcome::Acl(row) => Ok(row),
        other => Err(ConsulError::internal(format!("unexpected outcome {other:?}"))),
    }
}

fn check_level(command: &AclCommand, level: u32) -> Result<()> {
    if level < command.level() {
        let why = "token names, templated policies and auth methods need every agent of the cluster upgraded to this release";
        return Err(ConsulError::internal(why));
    }
    Ok(())
}

/// Deletes an item. Deleting a missing item succeeds.
async fn delete(call: &ConsulRequest<'_>, command: AclCommand) -> HttpResult {
    call.propose(Command::Acl(command)).await?;
    call.json(&true)
}

fn replication_disabled() -> serde_json::Value {
    json!({
        "Enabled": false,
        "Running": false,
        "SourceDatacenter": "",
        "ReplicationType": "",
        "ReplicatedIndex": 0,
        "ReplicatedRoleIndex": 0,
        "ReplicatedTokenIndex": 0,
        "LastSuccess": "0001-01-01T00:00:00Z",
        "LastError": "0001-01-01T00:00:00Z",
    })
}

/// Handles `agent/token/:kind`: sets a token that this agent uses for requests without one. The
/// agent keeps it until it stops.
async fn agent_token(call: &ConsulRequest<'_>, body: Body) -> HttpResult {
    let kind = match &*call.name() {
        "default" | "acl_token" => OwnToken::Default,
        "dns" => OwnToken::Dns,
        "agent" | "acl_agent_token" => OwnToken::Unused("agent"),
        "agent_recovery" | "agent_master" | "acl_agent_master_token" => {
            OwnToken::Unused("agent_recovery")
        }
        "replication" | "acl_replication_token" => OwnToken::Unused("replication"),
        "config_file_service_registration" => OwnToken::Unused("config_file_service_registration"),
        other => {
            let why = format!("Token {other:?} is unknown");
            return Err(ConsulError::new(StatusCode::NOT_FOUND, why));
        }
    };
    let body = read_body(body).await?;
    let mut fields = decode::object(&body, "")?;
    let token = fields.string(&["Token"])?;
    fields.finish()?;
    if token.len() > limits::ACCESS_TOKEN {
        return Err(ConsulError::bad("Request decode failed: Token is too long"));
    }
    call.frontend.cluster.set_own_token(kind, &token);
    Ok(response::empty(StatusCode::OK))
}
