//! Fetches a small JSON document, such as a key set, through the proxy of the environment.

use reqwest::StatusCode;
use reqwest::redirect::Policy;
use url::{Host, Url};

use remora_http::{ACCEPT_JSON, client_builder, proxied_client_builder};
use remora_model::limits;
use remora_text::errors::{find_cause, os_error_text};
use remora_tls::{Trust, client_tls, tls_error_text};

#[derive(Debug, thiserror::Error)]
pub(super) enum DocumentError {
    #[error("is not a URL: {0}")]
    Url(#[from] url::ParseError),
    #[error("has no usable CA: {0}")]
    Authorities(String),
    #[error("cannot be fetched: {}", describe(.0))]
    Fetch(#[from] reqwest::Error),
    #[error("has more than {} bytes", limits::PEM_FILE)]
    TooLarge,
    #[error("returned {0}")]
    Status(StatusCode),
    #[error("did not respond within {0:?}")]
    Timeout(std::time::Duration),
    #[error("returns too much: {0}")]
    TooComplex(remora_model::JsonTooLarge),
    #[error("does not return a JSON Web Key Set: {0}")]
    NotKeySet(serde_json::Error),
    #[error("has more than {} keys", limits::JWT_KEYS)]
    TooManyKeys,
    #[error("is not an OIDC discovery document: {0}")]
    NotDiscovery(serde_json::Error),
    #[error("specifies the issuer {found} instead of {issuer}")]
    OtherIssuer { found: String, issuer: String },
    #[error("specifies a jwks_uri without TLS: {0}")]
    NoTls(String),
}

fn describe(error: &reqwest::Error) -> String {
    if error.is_redirect() {
        return "it redirects to a URL without TLS, or too often".to_owned();
    }
    let cause = tls_error_text(error).or_else(|| find_cause(error).map(os_error_text));
    cause.unwrap_or_else(|| {
        "it, or the proxy in HTTPS_PROXY or HTTP_PROXY, gave no valid response".to_owned()
    })
}

/// `ca` has the trusted authorities in PEM. If it is empty, the system's are trusted.
pub(super) async fn fetch_document(url: &str, ca: &str) -> Result<String, DocumentError> {
    let url = Url::parse(url)?;
    let tls = client_tls(if ca.is_empty() { Trust::System } else { Trust::Only(ca) });
    let tls = tls.map_err(|error| DocumentError::Authorities(error.to_string()))?;
    let builder = if is_loopback(&url) { client_builder(tls) } else { proxied_client_builder(tls) };
    let client = builder
        .redirect(Policy::default())
        .https_only(url.scheme() == "https")
        .user_agent("remora")
        .build()?;
    let mut response = client.get(url).header("accept", ACCEPT_JSON).send().await?;
    if response.status() != StatusCode::OK {
        return Err(DocumentError::Status(response.status()));
    }
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        body.extend_from_slice(&chunk);
        if body.len() > limits::PEM_FILE {
            return Err(DocumentError::TooLarge);
        }
    }
    Ok(String::from_utf8_lossy(&body).into_owned())
}

/// Like Go, and so Consul, Remora uses no proxy for these hosts.
fn is_loopback(url: &Url) -> bool {
    match url.host() {
        Some(Host::Ipv4(ip)) => ip.is_loopback(),
        Some(Host::Ipv6(ip)) => ip.is_loopback(),
        host => host == Some(Host::Domain("localhost")),
    }
}
