//! `/v1/acl/token`: creates, reads, clones, updates and deletes tokens, and bootstraps ACLs.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::body::Body;
use futures::{StreamExt as _, stream};
use http::Method;

use remora_access::{
    ANONYMOUS, ANONYMOUS_SECRET, AclCommand, AclRow, AclToken, AclTokenPut, AuthMethodCommand,
    Level, Links, RequiredPermission, Resource, SecretId,
};
use remora_go::duration;
use remora_model::{AclId, Feature, Index, limits, unix_nanos};
use remora_state::{Outcome, State};

use super::json::{Bootstrapped, Expanded, TokenJson, ends};
use super::{Write, change, delete, draw, fields, id, links, missing, read, undecoded};
use crate::http::decode::{self, DecodeError, Fields};
use crate::http::error::{ConsulError, Result};
use crate::http::response::HIDDEN;
use crate::request::{ConsulRequest, HttpResult, read_body};

const KIND: &str = "Token";
/// The number of secrets that are requested from other agents at once.
const SECRETS_AT_ONCE: usize = 32;

/// The fields of a token in a request body.
struct TokenRequest {
    accessor: String,
    secret: String,
    name: String,
    description: Option<String>,
    links: Links,
    roles: Vec<AclId>,
    local: bool,
    /// The requested TTL in nanoseconds. `ends` is the alternative: an expiration time.
    ttl: i64,
    ends: String,
    /// The auth method whose login created the token. Only an import can set it.
    auth_method: String,
}

/// Lists all tokens, or those that match one filter.
pub(super) async fn list(call: &ConsulRequest<'_>) -> HttpResult {
    let filters =
        ["policy", "role", "servicename", "authmethod"].map(|name| call.params.non_empty(name));
    if filters.iter().flatten().count() > 1 {
        let why = "can only filter by one of policy, role, serviceName, or methodName at a time";
        return Err(ConsulError::internal(why).with_index());
    }
    let [policy, role, service, method] = filters;
    let view = read(call).await?;
    let acl = view.state.acl();
    let is = |id: &AclId, asked: &str| id.to_string() == asked;
    let mut tokens: Vec<&AclToken> = acl.tokens().map(|token| &**token).collect();
    // Only a leader can delete an expired token.
    tokens.retain(|token| !acl.has_expired(token));
    tokens.retain(|AclToken { accessor, links, roles, .. }| {
        let made_by = || acl.auth_methods().of_token(*accessor).map(|method| &**method);
        let serves = |asked| {
            links
                .services
                .iter()
                .any(|known| known.name.trim_start_matches("builtin/service:") == asked)
        };
        policy.is_none_or(|asked| links.policies.iter().any(|id| is(id, asked)))
            && role.is_none_or(|asked| roles.iter().any(|id| is(id, asked)))
            && service.is_none_or(serves)
            && method.is_none_or(|asked| made_by() == Some(asked))
    });
    // An edge requests each secret from a server.
    let ids: Vec<AclId> = tokens.iter().map(|token| token.accessor).collect();
    let secrets = stream::iter(ids).map(|id| secret(call, &view.state, id));
    let secrets: Vec<String> = secrets.buffered(SECRETS_AT_ONCE).collect().await;
    let rows = tokens.into_iter().zip(secrets);
    let rows: Vec<_> = rows.map(|(token, secret)| TokenJson::new(acl, token, secret)).collect();
    Ok(view.respond(call, &rows))
}

/// Returns the caller's own token.
pub(super) async fn read_self(call: &ConsulRequest<'_>) -> HttpResult {
    let view = read(call).await?;
    let own = call.authorizer(&view.state).ok().and_then(|authorizer| authorizer.token());
    let Some(token) = own.and_then(|id| view.state.acl().token(id)) else {
        return missing(&view);
    };
    let secret = call.secret.clone().unwrap_or_else(|| HIDDEN.to_owned());
    Ok(view.respond(call, &TokenJson::new(view.state.acl(), token, secret)))
}

pub(super) async fn one(call: &ConsulRequest<'_>, body: Body) -> HttpResult {
    let name = call.required("Bad request: Missing token ID")?;
    if let Some(original) = name.strip_suffix("/clone") {
        return clone(call, original, body).await;
    }
    match *call.method {
        Method::PUT => put(call, Some(&name), body).await,
        Method::DELETE => {
            let id = id(&name, "token")?;
            let state = call.frontend.cluster.snapshot();
            if call.authorizer(&state)?.token() == Some(id) {
                let why = "Deletion of the request's authorization token is not permitted";
                return Err(ConsulError::internal(why));
            }
            if call.is_import() && state.supports(Feature::ImportedTokens) {
                return delete(call, AclCommand::WithdrawToken(id)).await;
            }
            delete(call, AclCommand::TokenDelete(id)).await
        }
        _ => get(call, id(&name, "token").map_err(ConsulError::with_index)?).await,
    }
}

