//! `/v1/acl/login` and `/v1/acl/logout`.

use axum::body::Body;
use http::StatusCode;

use remora_access::{AclCommand, AuthMethodCommand, Denied};
use remora_cluster::{JwtLogin, JwtLoginError};
use remora_http::AuditEntry;
use remora_state::Command;

use super::json::TokenJson;
use crate::http::decode::{self, DecodeError};
use crate::http::error::ConsulError;
use crate::request::{ConsulRequest, HttpResult, read_body};

pub(super) async fn login(call: &ConsulRequest<'_>, body: Body) -> HttpResult {
    let body = read_body(body).await?;
    let wrong = |error: DecodeError| {
        ConsulError::bad(format!("Bad request: Failed to decode request body: {error}"))
    };
    let mut fields = decode::object(&body, "").map_err(wrong)?;
    let method = fields.string(&["AuthMethod"]).map_err(wrong)?;
    let jwt = fields.string(&["BearerToken"]).map_err(wrong)?;
    let meta = fields.map(&["Meta"]).map_err(wrong)?;
    fields.finish().map_err(wrong)?;
    let mut description = "token created via login".to_owned();
    if !meta.is_empty() {
        let meta = serde_json::to_string(&meta).unwrap_or_default();
        description = format!("{description}: {meta}");
    }
    let cluster = &call.frontend.cluster;
    let login = JwtLogin::new(&method, jwt, description, call.frontend.cluster.datacenter());
    let result = cluster.jwt_login(login).await;
    AuditEntry::record(|entry| match &result {
        Ok(logged_in) => entry.set_new_token(logged_in.token.accessor.to_string()),
        Err(JwtLoginError::NoLeader) => {}
        Err(_) => entry.deny(),
    });
    let logged_in = result.map_err(|error| match error {
        JwtLoginError::NoMethod => Denied::Token.into(),
        JwtLoginError::Denied => Denied::Permission.into(),
        other => ConsulError::new(StatusCode::INTERNAL_SERVER_ERROR, other.to_string()),
    })?;
    let (state, secret) = (cluster.snapshot(), logged_in.secret().to_owned());
    let token = TokenJson::new(state.acl(), &logged_in.token, secret);
    call.json(&token)
}

pub(super) async fn logout(call: &ConsulRequest<'_>) -> HttpResult {
    let state = call.frontend.cluster.snapshot();
    let own = call.authorizer(&state)?.token().filter(|_| call.secret.is_some());
    let own = own.ok_or(Denied::Token)?;
    call.propose(Command::Acl(AclCommand::AuthMethod(AuthMethodCommand::Logout(own)))).await?;
    call.json(&true)
}
