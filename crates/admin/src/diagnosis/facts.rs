//! The input of the diagnosis. It holds only what the caller may see.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use remora_admin_api::{BoardEntry, Problem};
use remora_model::Health;

/// Returns when an entry of the status board was set (RFC 3339).
pub(super) fn since(entry: &BoardEntry, now: SystemTime) -> Option<String> {
    let at = now.checked_sub(Duration::from_secs(entry.for_s))?;
    (at >= SystemTime::UNIX_EPOCH).then(|| humantime::format_rfc3339_seconds(at).to_string())
}

/// The part of the catalog that is not passing.
#[derive(Debug, Default)]
pub struct Catalog {
    /// The worst failing check of each node that has one, by the node's name.
    pub nodes: BTreeMap<String, Failure>,
    /// When the health of a node last changed (RFC 3339), as far as it is known.
    pub node_changes: BTreeMap<String, String>,
    pub services: Vec<Service>,
    /// The services that have instances in several Kubernetes namespaces, with those.
    pub shared_services: BTreeMap<String, BTreeSet<String>>,
    /// What other agents report about themselves, by their names.
    pub reported: BTreeMap<String, Vec<Problem>>,
    /// True if ACLs hide a node, a service or the reports of an agent.
    pub is_filtered: bool,
}

/// A check that does not pass.
#[derive(Debug, Clone)]
pub struct Failure {
    pub status: Health,
    /// See [`remora_admin_api::check_title`].
    pub check: String,
    pub output: String,
}

/// A service with the number of its instances in each state.
#[derive(Debug, Default)]
pub struct Service {
    pub name: String,
    pub passing: usize,
    pub warning: usize,
    pub critical: usize,
    pub maintenance: usize,
    /// The reason of an instance's maintenance.
    pub maintenance_reason: String,
    /// Empty if only the numbers are known.
    pub failing: Vec<FailingInstance>,
    /// When the health of an instance last changed (RFC 3339).
    pub changed: Option<String>,
}

/// An instance that is in the state warning or critical.
#[derive(Debug)]
pub struct FailingInstance {
    pub node: String,
    /// The worst failing check of the instance itself. None: only a check of its node fails.
    pub own_failure: Option<Failure>,
}
