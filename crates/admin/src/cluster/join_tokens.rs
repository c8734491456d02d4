//! `/admin/` endpoints that create, list and revoke join tokens.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Path;

use remora_admin_api::{JoinTokenRequest, JoinTokenSummary, NewJoinToken, RetireResponse};
use remora_cluster::{Cluster, Consistency};
use remora_identity::JoinToken;
use remora_model::{
    AclId, ClusterTime, Feature, Folded, Role, TokenId, limits, validate_service_name,
};
use remora_state::names::{NameCommand, NamedTokenPut, ServiceNames};
use remora_state::{Command, State, TokenDef, TokenPut, TokenRow};
use remora_text::units::parse_duration;

use crate::error::{ApiError, Result};
use crate::json::{Json, parse};
use crate::parts::AdminState;
use crate::request_body::RequestBody;

/// Default TTL of a server's join token, which is meant to be used soon.
const SERVER_TTL: Duration = Duration::from_secs(24 * 3600);
const SERVER_USES: u64 = 1;
/// Maximum number of spent tokens that the error lists when the token limit is reached.
const MAX_LISTED_SPENT: usize = 20;
const MAX_TTL: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

pub(super) async fn create(parts: AdminState, body: RequestBody) -> Result<Json<NewJoinToken>> {
    let request: JoinTokenRequest = parse(&body)?;
    let cluster = &parts.cluster;
    cluster.require_server()?;
    let (ttl, uses) = ttl_and_uses(&request)?;
    check_name_and_server(&request)?;
    let policies = policies(&cluster.snapshot(), &request)?;
    let services = services(&cluster.snapshot(), &request)?;
    check_rights(&cluster.snapshot(), &request, policies.as_deref())?;
    let root = cluster.snapshot().identity().root.ok_or_else(|| {
        ApiError::Conflict(
            "this cluster uses no certificates, so it needs no join tokens".to_owned(),
        )
    })?;
    let failed = |error: remora_identity::IdentityError| ApiError::Failed(error.to_string());
    let token = JoinToken::generate(request.role, root).map_err(failed)?;
    let public = token.public().map_err(failed)?.key.into();
    let def = TokenDef { id: token.id(), role: request.role, public };
    check_token_limit(cluster)?;
    let put = TokenPut { def, ttl, uses };
    let has_names = cluster.snapshot().supports(Feature::NamedTokens);
    let name = request.name.filter(|_| has_names);
    let command = match (services.clone(), policies) {
        (services, policies) if has_names => {
            let named = NamedTokenPut {
                token: put,
                policies,
                services,
                name: name.as_deref().map(Arc::from),
                server: request.server.as_deref().map(Folded::new),
            };
            Command::Name(NameCommand::NamedTokenPut(Box::new(named)))
        }
        (None, None) => Command::TokenPut(put),
        (None, Some(policies)) => Command::PolicyTokenPut(put, policies),
        (Some(services), policies) => {
            Command::Name(NameCommand::TokenPut { token: put, policies, services })
        }
    };
    cluster.decide(command).await?;
    tracing::info!(id = %token.id(), role = request.role.as_str(), "join token created");
    Ok(Json(NewJoinToken {
        id: token.id().to_string(),
        name,
        role: request.role,
        token: token.reveal().to_string(),
        expires_in_s: ttl.map(|ttl| ttl.as_secs()),
        uses,
        policies: request.policies.unwrap_or_default(),
        services,
    }))
}

fn check_name_and_server(request: &JoinTokenRequest) -> Result<()> {
    let max = limits::JOIN_TOKEN_NAME;
    if let Some(name) = &request.name
        && (name.is_empty() || name.len() > max || name.contains(char::is_control))
    {
        let why = format!("name: must have 1 to {max} bytes, and no control characters");
        return Err(ApiError::Request(why));
    }
    if request.server.is_some() && request.role != Role::Server {
        return Err(ApiError::Request("server: needs the role server".to_owned()));
    }
    Ok(())
}

