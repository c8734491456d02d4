//! Extracts the credentials from a request to the agent's own endpoints.

use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{FromRequestParts, Query};
use http::request::Parts;
use http::{Extensions, HeaderMap};
use serde::Deserialize;

use remora_access::{Caller, Denied, Visibility};
use remora_cluster::Credential;
use remora_http::{ControlSocket, token};

use super::parts::AdminParts;

/// The parameter `?token=`, as Consul's clients send it. It takes precedence over headers.
#[derive(Deserialize)]
pub struct TokenParam {
    token: Option<String>,
}

impl TokenParam {
    /// Returns the token from the parameter, or else from the headers, or else what the listener
    /// proves.
    pub fn credential(&self, headers: &HeaderMap, request: &Extensions) -> Credential {
        let from_query = self.token.as_deref().filter(|token| !token.is_empty());
        match from_query.or_else(|| token(headers)) {
            Some(token) => Credential::Token(token.into()),
            None if request.get::<ControlSocket>().is_some() => Credential::Host,
            None => Credential::Nothing,
        }
    }
}

/// The sender of a request under `/status`. As in `/v1/`, a request without a token has the agent's
/// default token, so that both show the same. `/admin/` never uses it.
pub struct Reader {
    pub credential: Credential,
    pub has_default_token: bool,
}

impl FromRequestParts<Arc<AdminParts>> for Reader {
    type Rejection = QueryRejection;

    async fn from_request_parts(
        head: &mut Parts,
        parts: &Arc<AdminParts>,
    ) -> Result<Reader, QueryRejection> {
        let Query(token_param) = Query::<TokenParam>::try_from_uri(&head.uri)?;
        let sent = token_param.credential(&head.headers, &head.extensions);
        Ok(match (sent, parts.forwarder.default_token(&head.extensions)) {
            (Credential::Nothing, Some(token)) => {
                Reader { credential: Credential::Token(token), has_default_token: true }
            }
            (credential, _) => Reader { credential, has_default_token: false },
        })
    }
}

impl Reader {
    /// Authenticates the reader of a page that explains the agent's problems. Those include the reasons
    /// for which a denial may not be the reader's fault: an invalid default token, or the lack of a
    /// leader, without which the agent learns of no new token. The reader is then anonymous.
    pub async fn caller_of_diagnosis(&self, parts: &AdminParts) -> Result<Caller, Denied> {
        match parts.caller(&self.credential).await {
            Err(_) if self.has_default_token || parts.cluster.cluster_status().leader.is_none() => {
                Ok(Caller::Nobody)
            }
            verdict => verdict,
        }
    }

    /// Returns what the reader may see of the catalog.
    pub async fn visibility(&self, parts: &AdminParts) -> Result<Visibility, Denied> {
        let caller = parts.caller(&self.credential).await?;
        let state = parts.cluster.snapshot();
        Ok(state.visibility(&caller, &Visibility::default()).unwrap_or_default())
    }
}
