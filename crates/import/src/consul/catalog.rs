//! Copies external nodes, and mirrors the nodes of Consul's agents.

mod diff;
mod read;
mod rows;
mod takeovers;
mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use anyhow::{Result, anyhow};

use remora_consul::Rehearsal;
use remora_state::MIRRORED;
use remora_text::printable;

use super::client::Consul;
use super::target::{Obstacles, Target};
use crate::report::Report;
use diff::{Diff, Overwrite};
use read::Nodes;

pub(super) use read::{NO_NODES, Source, read_names, read_source};
pub(super) use takeovers::Takeovers;
pub(super) use write::Failure;

/// The services of instances, by node (in lower case) and instance id. The empty id has the
/// node's name as Consul writes it, which its ACL rules match.
pub(super) type Inventory = BTreeMap<String, BTreeMap<String, String>>;

fn inventory(nodes: &Nodes) -> Inventory {
    let services = |node: &rows::Node| {
        let imported = node.instances.iter().filter(|(_, instance)| instance.row.mark().is_some());
        let services = imported.map(|(id, it)| (id.clone(), it.row.text("Service").to_owned()));
        services.chain([(String::new(), node.name().to_owned())]).collect()
    };
    nodes.iter().map(|(name, node)| (name.clone(), services(node))).collect()
}

fn contains(inventory: &Inventory, node: &str, id: &str) -> bool {
    inventory.get(node).is_some_and(|instances| instances.contains_key(id))
}

pub(super) fn merge(inventory: &mut Inventory, more: Inventory) {
    for (node, instances) in more {
        inventory.entry(node).or_default().extend(instances);
    }
}

/// Compares Consul's nodes with Remora's, and removes nothing.
fn diff_nodes(source: &Nodes, present: &Nodes, overwrite: Overwrite) -> Diff {
    let mut diff = Diff::default();
    for (name, node) in source {
        diff.add(Some(node), present.get(name), overwrite, |_| false);
    }
    diff
}

pub(super) struct Plan {
    diff: Diff,
    /// What will have been imported, and what an earlier follower has left.
    pub(super) inventory: Inventory,
}

/// Plans the copy, which removes nothing. `mirrors` includes the nodes of Consul's agents.
pub(super) async fn plan(
    consul: &Consul,
    target: &Target<'_>,
    mirrors: bool,
    obstacles: &mut Obstacles,
    report: &mut Report,
) -> Result<Plan> {
    let source = read_source(consul, mirrors).await?;
    for (name, node) in &source.nodes {
        if let Err(error) = node.check_limits(target.feature_level) {
            obstacles.refusals.push(format!("node {name}: {error}"));
        }
    }
    let present = read::read_all(target).await?;
    obstacles.conflicts.extend(diff_nodes(&source.nodes, &present, Overwrite::Mirrored).conflicts);
    let diff = diff_nodes(&source.nodes, &present, Overwrite::All);
    report.tally("nodes and instances", diff.writes.len(), diff.unchanged);
    source.report_omissions(report);
    for write in &diff.writes {
        let body = serde_json::to_vec(&write.ops)?;
        let too_large =
            (body.len() > target.settings.max_txn).then(|| "raise `limits.txn`".to_owned());
        let refusal = too_large.or_else(|| Rehearsal::check_transaction(&body).err());
        obstacles.refusals.extend(refusal.map(|why| format!("{}: {why}", write.name)));
    }
    for name in &diff.moved {
        report.skip(name, "a Remora agent has registered the node or the instance");
    }
    let mut known = inventory(&mirrored_part(present));
    merge(&mut known, source.inventory());
    Ok(Plan { diff, inventory: known })
}

/// Returns the nodes that are mirrored or have mirrored instances.
fn mirrored_part(mut nodes: Nodes) -> Nodes {
    nodes.retain(|_, node| {
        let mut subjects = node.instances.values().chain([&node.own]);
        subjects.any(|subject| subject.row.mark() == Some(MIRRORED))
    });
    nodes
}

