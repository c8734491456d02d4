//! Extracts the credentials from a request to the agent's own endpoints.

use http::HeaderMap;
use serde::Deserialize;

use remora_cluster::{Cluster, Credential, OwnToken};
use remora_http::token;

/// The parameter `?token=`, as Consul's clients send it. It takes precedence over headers.
#[derive(Deserialize)]
pub struct TokenParam {
    token: Option<String>,
}

impl TokenParam {
    /// Returns the token from the parameter, or else from the headers.
    pub fn credential(&self, headers: &HeaderMap) -> Credential {
        let from_query = self.token.as_deref().filter(|token| !token.is_empty());
        let sent = from_query.or_else(|| token(headers));
        sent.map_or(Credential::Nothing, |token| Credential::Token(token.into()))
    }

    /// Returns the credential for a read under `/status`. As in `/v1/`, a request without a token
    /// has the agent's default token, so that both show the same. `/admin/` never uses it.
    pub fn or_default(&self, headers: &HeaderMap, cluster: &Cluster) -> Credential {
        match (self.credential(headers), cluster.own_token(OwnToken::Default)) {
            (Credential::Nothing, Some(token)) => Credential::Token(token),
            (credential, _) => credential,
        }
    }
}