async fn get(call: &ConsulRequest<'_>, id: AclId) -> HttpResult {
    let view = read(call).await?;
    let acl = view.state.acl();
    let Some(token) = acl.token(id).filter(|token| !acl.has_expired(token)) else {
        return missing(&view);
    };
    let json = TokenJson::new(acl, token, secret(call, &view.state, id).await);
    if !call.params.has("expanded") {
        return Ok(view.respond(call, &json));
    }
    let agent = call.frontend.cluster.name().as_str();
    Ok(view.respond(call, &Expanded::new(acl, token, json, agent)))
}

/// Returns the secret of a token if the caller may write ACLs, and `HIDDEN` otherwise. With the
/// secret, a caller could use the token's permissions.
async fn secret(call: &ConsulRequest<'_>, state: &State, id: AclId) -> String {
    let may = state.authorize(
        &call.requester.caller,
        RequiredPermission::Rule(Resource::Acl, "", Level::Write),
    );
    if id == ANONYMOUS {
        return ANONYMOUS_SECRET.to_owned();
    }
    let secret = match may {
        Ok(()) => call.frontend.cluster.reveal(&call.requester, id).await,
        Err(_) => None,
    };
    secret.map_or_else(|| HIDDEN.to_owned(), |secret| secret.to_string())
}

/// Creates or updates a token. `path`: the accessor id in the URL, on an update.
pub(super) async fn put(call: &ConsulRequest<'_>, path: Option<&str>, body: Body) -> HttpResult {
    let fields = fields(body, KIND).await?;
    let state = call.frontend.cluster.snapshot();
    let since = if call.is_import() { call.params.number("since")? } else { None };
    let since = state.supports(Feature::ImportedTokens).then_some(since.unwrap_or(Index::MAX));
    let (command, secret) = decode_put(&Write::new(call, &state, path), fields, since)?;
    respond(call, command, secret).await
}

/// `since` is that of [`AclCommand::ImportToken`], if the cluster records imports.
pub(super) fn decode_put(
    write: &Write<'_>,
    fields: Fields,
    since: Option<Index>,
) -> Result<(AclCommand, Option<Arc<str>>)> {
    let wanted = wanted(write, fields)?;
    let accessor = match write.path {
        None if wanted.accessor.is_empty() => draw(),
        None => id(&wanted.accessor, "token").map_err(|failure| {
            ConsulError::internal(format!("Failed acl token lookup by accessor: {}", failure.text))
        })?,
        Some(path) if wanted.accessor.is_empty() || wanted.accessor == path => id(path, "token")?,
        Some(_) => {
            let why = "Bad request: Token Accessor ID in URL and payload do not match";
            return Err(ConsulError::bad(why));
        }
    };
    let created = unix_nanos(SystemTime::now());
    let is_copy = write.path.is_none() && write.is_import;
    let (secret, ttl) = match write.path {
        None if is_copy => {
            (Some(imported_secret(&wanted.secret)?), remaining_ttl(&wanted.ends, created)?)
        }
        None => {
            let secret = own_secret(&wanted.secret)?;
            (Some(secret), requested_ttl(wanted.ttl, &wanted.ends, created)?)
        }
        Some(_) => {
            write.acl.token(accessor).map_or(Ok(()), |token| wanted.check_immutable(token))?;
            (None, None)
        }
    };
    let put = AclTokenPut {
        accessor,
        secret: secret.clone().map(SecretId::Open),
        description: wanted.description.unwrap_or_default(),
        links: wanted.links,
        roles: wanted.roles,
        local: wanted.local,
        created,
        ttl,
    };
    let method = Some(wanted.auth_method).filter(|name| is_copy && !name.is_empty()).map(Arc::from);
    let command = if is_copy && let Some(since) = since {
        AclCommand::ImportToken { name: wanted.name, method, token: Box::new(put), since }
    } else if wanted.name != write.acl.token_name(accessor) {
        AclCommand::NamedTokenPut { name: wanted.name, method, token: Box::new(put) }
    } else if let Some(method) = method {
        AclCommand::AuthMethod(AuthMethodCommand::Login { method, token: Box::new(put) })
    } else {
        AclCommand::TokenPut(put)
    };
    Ok((command, secret))
}