pub(super) async fn apply(target: &Target<'_>, plan: &Plan, report: &mut Report) -> Result<()> {
    // What has changed in the meantime is left to the comparison.
    for Failure { name, refusal } in write::apply(target, &plan.diff.writes).await? {
        if let Some(refusal) = refusal {
            report.differ(name, format!("Remora refuses it: {refusal}"));
        }
    }
    Ok(())
}

/// Reads both sides again, and reports the nodes and instances that differ.
pub(super) async fn compare(
    consul: &Consul,
    target: &Target<'_>,
    report: &mut Report,
) -> Result<()> {
    let source = read_source(consul, false).await?;
    let present = read::read_nodes(target, source.nodes.keys()).await?;
    for write in diff_nodes(&source.nodes, &present, Overwrite::All).writes {
        report.differ(write.name, "it differs in Remora; --follow copies later changes");
    }
    Ok(())
}

impl Source {
    pub(super) fn inventory(&self) -> Inventory {
        inventory(&self.nodes)
    }
}

/// Makes Remora's nodes match `source`, and removes what is `removable` and gone from there. With
/// `previous`, a source that was copied completely, only the nodes that differ from it are compared.
/// `save` gets the takeovers before and after the writes.
pub(super) async fn synchronize(
    target: &Target<'_>,
    source: &Source,
    previous: Option<&Source>,
    removable: &Inventory,
    takeovers: Takeovers,
    save: impl Fn(&Takeovers) -> Result<()>,
) -> Result<Vec<Failure>> {
    let mut names: BTreeSet<&String> = source.nodes.keys().chain(removable.keys()).collect();
    if let Some(previous) = previous {
        names.retain(|name| previous.nodes.get(*name) != source.nodes.get(*name));
    }
    let present = read::read_nodes(target, names.iter().copied()).await?;
    // After the nodes, so that what a restore has just removed does not pass for deregistered.
    let history = target.status().await?.history_id;
    let now = SystemTime::now();
    let mut diff = Diff { takeovers, ..Diff::default() };
    names.retain(|name| {
        let (source, present, count) =
            (source.nodes.get(*name), present.get(*name), diff.writes.len());
        diff.takeovers.observe(name, source, present, &history, now);
        diff.add(source, present, Overwrite::Imported, |id| contains(removable, name, id));
        diff.writes.len() > count
    });
    save(&diff.takeovers)?;
    let mut failures = write::apply(target, &diff.writes).await?;
    let written = read::read_nodes(target, names.iter().copied()).await?;
    for name in names {
        diff.takeovers.observe(name, source.nodes.get(name), written.get(name), &history, now);
    }
    save(&diff.takeovers)?;
    failures.extend(diff.conflicts.drain(..).map(|name| Failure {
        name,
        refusal: Some("a client has registered it with other content".to_owned()),
    }));
    failures.extend(diff.stranded.iter().map(|node| Failure {
        name: format!("node {node}"),
        refusal: Some(format!(
            "it is up in Consul, but its Remora agent is down, so its services get no traffic. \
             Start that agent, or mirror the node again: remora force-leave {node}"
        )),
    }));
    Ok(failures)
}

/// Removes all mirrored nodes and instances, and returns their names. Copies of external nodes stay.
pub async fn remove_mirror(target: &Target<'_>, dry_run: bool) -> Result<Vec<String>> {
    let present = mirrored_part(read::read_all(target).await?);
    let mut diff = Diff::default();
    present.values().for_each(|node| diff.add(None, Some(node), Overwrite::Mirrored, |_| true));
    if !dry_run && let Some(failure) = write::apply(target, &diff.writes).await?.first() {
        let why = printable(&format!("{}: {}", failure.name, failure.reason()));
        return Err(anyhow!("cannot remove {why}; stop the importer, and try again"));
    }
    if !dry_run {
        // It exists only if the importer was killed.
        let _ = target.api.deregister_service(super::follow::progress::SERVICE).await;
    }
    Ok(diff.writes.into_iter().map(|write| write.name).collect())
}
