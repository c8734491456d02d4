//! `/status/traffic`: the requests and errors of the last minutes, for the web UI's charts.
//!
//! The frontends only count. One task collects their counts once per interval, and stores nothing
//! for an interval without traffic.
//!
//! The agent samples, not the browser, so that the charts are filled when a page opens.

mod history;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::routing::{MethodRouter, get};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::{Instant, sleep_until};

use super::json::json;
use super::parts::AdminParts;

use history::{History, Report, Sample};

const INTERVAL: Duration = Duration::from_secs(5);

/// The response of `/status/traffic`.
#[derive(Serialize)]
struct Page {
    /// The length of each interval.
    interval_s: u64,
    /// The end of the newest interval (RFC 3339, UTC).
    until: String,
    #[serde(flatten)]
    report: Report,
}

/// Returns the route without authorization, and starts to record the history.
pub(super) fn route(parts: &Arc<AdminParts>) -> MethodRouter<Arc<AdminParts>> {
    let history = Arc::new(Mutex::new(History::default()));
    let begun = Instant::now();
    let recording = record(parts.clone(), history.clone(), begun);
    parts.context.spawn_until_shutdown("traffic history", recording);
    get(move || async move {
        let (intervals, report) = {
            let history = history.lock();
            (history.intervals(), history.report())
        };
        let until = SystemTime::now() - (begun + INTERVAL * intervals).elapsed();
        let until = humantime::format_rfc3339_millis(until).to_string();
        json(&Page { interval_s: INTERVAL.as_secs(), until, report })
    })
}

/// Never returns. After a pause of the process, the intervals that were missed stay empty.
async fn record(parts: Arc<AdminParts>, history: Arc<Mutex<History>>, begun: Instant) {
    let mut intervals = 0;
    loop {
        sleep_until(begun + INTERVAL * (intervals + 1)).await;
        intervals = begun.elapsed().div_duration_f64(INTERVAL) as u32;
        let sample = Sample {
            api: parts.requests.totals(),
            dns: parts.frontends.dns_totals(),
            upstreams: parts.frontends.take_upstream_traffic(),
        };
        history.lock().record(intervals, sample);
    }
}
