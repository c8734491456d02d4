//! etcd's Auth service: users, roles, permissions, and tokens for passwords.

use std::sync::Arc;

use zeroize::Zeroizing;

use remora_access::{Kind, Permission, RequiredPermission, Role, User, UserCommand, UserError};
use remora_cluster::Consistency;
use remora_model::KeyRange;
use remora_state::{Command, State};

use remora_etcd_proto::*;

use super::auth_interceptor::CallContext;
use super::error::{EtcdError, Result};
use super::kv::{header, header_now, write};

/// Has the leader apply a change of users, roles or permissions.
async fn change(ctx: &CallContext, command: UserCommand) -> Result<ResponseHeader> {
    Ok(write(ctx, Command::Account(command)).await?.1)
}

/// Returns the current state, if the caller has the permission in it.
async fn read(ctx: &CallContext, need: RequiredPermission<'_>) -> Result<Arc<State>> {
    let state = ctx.frontend.cluster.read(Consistency::Linearizable).await?;
    ctx.may(&state, need)?;
    Ok(state)
}

pub(super) async fn enable(ctx: CallContext, _: AuthEnableRequest) -> Result<AuthEnableResponse> {
    Ok(AuthEnableResponse { header: Some(change(&ctx, UserCommand::Enable).await?) })
}

pub(super) async fn disable(
    ctx: CallContext,
    _: AuthDisableRequest,
) -> Result<AuthDisableResponse> {
    Ok(AuthDisableResponse { header: Some(change(&ctx, UserCommand::Disable).await?) })
}

pub(super) async fn status(ctx: CallContext, _: AuthStatusRequest) -> Result<AuthStatusResponse> {
    let state = read(&ctx, RequiredPermission::User).await?;
    let accounts = state.accounts();
    Ok(AuthStatusResponse {
        header: Some(header(&ctx.frontend, &state)),
        enabled: accounts.enabled(),
        auth_revision: accounts.revision(),
    })
}

/// Returns a token for a user name and its password.
pub(super) async fn authenticate(
    ctx: CallContext,
    request: AuthenticateRequest,
) -> Result<AuthenticateResponse> {
    let password = Zeroizing::new(request.password);
    let token = ctx.frontend.cluster.login(&request.name, password).await?;
    Ok(AuthenticateResponse { header: Some(header_now(&ctx.frontend)), token })
}

/// Creates a user from its password. A hash in the request is ignored: it is internal to etcd.
pub(super) async fn add_user(
    ctx: CallContext,
    request: AuthUserAddRequest,
) -> Result<AuthUserAddResponse> {
    let has_none = request.options.is_some_and(|options| options.no_password);
    let password = Zeroizing::new(request.password);
    let hash =
        if has_none { None } else { Some(ctx.frontend.cluster.hash_password(password).await?) };
    let command = UserCommand::UserAdd { name: request.name.into(), hash };
    Ok(AuthUserAddResponse { header: Some(change(&ctx, command).await?) })
}

pub(super) async fn delete_user(
    ctx: CallContext,
    request: AuthUserDeleteRequest,
) -> Result<AuthUserDeleteResponse> {
    let header = change(&ctx, UserCommand::UserDelete(request.name.into())).await?;
    Ok(AuthUserDeleteResponse { header: Some(header) })
}

pub(super) async fn change_password(
    ctx: CallContext,
    request: AuthUserChangePasswordRequest,
) -> Result<AuthUserChangePasswordResponse> {
    let password = Zeroizing::new(request.password);
    let hash = ctx.frontend.cluster.hash_password(password).await?;
    let command = UserCommand::ChangePassword { name: request.name.into(), hash };
    Ok(AuthUserChangePasswordResponse { header: Some(change(&ctx, command).await?) })
}

pub(super) async fn grant_role(
    ctx: CallContext,
    request: AuthUserGrantRoleRequest,
) -> Result<AuthUserGrantRoleResponse> {
    let (user, role) = (request.user.into(), request.role.into());
    let header = change(&ctx, UserCommand::GrantRole { user, role }).await?;
    Ok(AuthUserGrantRoleResponse { header: Some(header) })
}

