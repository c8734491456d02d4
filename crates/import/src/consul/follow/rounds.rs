//! One round of copying, for keys and for the catalog. A round that fails has removed nothing that
//! Consul has, and the next one repeats it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;

use remora_model::limits;

use super::super::catalog::{Inventory, Takeovers};
use super::super::client::Consul;
use super::super::target::Target;
use super::super::{catalog, keys};
use super::checkpoint::{Checkpoint, Copied, Miss, digest, digests};
use super::progress::Progress;
use super::rights;

/// No value has this digest, so the next round copies or deletes the key.
const DUE: u64 = 0;

pub(super) struct Rounds<'a> {
    pub(super) consul: &'a Consul,
    pub(super) target: &'a Target<'a>,
    pub(super) path: &'a Path,
    pub(super) checkpoint: RefCell<Checkpoint>,
    /// Number of keys that the rounds have written or deleted.
    pub(super) written: Cell<usize>,
    /// The nodes and instances that Consul had whenever it lost its history during this run.
    pub(super) lost: RefCell<Inventory>,
    pub(super) progress: Progress,
}

/// The result of a round.
#[derive(Clone, Default)]
pub(super) struct Round {
    /// Consul's index that was copied.
    pub(super) index: u64,
    /// The reason why something was not copied, by its name.
    pub(super) failures: BTreeMap<String, String>,
    /// True if a write lost a race, so that the round should be repeated at once.
    pub(super) is_contended: bool,
}

/// Consul's catalog as the last round has read it.
#[derive(Default)]
pub(super) struct LastCatalog {
    source: Option<catalog::Source>,
    /// True if Remora has all of it, so that the next round need only look at what differs from it.
    pub(super) is_copied: bool,
}

impl Rounds<'_> {
    fn note_lost_history(&self, what: &str) {
        self.target.console.note(&format!(
            "Consul's index went backwards, as after a restore: Remora keeps the {what} that it lost"
        ));
    }

    /// Copies the keys that have changed in Consul since the checkpoint.
    pub(super) async fn copy_keys(&self) -> Result<Round> {
        let source = keys::read_source(self.consul).await?;
        let mut now = Copied { index: source.index, items: digests(&source.keys) };
        let mut round = Round { index: source.index, ..Round::default() };
        let mut changed = keys::Snapshot::default();
        let mut misses = BTreeMap::new();
        let deleted = {
            let before = &self.checkpoint.borrow().keys;
            if now.index < before.index {
                self.note_lost_history("keys");
                let lost = before.items.keys().filter(|key| !now.items.contains_key(*key));
                misses.extend(lost.map(|key| (key.clone(), Miss::Lost)));
            }
            for (key, entry) in source.keys {
                let old = before.items.get(&key);
                if old == now.items.get(&key) {
                    continue;
                }
                if entry.value.len() > self.target.settings.max_value || key.len() > limits::KEY {
                    round
                        .failures
                        .insert(format!("key {key}"), "it exceeds Remora's limits".into());
                    now.items.insert(key, DUE);
                } else {
                    changed.keys.insert(key, entry);
                }
            }
            before.deleted(&now)
        };
        let items: Vec<_> = deleted.iter().map(|key| ("key", key.as_str())).collect();
        rights::check_readable(self.consul, &items).await?;
        if !changed.keys.is_empty() || !deleted.is_empty() {
            let present = keys::read_target(self.target).await?;
            let plan = keys::diff(&changed, &present, |key| deleted.contains(key));
            // If the round is interrupted, Consul may undo these changes before the next one.
            let due = plan.changes.iter().map(|change| (change.key.clone(), DUE));
            self.checkpoint.borrow_mut().keys.items.extend(due);
            self.checkpoint.borrow().save(self.path)?;
            let contended = keys::apply(self.target, &plan.changes).await?;
            self.written.set(self.written.get() + plan.changes.len() - contended.len());
            for key in contended.iter().chain(&plan.locked) {
                misses.insert(key.clone(), Miss::InUse(present.get(key).map(digest)));
                round
                    .failures
                    .insert(format!("key {key}"), "a client of Remora uses it too".into());
            }
        }
        let mut checkpoint = self.checkpoint.borrow_mut();
        if checkpoint.keys != now {
            checkpoint
                .misses
                .retain(|key, _| !changed.keys.contains_key(key) && !deleted.contains(key));
            checkpoint.misses.extend(misses);
            checkpoint.keys = now;
            checkpoint.save(self.path)?;
        }
        Ok(round)
    }

    /// Copies the catalog. It is downloaded unless it `is_unchanged` since the last round.
    pub(super) async fn copy_catalog(
        &self,
        last: &mut LastCatalog,
        is_unchanged: bool,
    ) -> Result<Round> {
        let LastCatalog { source: previous, is_copied } = std::mem::take(last);
        let (source, previous_source) = match previous {
            Some(source) if is_unchanged => (source, None),
            previous => {
                (catalog::read_source(self.consul, true).await?, previous.filter(|_| is_copied))
            }
        };
        let items = source.inventory();
        let mut removable = {
            let before = &self.checkpoint.borrow().catalog;
            if source.index < before.index {
                self.note_lost_history("nodes and instances");
                catalog::merge(&mut self.lost.borrow_mut(), before.items.clone());
                Inventory::new()
            } else {
                before.items.clone()
            }
        };
        rights::check_readable(self.consul, &rights::missing(&removable, &items)).await?;
        // Recorded before the writes, so that what an interrupted round has copied can be removed.
        catalog::merge(&mut removable, items.clone());
        let save = |it: &Takeovers| self.save_catalog(source.index, &removable, it);
        let (known, copied) =
            (self.checkpoint.borrow().takeovers.clone(), previous_source.as_ref());
        let failures =
            catalog::synchronize(self.target, &source, copied, &removable, known, save).await?;
        let round = Round {
            index: source.index,
            failures: failures.iter().map(|it| (it.name.clone(), it.reason().to_owned())).collect(),
            is_contended: failures.iter().any(|failure| failure.refusal.is_none()),
        };
        // A removal may be among the failures.
        if failures.is_empty() {
            let takeovers = self.checkpoint.borrow().takeovers.clone();
            self.save_catalog(source.index, &items, &takeovers)?;
        }
        *last = LastCatalog { source: Some(source), is_copied: failures.is_empty() };
        Ok(round)
    }

    fn save_catalog(&self, index: u64, items: &Inventory, takeovers: &Takeovers) -> Result<()> {
        let now = Copied { index, items: items.clone() };
        let mut checkpoint = self.checkpoint.borrow_mut();
        if checkpoint.catalog == now && checkpoint.takeovers == *takeovers {
            return Ok(());
        }
        (checkpoint.catalog, checkpoint.takeovers) = (now, takeovers.clone());
        checkpoint.save(self.path)
    }
}
