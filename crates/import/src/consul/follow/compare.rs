//! The follower's last comparison of keys. A key may differ only if a client of Remora has written
//! it after Consul's last change.

use std::collections::BTreeMap;

use anyhow::Result;

use super::super::keys;
use super::super::origins::{Baseline, Origins, read_servers};
use super::checkpoint::{Miss, digests};
use super::rounds::Rounds;
use crate::report::Report;

const CHANGING: &str = "it still changes in Consul: stop its writers";
const LOCKED: &str = "Consul changed it while a client of Remora used it: write the right value in \
                      Remora";
pub(super) const LOST: &str = "Consul has lost it: restore Consul, or delete it in Remora";
const LEFT_OVER: &str = "it came from Consul and is deleted there: delete it in Remora";
const RESTORED: &str = "Remora was restored or recovered since the copy: `remora import consul \
                        --force --prune` makes all keys equal to Consul's";

/// What is known of a key whose content differs. A digest is none where the key is absent.
#[derive(Clone, Copy)]
struct Evidence {
    copied: Option<u64>,
    in_consul: Option<u64>,
    in_remora: Option<u64>,
    miss: Option<Miss>,
    is_restored: bool,
}

/// Returns why the key is a difference, or none if a client of Remora wrote it last.
fn difference(key: Evidence) -> Option<&'static str> {
    match key.miss {
        _ if key.copied != key.in_consul => Some(CHANGING),
        Some(Miss::Lost) => Some(LOST),
        Some(Miss::LeftOver) => Some(LEFT_OVER),
        _ if key.is_restored => Some(RESTORED),
        Some(Miss::InUse(digest)) if digest == key.in_remora => Some(LOCKED),
        _ => None,
    }
}

/// Reports the keys that differ, except the `failures` of the last round, which are reported.
pub(super) async fn compare_keys(
    rounds: &Rounds<'_>,
    failures: &BTreeMap<String, String>,
    origins: &mut Origins,
    report: &mut Report,
) -> Result<()> {
    let (source, present) =
        futures::try_join!(keys::read_source(rounds.consul), keys::read_target(rounds.target))?;
    let history = rounds.target.status().await?.history_id;
    let in_consul = digests(&source.keys);
    let in_remora = digests(&present);
    let plan = keys::diff(&source, &present, |_| true);
    let servers = read_servers(rounds.consul).await?;
    let mut checkpoint = rounds.checkpoint.borrow_mut();
    let mut misses = BTreeMap::new();
    let mut is_equal = true;
    origins.keys = in_consul.keys().cloned().collect();
    for key in plan.changes.iter().map(|change| &change.key).chain(&plan.locked) {
        let evidence = Evidence {
            copied: checkpoint.keys.items.get(key).copied(),
            in_consul: in_consul.get(key).copied(),
            in_remora: in_remora.get(key).copied(),
            miss: checkpoint.misses.get(key).copied(),
            is_restored: checkpoint.history != history,
        };
        let name = format!("key {key}");
        if let Some(reason) = difference(evidence) {
            is_equal = false;
            misses.extend(evidence.miss.map(|miss| (key.clone(), miss)));
            origins.keys.insert(key.clone());
            if !failures.contains_key(&name) {
                report.differ(name, reason);
            }
        } else if evidence.in_consul.is_some() {
            report.skip(name, "a client of Remora has changed it since");
        }
    }
    checkpoint.misses = misses;
    if is_equal {
        checkpoint.history.clone_from(&history);
        origins.baseline = Some(Baseline { history, digests: in_consul, servers });
    }
    checkpoint.save(rounds.path)?;
    origins.save()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_write_in_remora_excuses_a_key() {
        let written = Evidence {
            copied: Some(1),
            in_consul: Some(1),
            in_remora: Some(2),
            miss: None,
            is_restored: false,
        };
        let deleted = Evidence { in_remora: None, ..written };
        let extra = Evidence { copied: None, in_consul: None, ..written };
        let in_use = |digest| Some(Miss::InUse(Some(digest)));
        for (row, (evidence, expected)) in [
            (written, None),
            (deleted, None),
            (extra, None),
            (Evidence { in_consul: Some(3), ..written }, Some(CHANGING)),
            (Evidence { in_consul: None, ..written }, Some(CHANGING)),
            (Evidence { miss: in_use(2), ..written }, Some(LOCKED)),
            (Evidence { miss: in_use(2), ..extra }, Some(LOCKED)),
            (Evidence { miss: in_use(3), ..written }, None),
            (Evidence { miss: in_use(3), is_restored: true, ..written }, Some(RESTORED)),
            (Evidence { is_restored: true, ..deleted }, Some(RESTORED)),
            (Evidence { is_restored: true, ..extra }, Some(RESTORED)),
            (Evidence { miss: Some(Miss::Lost), ..extra }, Some(LOST)),
            (Evidence { miss: Some(Miss::LeftOver), ..extra }, Some(LEFT_OVER)),
        ]
        .into_iter()
        .enumerate()
        {
            assert_eq!(difference(evidence), expected, "row {row}");
        }
    }
}
