//! Summarizes each service: how many of its instances are in each status.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use remora_access::Visibility;
use remora_admin_api::{InstanceCounts, ServiceSummary, Status};
use remora_model::Folded;
use remora_state::State;

use super::instances::instance_status;
use super::listing::{Row, SortPart, number_key, text_key};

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
