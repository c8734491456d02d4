//! When each probe of this agent ran last, and when it runs next.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::Instant;

/// The times of the running probes, by check id.
#[derive(Debug, Clone, Default)]
pub struct ProbeTimes(Arc<Mutex<BTreeMap<Arc<str>, Option<Run>>>>);

#[derive(Debug, Clone, Copy)]
struct Run {
    last: SystemTime,
    next: Instant,
}

/// The times of one check (RFC 3339, UTC). Both are none before the first run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ProbeTime {
    pub check: Arc<str>,
    pub last: Option<String>,
    pub next: Option<String>,
}

impl ProbeTimes {
    pub(super) fn add(&self, check: &Arc<str>) {
        self.0.lock().insert(check.clone(), None);
    }

    pub(super) fn remove(&self, check: &str) {
        self.0.lock().remove(check);
    }

    /// Records that a probe has just run. A probe that was stopped meanwhile is ignored.
    pub(super) fn ran(&self, check: &str, next: Instant) {
        if let Some(run) = self.0.lock().get_mut(check) {
            *run = Some(Run { last: SystemTime::now(), next });
        }
    }

    pub fn status(&self) -> Vec<ProbeTime> {
        let text = |at: SystemTime| humantime::format_rfc3339_seconds(at).to_string();
        let (now, clock) = (Instant::now(), SystemTime::now());
        let runs = self.0.lock();
        let times = runs.iter().map(|(check, run)| ProbeTime {
            check: check.clone(),
            last: run.map(|run| text(run.last)),
            next: run.map(|run| text(clock + run.next.saturating_duration_since(now))),
        });
        times.collect()
    }
}
