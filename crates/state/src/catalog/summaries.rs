//! Summaries of instances and checks, for queries whose answer is far smaller than the catalog.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use remora_model::{Folded, Health};

use crate::rows::{CheckKey, CheckRow, InstanceRow};

/// The tags of each service, and the checks that do not pass.
#[derive(Clone, Default)]
pub struct Summaries {
    /// How often each tag occurs among the instances of each service.
    tags: OrdMap<(Folded, Arc<str>), u32>,
    warning: OrdSet<CheckKey>,
    critical: OrdSet<CheckKey>,
}

impl Summaries {
    /// Updates the summaries when an instance's row is added, changed or removed.
    pub fn move_instance(&mut self, old: Option<&InstanceRow>, new: Option<&InstanceRow>) {
        if let (Some(old), Some(new)) = (old, new)
            && old.def.name == new.def.name
            && old.def.tags == new.def.tags
        {
            return;
        }
        for key in new.into_iter().flat_map(tag_keys) {
            *self.tags.entry(key).or_default() += 1;
        }
        for key in old.into_iter().flat_map(tag_keys) {
            match self.tags.get_mut(&key) {
                Some(count) if *count > 1 => *count -= 1,
                _ => _ = self.tags.remove(&key),
            }
        }
    }

    /// Updates the summaries when a check's row is added, changed or removed.
    pub fn move_check(&mut self, key: &CheckKey, old: Option<&CheckRow>, new: Option<&CheckRow>) {
        let was = old.map(|row| row.status);
        let is = new.map(|row| row.status);
        if was == is {
            return;
        }
        for (status, keys) in
            [(Health::Warning, &mut self.warning), (Health::Critical, &mut self.critical)]
        {
            if was == Some(status) {
                keys.remove(key);
            } else if is == Some(status) {
                keys.insert(key.clone());
            }
        }
    }

    /// Returns the tags of a service's instances, sorted and without duplicates.
    pub(super) fn tags_of(&self, service: &Folded) -> Vec<Arc<str>> {
        let from_service = self.tags.range((service.clone(), Arc::from(""))..);
        let keys = from_service.map(|(key, _)| key).take_while(|(of, _)| of == service);
        keys.map(|(_, tag)| tag.clone()).collect()
    }

    /// Returns the checks with this status. Passing checks, which are most, have no index.
    pub(super) fn checks_with(&self, status: Health) -> Option<&OrdSet<CheckKey>> {
        match status {
            Health::Passing => None,
            Health::Warning => Some(&self.warning),
            Health::Critical => Some(&self.critical),
        }
    }
}

fn tag_keys(row: &InstanceRow) -> impl Iterator<Item = (Folded, Arc<str>)> {
    let service = Folded::of(&row.def.name);
    row.def.tags.iter().map(move |tag| (service.clone(), tag.clone()))
}