/// Fails if the token would have more rights than were asked for, or fewer than it names.
fn check_rights(
    state: &State,
    request: &JoinTokenRequest,
    policies: Option<&[AclId]>,
) -> Result<()> {
    let acl = state.acl();
    let Some(policies) = policies else {
        if acl.denies_by_default() && request.role.follows() && !request.all_rights {
            let why = "without a policy, every host with this token could read all keys and \
                       services: add --policy NAME, or --all-rights to accept that (in the API, \
                       `policies` or `all_rights`)";
            return Err(ApiError::Request(why.to_owned()));
        }
        return Ok(());
    };
    if request.all_rights {
        return Err(ApiError::Request("all_rights: cannot be combined with policies".to_owned()));
    }
    let Some(services) = &request.services else {
        if state.supports(Feature::RegistrationByPolicy) {
            return Ok(());
        }
        let why = "until all agents are upgraded, policies cannot limit what this token registers: \
                   list the services of an edge with --service, or finish the upgrade";
        return Err(ApiError::Conflict(why.to_owned()));
    };
    match services.iter().find(|name| !acl.policies_register(policies, name)) {
        Some(name) => Err(ApiError::Request(format!(
            "services: the policies do not let this token register {name}: add the rule \
             `service {name:?} {{ policy = \"write\" }}` to one of them"
        ))),
        None => Ok(()),
    }
}

/// Returns the services to which the request limits the token, if it does.
fn services(state: &State, request: &JoinTokenRequest) -> Result<Option<ServiceNames>> {
    let Some(names) = &request.services else { return Ok(None) };
    let invalid = |why: String| ApiError::Request(format!("services: {why}"));
    if names.is_empty() {
        return Err(empty_list("services"));
    }
    if request.role != Role::Edge {
        return Err(invalid("servers and relays write for other agents; use role edge".to_owned()));
    }
    if names.len() > limits::JOIN_TOKEN_SERVICES {
        return Err(invalid(format!("at most {} names are allowed", limits::JOIN_TOKEN_SERVICES)));
    }
    for name in names {
        validate_service_name(name).map_err(|error| invalid(error.to_string()))?;
        if name.contains(['*', ',']) {
            return Err(invalid(format!("{name:?} is a pattern or a list: specify each name")));
        }
    }
    if !state.has_claims() {
        let why = "services: some agents run an older release, which cannot enforce the limit";
        return Err(ApiError::Conflict(why.to_owned()));
    }
    let names: BTreeSet<Folded> = names.iter().map(|name| Folded::new(name)).collect();
    Ok(Some(names.into_iter().collect()))
}

fn empty_list(field: &str) -> ApiError {
    ApiError::Request(format!(
        "{field}: the list is empty; specify at least one name, or omit the field for a token \
         without this restriction"
    ))
}

/// Returns the policies to which the request limits the token, if it does.
fn policies(state: &State, request: &JoinTokenRequest) -> Result<Option<Arc<[AclId]>>> {
    let Some(names) = &request.policies else { return Ok(None) };
    if names.is_empty() {
        return Err(empty_list("policies"));
    }
    if !request.role.follows() {
        let why = "policies: a server holds all keys; use role edge or relay";
        return Err(ApiError::Request(why.to_owned()));
    }
    if !state.acl().enabled() {
        let why = "policies: ACLs are not enabled, so every client may read all keys";
        return Err(ApiError::Conflict(why.to_owned()));
    }
    let find = |name: &String| {
        let policy = state.acl().policy_named(name).map(|policy| policy.id);
        policy.ok_or_else(|| ApiError::Request(format!("policies: there is no policy {name:?}")))
    };
    names.iter().map(find).collect::<Result<Arc<[AclId]>, _>>().map(Some)
}

