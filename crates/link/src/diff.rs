//! Computes the log entries that make a replicated catalog equal to the remote one. Pure.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use remora_model::{Folded, Health, ORIGIN, ServiceDef, Source, is_check_silent};
use remora_state::{CatalogOp, State, reserved_output};

use crate::LinkConfig;
use crate::decode::{Catalog, Check, Node};

/// The size at which an entry is closed. Local writes wait while one is applied.
const BATCH_OPS: usize = 256;
const BATCH_BYTES: usize = 256 * 1024;

/// Whether a change of a check's output alone is replicated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outputs {
    Compare,
    Ignore,
}

/// Returns the operations of each entry. Readers see the state after each, so a node or an instance
/// changes together with its checks, and new instances come before removals.
pub fn diff(local: &State, remote: &Catalog, outputs: Outputs) -> Vec<Vec<CatalogOp>> {
    let mut groups = Vec::new();
    for (name, node) in &remote.nodes {
        let is_same = local.node(name.as_str()).is_some_and(|row| row.def == node.def);
        let mut ops = Vec::from_iter((!is_same).then(|| CatalogOp::PutNode(node.def.clone())));
        ops.extend(changed_checks(local, name, &node.checks, outputs));
        groups.push(ops);
        for (id, (def, checks)) in &node.instances {
            let mut ops = Vec::new();
            if local.instance(name, id).is_none_or(|row| *row.def != *def) {
                let (node, def) = (name.clone(), def.clone());
                ops.push(CatalogOp::PutInstance { node, def, source: Source::Catalog });
            }
            ops.extend(changed_checks(local, name, checks, outputs));
            groups.push(ops);
        }
    }
    for name in covered_nodes(local, remote) {
        let removals = removals(local, name, remote.nodes.get(name), remote);
        groups.extend(removals.into_iter().map(|op| vec![op]));
    }
    batches(groups)
}

/// Like [`diff`], for a cluster that has no space: only statuses, addresses and removals. An
/// instance is removed if it would need space to have the right address, or to fail.
pub fn diff_without_growth(local: &State, remote: &Catalog) -> Vec<Vec<CatalogOp>> {
    let mut groups = Vec::new();
    for name in covered_nodes(local, remote) {
        let Some(row) = local.node(name.as_str()) else { continue };
        let has_failures = |checks: &[Check]| {
            let mut failing = checks.iter().filter(|check| check.status != Health::Passing);
            failing.all(|Check { def, .. }| {
                local.check(name, &def.id).is_some_and(|row| row.def.service_id == def.service_id)
            })
        };
        let node = remote.nodes.get(name);
        let node = node.filter(|it| it.def.address == row.def.address && has_failures(&it.checks));
        if let Some(node) = node {
            groups.push(changed_statuses(local, name, &node.checks));
            for (id, (def, checks)) in &node.instances {
                let Some(old) = local.instance(name, id).map(|row| &row.def) else { continue };
                let node = name.clone();
                if old.name != def.name
                    || old.address.len() < def.address.len()
                    || !has_failures(checks)
                {
                    groups.push(vec![CatalogOp::RemoveInstance { node, id: id.clone() }]);
                    continue;
                }
                let mut ops = changed_statuses(local, name, checks);
                if (&old.address, old.port) != (&def.address, def.port) {
                    let def = ServiceDef {
                        address: def.address.clone(),
                        port: def.port,
                        ..ServiceDef::clone(old)
                    };
                    ops.push(CatalogOp::PutInstance { node, def, source: Source::Catalog });
                }
                groups.push(ops);
            }
        }
        groups.extend(removals(local, name, node, remote).into_iter().map(|op| vec![op]));
    }
    batches(groups)
}

fn changed_statuses(local: &State, node: &Folded, checks: &[Check]) -> Vec<CatalogOp> {
    let report = |Check { def, status, output }: &Check| {
        (local.check(node, &def.id)?.status != *status).then(|| CatalogOp::Report {
            node: node.clone(),
            check: def.id.clone(),
            status: *status,
            output: reserved_output(output).to_owned(),
        })
    };
    checks.iter().filter_map(report).collect()
}