async fn clone(call: &ConsulRequest<'_>, original: &str, body: Body) -> HttpResult {
    let state = call.frontend.cluster.snapshot();
    let wanted = wanted(&Write::new(call, &state, None), fields(body, KIND).await?)?;
    let original = id(original, "token")?;
    let token = state.acl().token(original).filter(|token| !state.acl().has_expired(token));
    let Some(token) = token else {
        return Err(ConsulError::internal(format!("Cannot find token \"{original}\"")));
    };
    if state.acl().auth_methods().of_token(original).is_some() {
        return Err(ConsulError::internal("Cannot clone a token created from an auth method"));
    }
    if original == ANONYMOUS {
        return Err(ConsulError::internal("Cannot clone the anonymous token"));
    }
    let secret = own_secret("")?;
    let created = unix_nanos(SystemTime::now());
    let put = AclTokenPut {
        accessor: draw(),
        secret: Some(SecretId::Open(secret.clone())),
        description: wanted.description.unwrap_or_else(|| token.description.clone()),
        links: token.links.clone(),
        roles: token.roles.clone(),
        local: token.local,
        created,
        // A clone expires with its original.
        ttl: token.expiration().map(|time| Duration::from_nanos(time.saturating_sub(created))),
    };
    respond(call, AclCommand::TokenPut(put), Some(secret)).await
}

/// Creates the bootstrap token for the first client that requests it. Operators should therefore
/// request it as soon as ACLs are enabled.
pub(super) async fn bootstrap(call: &ConsulRequest<'_>, body: Body) -> HttpResult {
    let body = read_body(body).await?;
    let wrong = |error: DecodeError| undecoded("Bootstrap", &error);
    let mut fields = if body.is_empty() {
        Fields::default()
    } else {
        decode::object(&body, "").map_err(wrong)?
    };
    let given = fields.string(&["BootstrapSecret"]).map_err(wrong)?;
    fields.finish().map_err(wrong)?;
    let secret = own_secret(&given)?;
    let put = AclTokenPut {
        description: "Bootstrap Token (Global Management)".to_owned(),
        created: unix_nanos(SystemTime::now()),
        ..AclTokenPut::new(draw(), Some(SecretId::Open(secret.clone())))
    };
    let token = match call.frontend.cluster.bootstrap(&call.requester, put).await? {
        Outcome::Acl(AclRow::Token(token)) => token,
        Outcome::Refused(refusal) => return Err(refusal.into()),
        other => return Err(ConsulError::internal(format!("unexpected outcome {other:?}"))),
    };
    tracing::warn!("ACL bootstrap: created the first management token");
    let state = call.frontend.cluster.snapshot();
    let token = TokenJson::new(state.acl(), &token, secret.to_string());
    call.json(&Bootstrapped { id: secret.to_string(), token })
}

async fn respond(
    call: &ConsulRequest<'_>,
    command: AclCommand,
    known: Option<Arc<str>>,
) -> HttpResult {
    let AclRow::Token(token) = change(call, command).await? else {
        return Err(ConsulError::internal("unexpected outcome of writing a token"));
    };
    let state = call.frontend.cluster.snapshot();
    let shown = match known {
        Some(known) => known.to_string(),
        None => secret(call, &state, token.accessor).await,
    };
    call.json(&TokenJson::new(state.acl(), &token, shown))
}

/// Returns the secret that the client chose, or a random one. A chosen secret must be a UUID, like
/// the random ones.
fn own_secret(given: &str) -> Result<Arc<str>> {
    match given {
        "" => Ok(draw().to_string().into()),
        given if given.len() == 36 && uuid::Uuid::try_parse(given).is_ok() => Ok(given.into()),
        _ => Err(ConsulError::bad("Bad request: Invalid Token: SecretID is not a valid UUID")),
    }
}

/// Returns the secret of an imported token. Consul takes any text for legacy tokens and for the
/// management token in its config.
fn imported_secret(given: &str) -> Result<Arc<str>> {
    if ["", HIDDEN, ANONYMOUS_SECRET].contains(&given) || given.len() > limits::ACCESS_TOKEN {
        return Err(ConsulError::bad("Bad request: Invalid Token: SecretID cannot be imported"));
    }
    Ok(given.into())
}

