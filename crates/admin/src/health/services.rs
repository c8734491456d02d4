//! Summarizes each service: how many of its instances are in each status.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Serialize;

use remora_access::Visibility;
use remora_model::Folded;
use remora_state::State;

use super::instances::instance_status;
use super::listing::{Row, SortPart, Status, number_key, text_key};

/// The number of instances in each status.
#[derive(Debug, Default, Clone, Copy, Serialize)]
pub struct InstanceCounts {
    passing: usize,
    warning: usize,
    critical: usize,
    maintenance: usize,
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
    fn service_status(&self) -> Status {
        match (self.passing + self.warning, self.critical) {
            (0, 0) => Status::Maintenance,
            (0, _) => Status::Critical,
            _ if self.warning + self.critical > 0 => Status::Warning,
            _ => Status::Passing,
        }
    }
}

#[derive(Debug, Serialize)]
pub struct ServiceSummary {
    name: Arc<str>,
    status: Status,
    #[serde(flatten)]
    instances: InstanceCounts,
    nodes: usize,
    tags: BTreeSet<Arc<str>>,
    /// When the health of an instance last changed. None: not since the start of this agent.
    changed: Option<Arc<str>>,
}

/// Returns the services that have a visible instance, ordered by folded name.
pub fn summaries(
    state: &State,
    visibility: &Visibility,
    changed: &BTreeMap<Folded, Arc<str>>,
) -> Vec<ServiceSummary> {
    let names = state.service_names().filter(|name| visibility.service(name.as_str()));
    names.filter_map(|name| summary(state, name, visibility, changed.get(name))).collect()
}

fn summary(
    state: &State,
    service: &Folded,
    visibility: &Visibility,
    changed: Option<&Arc<str>>,
) -> Option<ServiceSummary> {
    let mut name = None;
    let mut instances = InstanceCounts::default();
    let mut nodes = BTreeSet::new();
    let mut tags = BTreeSet::new();
    for view in state.instances(service.as_str()) {
        let status = instance_status(state, view);
        if status == Status::Left || !visibility.node(&view.node.def.name) {
            continue;
        }
        name = Some(&view.instance.def.name);
        instances.add(status);
        nodes.insert(&view.instance.node);
        tags.extend(view.instance.def.tags.iter().cloned());
    }
    Some(ServiceSummary {
        name: name?.clone(),
        status: instances.service_status(),
        instances,
        nodes: nodes.len(),
        tags,
        changed: changed.cloned(),
    })
}

impl Row for ServiceSummary {
    fn status(&self) -> Status {
        self.status
    }

    fn tags(&self) -> impl Iterator<Item = &Arc<str>> {
        self.tags.iter()
    }

    fn search_text(&self) -> String {
        self.name.to_string()
    }

    fn sort_key(&self, column: &str) -> Option<Vec<SortPart>> {
        match column {
            "name" => Some(text_key(&self.name)),
            "instances" => Some(number_key(self.instances.total())),
            "nodes" => Some(number_key(self.nodes)),
            "changed" => Some(text_key(self.changed.as_deref().unwrap_or_default())),
            _ => None,
        }
    }
}