fn changed_checks<'a>(
    local: &'a State,
    node: &'a Folded,
    checks: &'a [Check],
    outputs: Outputs,
) -> impl Iterator<Item = CatalogOp> + 'a {
    let changed = checks.iter().filter(move |check| {
        local.check(node, &check.def.id).is_none_or(|row| {
            *row.def != check.def
                || row.status != check.status
                || is_check_silent(&row.output) != is_check_silent(&check.output)
                || outputs == Outputs::Compare && *row.output != *check.output
        })
    });
    // If they need several entries, the first already has the worst status.
    let mut changed: Vec<_> = changed.collect();
    changed.sort_by_key(|check| Reverse(check.status));
    changed.into_iter().map(|Check { def, status, output }| CatalogOp::PutCheck {
        node: node.clone(),
        def: def.clone(),
        status: *status,
        output: output.clone(),
        source: Source::Catalog,
    })
}

/// Returns the stored nodes of which the response tells.
fn covered_nodes<'a>(local: &'a State, remote: &'a Catalog) -> Vec<&'a Folded> {
    match &remote.changed {
        Some(changed) => changed.keys().filter(|it| local.node(it.as_str()).is_some()).collect(),
        None => local.nodes().map(|(name, _)| name).collect(),
    }
}

/// Returns a stored service that the catalog of another cluster than the last one lacks. Its apps
/// probably still run, and return with a restore or with their agents.
pub fn lost_service(
    local: &State,
    remote: &Catalog,
    origin: &str,
    link: &LinkConfig,
) -> Option<String> {
    local.nodes().next()?.1.def.meta.get(ORIGIN).filter(|stored| *stored != origin)?;
    let instances = remote.nodes.values().flat_map(|node| node.instances.values());
    let present: BTreeSet<_> = instances.map(|(def, _)| Folded::of(&def.name)).collect();
    let mut lost = local.service_names().filter(|name| !present.contains(*name));
    let name = lost.find(|name| link.services.as_ref().is_none_or(|all| all.contains(*name)))?;
    Some(name.as_str().to_owned())
}

/// Removes instances before checks, because one without its critical check would seem healthy.
fn removals(local: &State, name: &Folded, remote: Option<&Node>, all: &Catalog) -> Vec<CatalogOp> {
    let covered: Vec<_> = match remote.and(all.changed.as_ref()).and_then(|it| it.get(name)) {
        Some(ids) => ids.iter().filter_map(|id| local.instance(name, id)).collect(),
        None => local.instances_on_node(name).collect(),
    };
    let mut ops = Vec::new();
    for row in &covered {
        if remote.is_none_or(|node| !node.instances.contains_key(&row.def.id)) {
            ops.push(CatalogOp::RemoveInstance { node: name.clone(), id: row.def.id.clone() });
        }
    }
    let Some(remote) = remote else {
        ops.push(CatalogOp::RemoveNode(name.clone()));
        return ops;
    };
    let checks = remote.instances.values().flat_map(|(_, checks)| checks).chain(&remote.checks);
    let kept: BTreeSet<_> = checks.map(|check| &check.def.id).collect();
    let ids = covered.iter().map(|row| &*row.def.id).chain([""]);
    for row in
        ids.flat_map(|id| local.checks_of(name, id)).filter(|row| !kept.contains(&row.def.id))
    {
        ops.push(CatalogOp::RemoveCheck { node: name.clone(), id: row.def.id.clone() });
    }
    ops
}

/// Joins groups of operations. Only a group that is larger than an entry is split.
fn batches(groups: Vec<Vec<CatalogOp>>) -> Vec<Vec<CatalogOp>> {
    let mut batches: Vec<Vec<CatalogOp>> = Vec::new();
    let mut bytes = 0;
    // Each group is freed once it is copied, so that a whole catalog is not held twice.
    for group in groups {
        for ops in group.chunks(BATCH_OPS) {
            match batches.last_mut().filter(|batch| batch.len() < BATCH_OPS && bytes < BATCH_BYTES)
            {
                Some(batch) => batch.extend_from_slice(ops),
                None => {
                    batches.push(ops.to_vec());
                    bytes = 0;
                }
            }
            bytes += postcard::serialized_size(ops).unwrap_or(BATCH_BYTES);
        }
    }
    batches
}
