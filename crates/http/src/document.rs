//! Fetches a small JSON document, such as a key set.

use std::time::Duration;

use http::StatusCode;
use tokio::time::Instant;

use remora_model::HttpTarget;
use remora_net::dial::Dialer;

use crate::client::{Downgrade, FetchError, fetch};

/// Kubernetes serves its keys only as the second type, and answers 406 without it.
pub const ACCEPT_JSON: &str = "application/json, application/jwk-set+json";

/// Why there is no document.
#[derive(Debug, thiserror::Error)]
pub enum DocumentError {
    #[error(transparent)]
    TlsConfig(#[from] rustls::Error),
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error("{url} has more than {max} bytes")]
    TooLarge { url: String, max: usize },
    #[error("{url} returned {status}")]
    Status { url: String, status: StatusCode },
}

/// Fetches a document of at most `max` bytes. The server's certificate must be issued by an
/// authority in `ca` (PEM), or without `ca` by one of the system's.
pub async fn fetch_document(
    url: &str,
    ca: Option<&str>,
    max: usize,
    within: Duration,
) -> Result<String, DocumentError> {
    let dialer = ca.map_or_else(Dialer::new, Dialer::with_authorities)?;
    let mut target = HttpTarget::get(url);
    target.redirects = true;
    let headers = [("User-Agent", "remora"), ("Accept", ACCEPT_JSON)];
    let headers = headers.map(|(name, value)| (name.to_owned(), vec![value.to_owned()]));
    target.headers = headers.into();
    let until = Instant::now() + within;
    match fetch(&dialer, &target, max + 1, until, Downgrade::Refused).await? {
        (StatusCode::OK, body) if body.len() <= max => Ok(body),
        (StatusCode::OK, _) => Err(DocumentError::TooLarge { url: url.to_owned(), max }),
        (status, _) => Err(DocumentError::Status { url: url.to_owned(), status }),
    }
}