pub(super) async fn revoke_role(
    ctx: CallContext,
    request: AuthUserRevokeRoleRequest,
) -> Result<AuthUserRevokeRoleResponse> {
    let (user, role) = (request.name.into(), request.role.into());
    let header = change(&ctx, UserCommand::RevokeRole { user, role }).await?;
    Ok(AuthUserRevokeRoleResponse { header: Some(header) })
}

/// Returns a user's roles. Users may read their own.
pub(super) async fn user(
    ctx: CallContext,
    request: AuthUserGetRequest,
) -> Result<AuthUserGetResponse> {
    let state = read(&ctx, RequiredPermission::Oneself(&request.name)).await?;
    let user = state.accounts().user(&request.name);
    let User { roles, .. } = user.ok_or(UserError::NoUser)?.as_ref();
    let roles = roles.iter().map(ToString::to_string).collect();
    Ok(AuthUserGetResponse { header: Some(header(&ctx.frontend, &state)), roles })
}

pub(super) async fn users(
    ctx: CallContext,
    _: AuthUserListRequest,
) -> Result<AuthUserListResponse> {
    let state = read(&ctx, RequiredPermission::Root).await?;
    let users = state.accounts().users().map(|(name, _)| name.to_string()).collect();
    Ok(AuthUserListResponse { header: Some(header(&ctx.frontend, &state)), users })
}

pub(super) async fn add_role(
    ctx: CallContext,
    request: AuthRoleAddRequest,
) -> Result<AuthRoleAddResponse> {
    let header = change(&ctx, UserCommand::RoleAdd(request.name.into())).await?;
    Ok(AuthRoleAddResponse { header: Some(header) })
}

pub(super) async fn delete_role(
    ctx: CallContext,
    request: AuthRoleDeleteRequest,
) -> Result<AuthRoleDeleteResponse> {
    let header = change(&ctx, UserCommand::RoleDelete(request.role.into())).await?;
    Ok(AuthRoleDeleteResponse { header: Some(header) })
}

/// Returns a role's permissions. Users may read the roles that they have.
pub(super) async fn role(
    ctx: CallContext,
    request: AuthRoleGetRequest,
) -> Result<AuthRoleGetResponse> {
    let state = read(&ctx, RequiredPermission::RoleOf(&request.role)).await?;
    let role = state.accounts().role(&request.role);
    let Role { permissions } = role.ok_or(UserError::NoRole)?.as_ref();
    let perm = permissions.iter().map(|permission| authpb::Permission {
        perm_type: match permission.kind {
            Kind::Read => 0,
            Kind::Write => 1,
            Kind::ReadWrite => 2,
        },
        key: permission.range.key.clone(),
        range_end: permission.range.end.clone(),
    });
    let perm = perm.collect();
    Ok(AuthRoleGetResponse { header: Some(header(&ctx.frontend, &state)), perm })
}

pub(super) async fn roles(
    ctx: CallContext,
    _: AuthRoleListRequest,
) -> Result<AuthRoleListResponse> {
    let state = read(&ctx, RequiredPermission::Root).await?;
    let roles = state.accounts().roles().map(|(name, _)| name.to_string()).collect();
    Ok(AuthRoleListResponse { header: Some(header(&ctx.frontend, &state)), roles })
}

pub(super) async fn grant_permission(
    ctx: CallContext,
    request: AuthRoleGrantPermissionRequest,
) -> Result<AuthRoleGrantPermissionResponse> {
    let Some(perm) = request.perm else {
        return Err(EtcdError::invalid("etcdserver: permission not given"));
    };
    let kind = match perm.perm_type {
        0 => Kind::Read,
        1 => Kind::Write,
        2 => Kind::ReadWrite,
        _ => return Err(UserError::Invalid.into()),
    };
    let permission = Permission { kind, range: KeyRange { key: perm.key, end: perm.range_end } };
    let command = UserCommand::GrantPermission { role: request.name.into(), permission };
    Ok(AuthRoleGrantPermissionResponse { header: Some(change(&ctx, command).await?) })
}

pub(super) async fn revoke_permission(
    ctx: CallContext,
    request: AuthRoleRevokePermissionRequest,
) -> Result<AuthRoleRevokePermissionResponse> {
    let range = KeyRange { key: request.key, end: request.range_end };
    let command = UserCommand::RevokePermission { role: request.role.into(), range };
    Ok(AuthRoleRevokePermissionResponse { header: Some(change(&ctx, command).await?) })
}
