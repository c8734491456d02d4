//! Imports from Consul: plans every kind of data, then writes, then compares both sides.

mod acl;
mod catalog;
mod client;
mod follow;
mod items;
mod keys;
mod left_out;
mod origins;
mod state_file;
mod target;

use std::path::Path;

use anyhow::Result;
use serde_json::Value;

use remora_client::Client;

use super::report::{Report, omitted};
use crate::usage;
use follow::Follower;
use origins::{Baseline, Origins, read_servers};
use target::{Obstacles, field};

pub use catalog::remove_mirror;
pub use client::{Connection, Consul};
pub use target::Target;

pub struct Options<'a> {
    pub dry_run: bool,
    /// Overwrites what the cluster already has.
    pub force: bool,
    /// Deletes what Consul does not have.
    pub prune: bool,
    /// Accepts writes that may undo a revocation: the tokens of prepared queries, and ACL objects
    /// without the record of the earlier import.
    pub with_access: bool,
    pub no_acls: bool,
    pub only_acls: bool,
    /// Also mirrors the nodes of Consul's agents, and copies changes until stopped.
    pub follow: bool,
    /// The file in which the import records what it has copied.
    pub state: &'a Path,
}

/// Returns whether Remora's anonymous token has any policy, role or identity.
pub(crate) async fn has_anonymous_rights(api: &Client) -> Result<bool> {
    let token = api.object(items::Kind::Token, items::ANONYMOUS).await?;
    Ok(!items::LINKS.iter().filter_map(|list| token.get(*list)).all(items::is_blank))
}

/// Returns Consul's `/v1/agent/self`, and what can be copied from it.
async fn inspect(
    args: &Options<'_>,
    consul: &Consul,
    target: &Target<'_>,
    report: &mut Report,
) -> Result<(Value, acl::Scope)> {
    target.console.note(&format!("reading Consul at {}", consul.label));
    let (agent, _) = consul.get::<Value>("/v1/agent/self").await?;
    if *field(&agent, "/Config/NodeID") == target.node_id {
        return Err(usage("--from and --http-addr are the same agent"));
    }
    let scope = acl::check_access(consul, target, &agent, args.no_acls, report).await?;
    Ok((agent, scope))
}

/// Makes Consul's keys equal to Remora's.
pub async fn roll_back(args: &Options<'_>, consul: &Consul, target: &Target<'_>) -> Result<Report> {
    let (_, scope) = inspect(args, consul, target, &mut Report::default()).await?;
    let status = target.status().await?;
    let mut origins = Origins::load(args.state, &status.cluster_id)?;
    if let Some(baseline) = &origins.baseline
        && (baseline.history != status.history_id || !baseline.is_of(consul).await?)
    {
        origins.baseline = None;
    }
    if origins.baseline.is_none() && !args.force {
        return Err(usage(
            "no complete import of keys from this Consul is recorded (see --state), or Remora was \
             restored since; --force replaces Consul's keys anyway",
        ));
    }
    let mut report = Report::default();
    acl::report_not_rolled_back(consul, target, &scope, &origins, &mut report).await?;
    keys::roll_back(consul, target, args, &mut origins, &mut report).await?;
    report.note("The catalog is not copied: register what has no Consul agent again.");
    Ok(report)
}

pub async fn import(args: &Options<'_>, consul: &Consul, target: &Target<'_>) -> Result<Report> {
    let mut report = Report::default();
    let mut obstacles = Obstacles::default();
    let (agent, scope) = inspect(args, consul, target, &mut report).await?;
    acl::report_lost_access(consul, target, &agent, &scope, &mut report).await?;
    state_file::check_writable(args.state)?;
    let status = target.status().await?;
    let mut origins = Origins::load(args.state, &status.cluster_id)?;
    let history = status.history_id.clone();
    let follower = Follower::new(args, consul, target, &agent, status);
    if let Some(follower) = &follower
        && let Some(checkpoint) = follower.earlier_run()?
    {
        if args.dry_run {
            follower.audit(&scope, &origins, &mut report).await;
        } else {
            follower.run(checkpoint, &scope, &mut origins, &mut report).await?;
        }
        return Ok(report);
    }
    let mode = acl::Mode::Import(args);
    // This copy accepts Consul as it is now, also after a restore.
    origins.acl_index = 0;
    if args.only_acls {
        let acls =
            acl::plan(consul, target, &scope, mode, &mut origins, &mut obstacles, &mut report)
                .await?;
        obstacles.check(args.force)?;
        if !args.dry_run {
            let rejections = acl::apply(target, &acls, &mut origins).await?;
            acl::compare(consul, target, &scope, &rejections, &origins, &mut report).await?;
        }
        report.omit(omitted::EXCLUDED, "keys and the catalog", "--only-acls was given");
        return Ok(report);
    }
    let keys =
        keys::plan(consul, target, args.prune, &mut origins, &mut obstacles, &mut report).await?;
    let acls =
        acl::plan(consul, target, &scope, mode, &mut origins, &mut obstacles, &mut report).await?;
    let mirrors = follower.is_some();
    let nodes = catalog::plan(consul, target, mirrors, &mut obstacles, &mut report).await?;
    left_out::list(consul, &agent, &mut report).await?;
    obstacles.check(args.force)?;
    if args.dry_run {
        return Ok(report);
    }

    // ACLs first, so that no key is ever less protected than in Consul.
    target.console.note("copying");
    let rejections = acl::apply(target, &acls, &mut origins).await?;
    keys::apply(target, &keys.changes).await?;
    let digests = follow::digests(&keys.source.keys);
    // Unknown servers must not stop the import halfway. A rollback then needs `--force`.
    let servers = read_servers(consul).await.unwrap_or_default();
    origins.baseline = Some(Baseline { history, digests, servers });
    origins.save()?;
    catalog::apply(target, &nodes, &mut report).await?;
    let checkpoint = follower.as_ref().map(|it| it.record(&keys, nodes)).transpose()?;
    drop(keys);

    target.console.note("comparing both sides");
    if let Some((follower, checkpoint)) = follower.zip(checkpoint) {
        // The end may be days away.
        for section in report.findings().into_iter().chain(report.notes()) {
            target.console.note(&section);
        }
        follower.run(checkpoint, &scope, &mut origins, &mut report).await?;
    } else {
        acl::compare(consul, target, &scope, &rejections, &origins, &mut report).await?;
        keys::compare(consul, target, args.prune, &origins, &mut report).await?;
        catalog::compare(consul, target, &mut report).await?;
    }
    Ok(report)
}
