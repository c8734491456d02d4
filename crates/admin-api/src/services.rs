//! `/status/services`: how many instances of each service are in each status.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The status of a service, an instance or a node. The worst comes first.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// A node whose agent does not respond.
    Unreachable,
    Critical,
    Warning,
    Maintenance,
    /// The agent has stopped cleanly, which is not a failure.
    Left,
    #[default]
    Passing,
}

impl Status {
    pub fn as_str(self) -> &'static str {
        match self {
            Status::Unreachable => "unreachable",
            Status::Critical => "critical",
            Status::Warning => "warning",
            Status::Maintenance => "maintenance",
            Status::Left => "left",
            Status::Passing => "passing",
        }
    }
}

/// The number of instances in each status.
#[derive(Debug, Default, Clone, Copy, Serialize, Deserialize)]
pub struct InstanceCounts {
    pub passing: usize,
    pub warning: usize,
    pub critical: usize,
    pub maintenance: usize,
}

impl InstanceCounts {
    pub fn add(&mut self, status: Status) {
        match status {
            Status::Passing => self.passing += 1,
            Status::Warning => self.warning += 1,
            Status::Critical | Status::Unreachable => self.critical += 1,
            Status::Maintenance => self.maintenance += 1,
            // It is kept for its agent's next start, and has not failed.
            Status::Left => {}
        }
    }

    pub fn total(&self) -> usize {
        self.passing + self.warning + self.critical + self.maintenance
    }

    /// Returns the status of a service. It is critical only if no instance receives traffic.
    pub fn service_status(&self) -> Status {
        match (self.passing + self.warning, self.critical) {
            (0, 0) => Status::Maintenance,
            (0, _) => Status::Critical,
            _ if self.warning + self.critical > 0 => Status::Warning,
            _ => Status::Passing,
        }
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ServiceSummary {
    pub name: Arc<str>,
    #[serde(default)]
    pub status: Status,
    #[serde(flatten)]
    pub instances: InstanceCounts,
    pub nodes: usize,
    pub tags: BTreeSet<Arc<str>>,
    /// When the health of an instance last changed. None: not since the start of this agent.
    pub changed: Option<Arc<str>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_of_a_service_follows_from_its_instances() {
        let status = |passing, warning, critical, maintenance| {
            InstanceCounts { passing, warning, critical, maintenance }.service_status().as_str()
        };
        assert_eq!(status(2, 0, 0, 0), "passing");
        assert_eq!(status(2, 0, 0, 1), "passing", "one instance is in maintenance on purpose");
        assert_eq!(status(2, 0, 1, 0), "warning");
        assert_eq!(status(0, 1, 0, 0), "warning");
        assert_eq!(status(0, 0, 1, 1), "critical");
        assert_eq!(status(0, 0, 0, 2), "maintenance");
    }
}