/// Returns an error if the cluster already keeps `limits::JOIN_TOKENS` tokens. No token is removed
/// automatically, not even one that admits no new agents: an agent that joined with it may need it
/// to join again.
fn check_token_limit(cluster: &Cluster) -> Result<()> {
    let state = cluster.snapshot();
    let known = state.tokens().count();
    if known < limits::JOIN_TOKENS {
        return Ok(());
    }
    let spent = state.spent_tokens(cluster.now());
    let mut why = format!(
        "the limit of {known} join tokens is reached: retire some with \
         `remora join-token retire ID`"
    );
    if !spent.is_empty() {
        let named: Vec<String> =
            spent.iter().take(MAX_LISTED_SPENT).map(ToString::to_string).collect();
        why += &format!(
            ". {} of them admit no new agents, but an edge that joined with one may need it to \
             start again: {}",
            spent.len(),
            named.join(" ")
        );
    }
    Err(ApiError::Conflict(why))
}

/// Returns the token's TTL and its number of uses.
fn ttl_and_uses(request: &JoinTokenRequest) -> Result<(Option<Duration>, Option<u64>)> {
    let is_server = request.role == Role::Server;
    let ttl = match &request.ttl {
        None => is_server.then_some(SERVER_TTL),
        Some(text) => Some(parse_duration(text).map_err(|_| {
            ApiError::Request(format!("ttl: {text:?} is not a duration such as 24h"))
        })?),
    };
    if ttl.is_some_and(|ttl| ttl < Duration::from_secs(1) || ttl > MAX_TTL) {
        return Err(ApiError::Request("ttl: at least 1s and at most ten years".to_owned()));
    }
    if request.uses == Some(0) {
        return Err(ApiError::Request("uses: must be at least 1".to_owned()));
    }
    Ok((ttl, request.uses.or(is_server.then_some(SERVER_USES))))
}

pub(super) async fn list(parts: AdminState) -> Result<Json<Vec<JoinTokenSummary>>> {
    parts.cluster.require_server()?;
    let read = parts.cluster.read(Consistency::Linearizable).await;
    let state = read.map_err(|error| ApiError::Failed(error.to_string()))?;
    let now = parts.cluster.now();
    let members = state.members_by_token();
    let rows = state.tokens().map(|row| describe(&state, row, members.get(&row.def.id), now));
    Ok(Json(rows.collect()))
}

fn describe(
    state: &State,
    row: &TokenRow,
    members: Option<&BTreeSet<Folded>>,
    now: ClusterTime,
) -> JoinTokenSummary {
    let name = |id: &AclId| {
        state.acl().policy(*id).map_or_else(|| id.to_string(), |policy| policy.name.to_string())
    };
    let policies = state.token_policies(row.def.id).into_iter().flat_map(|all| all.iter());
    JoinTokenSummary {
        policies: policies.map(name).collect(),
        services: state.token_services(row.def.id).cloned(),
        registers_by_policy: state.token_registers_by_policy(row.def.id),
        members: members.into_iter().flatten().map(ToString::to_string).collect(),
        id: row.def.id.to_string(),
        name: state.token_name(row.def.id).map(ToString::to_string),
        role: row.def.role,
        expires_in_s: row.ends.map(|ends| ends.since(now).as_millis().div_ceil(1000) as u64),
        uses_left: row.left,
        offline: row.offline,
        founding: row.is_shared_offline() && state.identity().founding == Some(row.def.id),
    }
}

pub(super) async fn retire(
    parts: AdminState,
    Path(text): Path<String>,
) -> Result<Json<RetireResponse>> {
    let cluster = &parts.cluster;
    cluster.require_server()?;
    // The error does not repeat the text, which may be the whole token.
    let id = TokenId::parse(&text).ok_or_else(|| {
        ApiError::Request("a token's id has 16 hex digits: part 4 of the token".to_owned())
    })?;
    let state = cluster.snapshot();
    if state.token(id).is_none() {
        return Err(ApiError::NotFound(format!("there is no join token {id}")));
    }
    cluster.decide(Command::TokenRetire(id)).await?;
    let founding_key_ended =
        state.identity().founding.is_some() && cluster.snapshot().identity().founding.is_none();
    tracing::info!(%id, founding_key_ended, "join token revoked");
    Ok(Json(RetireResponse { retired: id.to_string(), founding_key_ended }))
}
