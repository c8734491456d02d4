//! What the routes about keys share: who asks, and which agent can answer.

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use http::request::Parts;
use http::{HeaderValue, Request, StatusCode};

use remora_access::{Authorizer, Caller, RequiredPermission};
use remora_cluster::Credential;
use remora_forward::{Lifetime, NEEDS_TOKEN, Subject};
use remora_model::KeyRange;
use remora_state::Key;

use super::credentials::Reader;
use super::error::ApiError;
use super::parts::AdminParts;
use super::response::{TEXT, build_response};

/// How a request about keys proceeds.
pub enum Admission {
    /// This agent holds all keys, and answers the caller itself.
    Local(Caller),
    /// The response of a server, or an error.
    Answered(Response),
}

/// Authenticates a request, or forwards it if this agent is an edge with policies.
pub async fn admit(
    parts: &AdminParts,
    reader: Reader,
    mut head: Parts,
    lifetime: Lifetime,
) -> Admission {
    let Reader { credential, has_default_token } = reader;
    // A server does not add its own default token to a forwarded request.
    if has_default_token
        && let Credential::Token(token) = &credential
        && let Ok(header) = HeaderValue::from_bytes(token.as_bytes())
    {
        head.headers.insert("x-consul-token", header);
    }
    let unavailable = |why: String| {
        Admission::Answered(build_response(StatusCode::SERVICE_UNAVAILABLE, TEXT, why))
    };
    // The empty state of a starting agent would seem to require no authentication.
    let is_protected = match parts.cluster.synced().await {
        Ok(state) => state.requires_authentication(),
        Err(error) => return unavailable(error.to_string()),
    };
    // Without a token, the request cannot go to a server while this agent's keys are on their way.
    if credential == Credential::Host
        && is_protected
        && let Err(error) = parts.cluster.wait_for_keys().await
    {
        return unavailable(error.to_string());
    }
    match parts.forwarder.is_needed(&Subject::Keys).await {
        Ok(false) => match parts.caller(&credential).await {
            Ok(caller) => Admission::Local(caller),
            Err(denied) => Admission::Answered(ApiError::from(denied).into_response()),
        },
        // A server would answer for the anonymous token, as if there were no keys.
        Ok(true) if is_protected && credential == Credential::Host => {
            Admission::Answered(build_response(StatusCode::FORBIDDEN, TEXT, NEEDS_TOKEN))
        }
        Ok(true) => {
            let request = || Request::from_parts(head.clone(), Body::empty());
            match parts.forwarder.read(request, lifetime).await {
                Ok(response) => Admission::Answered(response),
                Err(error) => unavailable(error.to_string()),
            }
        }
        Err(error) => unavailable(error.to_string()),
    }
}

/// Returns whether the caller may read a key, by its ACL rules or its roles.
pub fn may_read(authorizer: &Authorizer<'_>, key: &Key) -> bool {
    // A denial by ACL rules formats a message, which a listing would do for every hidden key.
    if authorizer.uses_acl_rules() {
        return authorizer.sees_key(key) && !authorizer.lacks_list(key);
    }
    authorizer.may(RequiredPermission::Read(&KeyRange::one(key.clone()))).is_ok()
}

/// Returns whether the caller may read every key of the ranges.
pub fn may_read_all(authorizer: &Authorizer<'_>, ranges: &[KeyRange]) -> bool {
    ranges.iter().all(|range| authorizer.may(RequiredPermission::Read(range)).is_ok())
}

/// Returns whether the caller may write a key.
pub fn may_write(authorizer: &Authorizer<'_>, key: &Key) -> bool {
    authorizer.may(RequiredPermission::Write(&KeyRange::one(key.clone()))).is_ok()
}
