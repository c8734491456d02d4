//! `/v1/acl/auth-method`: creates, reads, updates and deletes auth methods.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use http::{Method, StatusCode};
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use remora_access::{AclCommand, AclRow, AuthMethod, AuthMethodCommand, AuthMethodPut};
use remora_auth_method::Config;
use remora_cluster::Consistency;
use remora_go::duration;
use remora_model::{Index, limits};

use super::{change, check_length, delete, fields, listed, read, undecoded};
use crate::blocking::cached_query::CachedBody;
use crate::http::decode::{DecodeError, Fields};
use crate::http::error::{ConsulError, Result};
use crate::http::response;
use crate::request::{ConsulRequest, HttpResult};

const KIND: &str = "AuthMethod";

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AuthMethodJson<'a> {
    #[serde(rename = "MaxTokenTTL", skip_serializing_if = "Option::is_none")]
    token_ttl: Option<String>,
    name: &'a str,
    r#type: &'static str,
    #[serde(skip_serializing_if = "str::is_empty")]
    display_name: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    description: &'a str,
    #[serde(rename = "TokenLocality", skip_serializing_if = "str::is_empty")]
    locality: &'a str,
    /// Omitted in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    config: Option<&'a RawValue>,
    create_index: Index,
    modify_index: Index,
}

impl<'a> AuthMethodJson<'a> {
    fn listed(method: &'a AuthMethod) -> AuthMethodJson<'a> {
        AuthMethodJson {
            token_ttl: None,
            name: &method.name,
            r#type: "jwt",
            display_name: &method.display_name,
            description: &method.description,
            locality: &method.locality,
            config: None,
            create_index: method.create,
            modify_index: method.modified,
        }
    }

    fn new(method: &'a AuthMethod) -> AuthMethodJson<'a> {
        AuthMethodJson {
            token_ttl: method.token_ttl.map(duration::format),
            config: serde_json::from_str(&method.config).ok(),
            ..AuthMethodJson::listed(method)
        }
    }
}

pub(super) async fn list(call: &ConsulRequest<'_>) -> HttpResult {
    let pretty = call.pretty();
    listed(call, move |acl| {
        let methods = acl.auth_methods().methods();
        let rows: Vec<_> = methods.map(|method| AuthMethodJson::listed(method)).collect();
        CachedBody::json(&rows, pretty)
    })
    .await
}

pub(super) async fn one(call: &ConsulRequest<'_>, body: Body) -> HttpResult {
    let name = call.name();
    match *call.method {
        Method::PUT => put(call, &name, body).await,
        Method::DELETE => {
            let method = find(call, &name).await?;
            let name = method.map_or_else(|| Arc::from(&*name), |method| method.name.clone());
            let command = AuthMethodCommand::Delete(name);
            delete(call, AclCommand::AuthMethod(command)).await
        }
        _ => {
            let view = read(call).await?;
            match view.state.acl().auth_methods().find_method(&name) {
                Some(method) => Ok(view.respond(call, &AuthMethodJson::new(method))),
                None => Ok(response::empty(StatusCode::NOT_FOUND)),
            }
        }
    }
}

/// Returns the auth method that a write is about. This agent's own state may lack a new one.
async fn find(call: &ConsulRequest<'_>, name: &str) -> Result<Option<Arc<AuthMethod>>> {
    let state = call.frontend.cluster.read(Consistency::Linearizable).await?;
    Ok(state.acl().auth_methods().find_method(name).cloned())
}

/// Creates or updates an auth method. `path`: the name in the URL, or empty if only the body has
/// it.
async fn put(call: &ConsulRequest<'_>, path: &str, body: Body) -> HttpResult {
    let mut fields = fields(body, KIND).await?;
    let wrong = |error: DecodeError| undecoded(KIND, &error);
    let given = fields.string(&["Name"]).map_err(wrong)?;
    let name = match (path, given.as_str()) {
        ("", given) => given.to_owned(),
        (path, given) if given.is_empty() || given == path => path.to_owned(),
        _ => {
            let why = "Bad request: AuthMethod Name in URL and payload do not match";
            return Err(ConsulError::bad(why));
        }
    };
    let old = find(call, &name).await?;
    let put = requested(&name, fields, old.as_ref())?;
    let command = AclCommand::AuthMethod(AuthMethodCommand::Put(Box::new(put)));
    match change(call, command).await? {
        AclRow::AuthMethod(method) => call.json(&AuthMethodJson::new(&method)),
        _ => Err(ConsulError::internal(format!(
            "unexpected outcome of writing auth method {name:?}"
        ))),
    }
}

pub(super) fn requested(
    name: &str,
    mut fields: Fields,
    old: Option<&Arc<AuthMethod>>,
) -> Result<AuthMethodPut> {
    let wrong = |error: DecodeError| undecoded(KIND, &error);
    let kind = fields.string(&["Type"]).map_err(wrong)?;
    let display_name = fields.string(&["DisplayName"]).map_err(wrong)?;
    let description = fields.string(&["Description"]).map_err(wrong)?;
    let token_ttl = fields.nanoseconds(&["MaxTokenTTL"]).map_err(wrong)?;
    let name_format = fields.string(&["TokenNameFormat"]).map_err(wrong)?;
    let locality = fields.string(&["TokenLocality"]).map_err(wrong)?;
    let config = match fields.take(&["Config"]) {
        Some(Value::Object(config)) => config,
        _ => Map::new(),
    };
    fields.skip(&["CreateIndex", "ModifyIndex"]);
    fields.finish().map_err(wrong)?;
    let invalid = |why: &str| ConsulError::internal(format!("Invalid Auth Method: {why}"));
    if name.is_empty() {
        return Err(invalid("no Name is set"));
    }
    if !remora_access::is_name(name) {
        let why = "invalid Name. Only alphanumeric characters, '-' and '_' are allowed";
        return Err(invalid(why));
    }
    // An update without a type keeps that of the auth method.
    if kind != "jwt" && !(kind.is_empty() && old.is_some()) {
        return Err(invalid("Type should be one of: [jwt]"));
    }
    if !name_format.is_empty() {
        return Err(invalid(
            "TokenNameFormat is not supported: the tokens of logins have no names",
        ));
    }
    let token_ttl = check_ttl(token_ttl)?;
    if !["", "local", "global"].contains(&locality.as_str()) {
        return Err(invalid("TokenLocality should be one of 'local' or 'global'"));
    }
    let len = serde_json::to_string(&config).map_or(0, |text| text.len());
    check_length("Config", len, limits::ACL_RULES)?;
    let config = Config::validate(config).map_err(|error| invalid(&error.to_string()))?.into();
    let (create, modified) = (Index::default(), Index::default());
    let name = old.map_or_else(|| name.into(), |old| old.name.clone());
    Ok(AuthMethod {
        name,
        display_name,
        description,
        token_ttl,
        locality,
        config,
        create,
        modified,
    })
}

/// Checks `MaxTokenTTL`. Only 0 stands for tokens that never expire, a negative value does not.
fn check_ttl(nanoseconds: i64) -> Result<Option<Duration>> {
    let (min, max) = limits::ACL_TTL;
    let (word, bound) = match duration::positive(nanoseconds) {
        None if nanoseconds == 0 => return Ok(None),
        Some(ttl) if ttl > max => ("more", max),
        Some(ttl) if ttl >= min => return Ok(Some(ttl)),
        _ => ("less", min),
    };
    let ttl = duration::format_signed(nanoseconds);
    let bound = duration::format(bound);
    Err(ConsulError::internal(format!("MaxTokenTTL {ttl} cannot be {word} than {bound}")))
}