/// Returns the time until an imported token expires. The bounds for new tokens do not apply.
fn remaining_ttl(time: &str, created: u64) -> Result<Option<Duration>> {
    if time.is_empty() {
        return Ok(None);
    }
    let created = UNIX_EPOCH + Duration::from_nanos(created);
    Ok(Some(date(time)?.duration_since(created).unwrap_or_default()))
}

fn wanted(write: &Write<'_>, mut fields: Fields) -> Result<TokenRequest> {
    let wrong = |error: DecodeError| undecoded(KIND, &error);
    let mut request = TokenRequest {
        accessor: fields.string(&["AccessorID"]).map_err(wrong)?,
        secret: fields.string(&["SecretID"]).map_err(wrong)?,
        description: fields.string_if_given(&["Description"]).map_err(wrong)?,
        name: fields.string(&["Name"]).map_err(wrong)?,
        local: fields.boolean(&["Local"]).map_err(wrong)?,
        ttl: fields.nanoseconds(&["ExpirationTTL"]).map_err(wrong)?,
        ends: fields.string(&["ExpirationTime"]).map_err(wrong)?,
        links: links::take(&mut fields, write, KIND)?,
        roles: links::roles(&mut fields, write.acl)?,
        auth_method: fields.string(&["AuthMethod"]).map_err(wrong)?,
    };
    // Go's clients send the zero time for a field that is not set.
    if request.ends == "0001-01-01T00:00:00Z" {
        request.ends.clear();
    }
    fields.skip(&["CreateTime", "Hash", "CreateIndex", "ModifyIndex"]);
    fields.finish().map_err(wrong)?;
    Ok(request)
}

impl TokenRequest {
    /// Checks that an update does not change what is fixed when a token is created. Clients may
    /// send back the values that they read, but no TTL, because it would count from now.
    fn check_immutable(&self, token: &AclToken) -> Result<()> {
        let id = token.accessor;
        let same = match &*self.secret {
            "" | HIDDEN => true,
            secret if id == ANONYMOUS => secret == ANONYMOUS_SECRET,
            secret => remora_identity::digest_of_secret(secret) == token.digest,
        };
        if !same {
            return Err(ConsulError::internal("Changing a tokens SecretID is not permitted"));
        }
        if self.local != token.local {
            return Err(ConsulError::internal(format!("cannot toggle local mode of {id}")));
        }
        let same = self.ends.is_empty() || ends(token) == Some(date(&self.ends)?);
        if self.ttl != 0 || !same {
            return Err(ConsulError::internal(format!("Cannot change expiration time of {id}")));
        }
        Ok(())
    }
}

/// Parses an RFC 3339 time. Consul prints times with the offset of its time zone.
fn date(text: &str) -> Result<SystemTime> {
    parse_rfc3339(text).ok_or_else(|| {
        let why = format!("Token decoding failed: parsing time {text:?} as a date");
        ConsulError::bad(format!("Bad request: {why}"))
    })
}

/// Parses an RFC 3339 time with any offset.
pub fn parse_rfc3339(text: &str) -> Option<SystemTime> {
    let since_1970 = text.parse::<jiff::Timestamp>().ok()?.as_duration();
    UNIX_EPOCH.checked_add(since_1970.try_into().ok()?)
}

/// Returns the requested TTL, which is given as a duration or as an expiration time. It counts from
/// `created`, in nanoseconds since 1970.
fn requested_ttl(ttl: i64, time: &str, created: u64) -> Result<Option<Duration>> {
    let created = UNIX_EPOCH + Duration::from_nanos(created);
    let ttl = match (ttl, time) {
        (0, "") => return Ok(None),
        (0, time) => date(time)?.duration_since(created).unwrap_or_default(),
        (ttl, "") => duration::positive(ttl).unwrap_or_default(),
        _ => {
            let why = "Expiration TTL and Expiration Time cannot both be set";
            return Err(ConsulError::internal(why));
        }
    };
    let (least, most) = limits::ACL_TTL;
    let bound = |word: &str, bound: Duration| {
        let (bound, was) = (duration::format(bound), duration::format(ttl));
        let why = format!("ExpirationTime cannot be {word} than {bound} in the future (was {was})");
        ConsulError::internal(why)
    };
    match ttl {
        ttl if ttl < least => Err(bound("less", least)),
        ttl if ttl > most => Err(bound("more", most)),
        ttl => Ok(Some(ttl)),
    }
}
