//! `/v1/acl/role`: creates, reads, updates and deletes roles.

use axum::body::Body;
use http::{Method, StatusCode};

use remora_access::{AclCommand, AclRow, Links, RolePut};

use super::json::RoleJson;
use super::{Write, change, delete, fields, id, id_of, links, listed, read, undecoded};
use crate::blocking::cached_query::CachedBody;
use crate::http::decode::{DecodeError, Fields};
use crate::http::error::{ConsulError, Result};
use crate::http::response;
use crate::request::{ConsulRequest, HttpResult};

const KIND: &str = "Role";

/// Lists the roles; with `policy`, only those that are linked to it.
pub(super) async fn list(call: &ConsulRequest<'_>) -> HttpResult {
    let policy = call.params.non_empty("policy");
    let (policy, pretty) = (policy.map(str::to_owned), call.pretty());
    listed(call, move |acl| {
        let has = |links: &Links, asked: &String| {
            links.policies.iter().any(|id| id.to_string() == *asked)
        };
        let rows =
            acl.roles().filter(|role| policy.as_ref().is_none_or(|asked| has(&role.links, asked)));
        let rows: Vec<_> = rows.map(|role| RoleJson::new(acl, role)).collect();
        CachedBody::json(&rows, pretty)
    })
    .await
}

pub(super) async fn one(call: &ConsulRequest<'_>, body: Body) -> HttpResult {
    let name = call.required("Bad request: Missing role ID")?;
    match *call.method {
        Method::PUT => put(call, Some(&name), body).await,
        Method::DELETE => delete(call, AclCommand::RoleDelete(id(&name, "role")?)).await,
        _ => {
            let id = id(&name, "role").map_err(ConsulError::with_index)?;
            let view = read(call).await?;
            let acl = view.state.acl();
            match acl.role(id) {
                Some(role) => Ok(view.respond(call, &RoleJson::new(acl, role))),
                None => Ok(response::empty(StatusCode::NOT_FOUND)),
            }
        }
    }
}

pub(super) async fn named(call: &ConsulRequest<'_>) -> HttpResult {
    let name = call.required("Bad request: Missing role Name")?;
    let view = read(call).await?;
    let acl = view.state.acl();
    match acl.role_named(&name) {
        Some(role) => Ok(view.respond(call, &RoleJson::new(acl, role))),
        None => Ok(response::empty(StatusCode::NOT_FOUND)),
    }
}

/// Creates or updates a role. `path`: the id in the URL, on an update.
pub(super) async fn put(call: &ConsulRequest<'_>, path: Option<&str>, body: Body) -> HttpResult {
    let fields = fields(body, KIND).await?;
    let state = call.frontend.cluster.snapshot();
    let command = decode_put(&Write::new(call, &state, path), fields)?;
    let AclRow::Role(role) = change(call, command).await? else {
        return Err(ConsulError::internal("unexpected outcome of writing a role"));
    };
    let state = call.frontend.cluster.snapshot();
    call.json(&RoleJson::new(state.acl(), &role))
}

pub(super) fn decode_put(write: &Write<'_>, mut fields: Fields) -> Result<AclCommand> {
    let wrong = |error: DecodeError| undecoded(KIND, &error);
    let given = fields.string(&["ID"]).map_err(wrong)?;
    let name = fields.string(&["Name"]).map_err(wrong)?.into();
    let description = fields.string(&["Description"]).map_err(wrong)?;
    let links = links::take(&mut fields, write, KIND)?;
    fields.skip(&["Hash", "CreateIndex", "ModifyIndex"]);
    fields.finish().map_err(wrong)?;
    let id = id_of(write, &given, KIND)?;
    let put = RolePut { id, new: write.path.is_none(), name, description, links };
    Ok(AclCommand::RolePut(put))
}
