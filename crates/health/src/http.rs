//! HTTP health checks: 2xx passes, 429 warns, everything else is critical.

use tokio::time::Instant;

use remora_http::client::{FetchError, fetch, method};
use remora_model::{Health, HttpTarget};
use remora_net::dial::Dialer;

/// Runs an HTTP check. The status has to arrive by `until`. The output has what arrived of the body
/// by then, up to the last `keep` bytes.
pub(super) async fn run(
    dialer: &Dialer,
    target: &HttpTarget,
    keep: usize,
    until: Instant,
) -> Result<(Health, String), FetchError> {
    let (status, body) = fetch(dialer, target, keep, until).await?;
    let code = status.as_u16();
    let health = match code {
        200..=299 => Health::Passing,
        429 => Health::Warning,
        _ => Health::Critical,
    };
    let reason = status.canonical_reason().unwrap_or_default();
    let method = method(target);
    let url = target.shown_url();
    Ok((health, format!("HTTP {method} {url}: {code} {reason} Output: {body}")))
}
