//! `/status/caller`: who the caller is and what it may do, so that a client can tell "not
//! permitted" from "empty". It depends on rules alone, and reveals nothing about what exists.

use bytes::Bytes;

use remora_access::{Authorizer, Caller, Denied, Level, RequiredPermission, Resource};
use remora_admin_api::{CallerInfo, Permission};
use remora_model::KeyRange;

use super::credentials::Reader;
use super::error::{ApiError, Result};
use super::json::{Json, parse};
use super::parts::AdminState;
use super::request_body::RequestBody;

/// Maximum number of permissions in one request.
const MAX_CHECKS: usize = 500;
/// The resources whose lists are filtered by permissions.
const LISTED: [Resource; 4] = [Resource::Service, Resource::Node, Resource::Key, Resource::Session];

pub async fn describe(parts: AdminState, reader: Reader) -> Result<Json<CallerInfo>> {
    let requester = parts.cluster.authenticate(&reader.credential).await?;
    Ok(Json(description(&parts.cluster.snapshot(), &requester.caller)))
}

fn description(state: &remora_state::State, caller: &Caller) -> CallerInfo {
    let authorizer = state.authorizer_or_anonymous(caller).ok();
    let accessor = authorizer.as_ref().and_then(Authorizer::token);
    let token = accessor.and_then(|accessor| state.acl().token(accessor));
    let reads_all = |resource: Resource| authorizer.as_ref().is_some_and(|a| a.sees_all(resource));
    CallerInfo {
        open: !state.requires_authentication(),
        acls: state.acl().enabled(),
        users: state.accounts().enabled(),
        valid: !matches!(state.authorizer(caller), Err(Denied::Token)),
        name: match caller {
            Caller::User { name, .. } => Some(name.to_string()),
            _ => token.map(|token| token.description.clone()),
        },
        accessor: accessor.map(|accessor| accessor.to_string()),
        reads_all: LISTED.map(|resource| (resource.name().to_owned(), reads_all(resource))).into(),
    }
}

fn is_for_admin_routes(permission: &Permission) -> bool {
    let Permission { resource, level, .. } = permission;
    resource == "management" || (resource == "agent" && level == "write")
}

/// Responds with one boolean for each permission in the body.
pub async fn check(
    parts: AdminState,
    reader: Reader,
    body: RequestBody,
) -> Result<Json<Vec<bool>>> {
    let permissions: Vec<Permission> = parse(&body)?;
    if permissions.len() > MAX_CHECKS {
        return Err(ApiError::Request(format!("the body: at most {MAX_CHECKS} permissions")));
    }
    let requester = parts.cluster.authenticate(&reader.credential).await?;
    let state = parts.cluster.snapshot();
    let authorizer = state.authorizer_or_anonymous(&requester.caller)?;
    let anonymous = state.authorizer_or_anonymous(&Caller::Nobody)?;
    let results = permissions.iter().map(|permission| {
        let is_anonymous = reader.has_default_token && is_for_admin_routes(permission);
        is_allowed(if is_anonymous { &anonymous } else { &authorizer }, permission)
    });
    results.collect::<Result<Vec<bool>>>().map(Json)
}

fn is_allowed(authorizer: &Authorizer<'_>, permission: &Permission) -> Result<bool> {
    let Permission { resource, name, level } = permission;
    let level = match level.as_str() {
        "read" => Level::Read,
        "write" => Level::Write,
        _ => return Err(ApiError::Request(format!("level: {level:?} is neither read nor write"))),
    };
    let prefix = KeyRange::prefix(&Bytes::from(name.clone()));
    let required = match resource.as_str() {
        "management" => RequiredPermission::Root,
        "key_prefix" if level == Level::Write => RequiredPermission::Write(&prefix),
        "key_prefix" => RequiredPermission::Read(&prefix),
        _ => {
            let known = Resource::ALL.into_iter().find(|known| known.name() == resource);
            let unknown = || ApiError::Request(format!("resource: {resource:?} is unknown"));
            RequiredPermission::Rule(known.ok_or_else(unknown)?, name, level)
        }
    };
    Ok(authorizer.may(required).is_ok())
}
