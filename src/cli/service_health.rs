//! The health of all services, as the agent summarises it under `/status/services`.

use std::cmp::Reverse;
use std::time::{Duration, SystemTime};

use http::StatusCode;
use serde::{Deserialize, Serialize};

use remora_model::Health;

use super::Result;
use super::api::Api;

/// A service with the number of its instances in each state.
#[derive(Debug, Clone, Default, Deserialize, Serialize)]
pub(super) struct ServiceHealth {
    pub(super) name: String,
    pub(super) passing: usize,
    pub(super) warning: usize,
    pub(super) critical: usize,
    pub(super) maintenance: usize,
    pub(super) nodes: usize,
    pub(super) tags: Vec<String>,
    /// When the health of an instance last changed (RFC 3339). None if it has not changed since the
    /// agent started.
    pub(super) changed: Option<String>,
}

/// The state of a whole service, from good to bad.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ServiceState {
    Passing,
    /// Every instance is in maintenance.
    Maintenance,
    /// Some instances warn or fail, but at least one is usable.
    Warning,
    /// No instance is healthy.
    Critical,
}

impl ServiceState {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            ServiceState::Passing => Health::Passing.as_str(),
            ServiceState::Maintenance => "maintenance",
            ServiceState::Warning => Health::Warning.as_str(),
            ServiceState::Critical => Health::Critical.as_str(),
        }
    }
}

impl ServiceHealth {
    pub(super) fn state(&self) -> ServiceState {
        match (self.passing + self.warning, self.critical, self.warning) {
            (0, 0, _) => ServiceState::Maintenance,
            (0, _, _) => ServiceState::Critical,
            (_, 0, 0) => ServiceState::Passing,
            _ => ServiceState::Warning,
        }
    }

    /// Returns how long ago the health of an instance changed, such as `5m`.
    pub(super) fn changed_ago(&self, now: SystemTime) -> String {
        let at = self.changed.as_deref().and_then(|at| humantime::parse_rfc3339(at).ok());
        at.map_or_else(|| "-".to_owned(), |at| age(now.duration_since(at).unwrap_or_default()))
    }
}

/// Formats a duration in its largest unit: `40s`, `5m`, `3h`, `12d`.
pub(super) fn age(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ 0..60 => format!("{seconds}s"),
        seconds @ 60..3600 => format!("{}m", seconds / 60),
        seconds @ 3600..86400 => format!("{}h", seconds / 3600),
        seconds => format!("{}d", seconds / 86400),
    }
}

/// Returns the services that the caller may see, worst first. The list is empty if the agent is too
/// old to have this endpoint.
pub(super) async fn fetch(api: &Api) -> Result<Vec<ServiceHealth>> {
    let reply = api.send(http::Method::GET, "/status/services", Vec::new()).await?;
    if reply.status == StatusCode::NOT_FOUND {
        return Ok(Vec::new());
    }
    let mut services: Vec<ServiceHealth> = reply.success()?.json()?;
    services.sort_by_cached_key(|service| (Reverse(service.state()), service.name.to_lowercase()));
    Ok(services)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_of_a_service_follows_from_its_instances() {
        let state = |passing, warning, critical, maintenance| {
            let service =
                ServiceHealth { passing, warning, critical, maintenance, ..Default::default() };
            service.state().as_str()
        };
        assert_eq!(state(2, 0, 0, 0), "passing");
        assert_eq!(state(2, 0, 0, 1), "passing", "one instance is in maintenance on purpose");
        assert_eq!(state(2, 0, 1, 0), "warning");
        assert_eq!(state(0, 1, 0, 0), "warning");
        assert_eq!(state(0, 0, 1, 1), "critical");
        assert_eq!(state(0, 0, 0, 2), "maintenance");
    }

    #[test]
    fn a_change_has_an_age() {
        let now = humantime::parse_rfc3339("2026-01-02T00:00:00Z").expect("a time");
        let changed = |at: &str| ServiceHealth { changed: Some(at.into()), ..Default::default() };
        let ages = ["2026-01-01T23:59:30Z", "2026-01-01T23:00:00Z", "2025-12-01T00:00:00Z"];
        assert_eq!(ages.map(|at| changed(at).changed_ago(now)), ["30s", "1h", "32d"]);
        assert_eq!(changed("2026-01-02T00:00:05Z").changed_ago(now), "0s", "clocks differ");
        assert_eq!(ServiceHealth::default().changed_ago(now), "-");
    }
}
