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

use super::report::Report;
use crate::usage;
use follow::Follower;
use origins::Origins;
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
    pub no_acls: bool,
    pub only_acls: bool,
    /// Also mirrors the nodes of Consul's agents, and copies changes until stopped.
    pub follow: bool,
    /// The file in which the import records what it has copied.
    pub state: &'a Path,
}

pub async fn import(args: &Options<'_>, consul: &Consul, target: &Target<'_>) -> Result<Report> {
    let mut report = Report::default();
    let mut obstacles = Obstacles::default();
    target.console.note(&format!("reading Consul at {}", consul.label));
    let (agent, _) = consul.get::<Value>("/v1/agent/self").await?;
    if *field(&agent, "/Config/NodeID") == target.node_id {
        return Err(usage("--from and --http-addr are the same agent"));
    }
    let scope = acl::check_access(consul, target, &agent, args.no_acls, &mut report).await?;
    let identity = target.identity().await?;
    let mut origins = Origins::load(args.state, &identity.cluster)?;
    let follower = Follower::new(args, consul, target, identity)?;
    if let Some(follower) = &follower
        && let Some(checkpoint) = follower.earlier_run()?
    {
        if !args.dry_run {
            follower
                .run(checkpoint, &scope, &acl::Rejections::new(), &mut origins, &mut report)
                .await?;
        }
        return Ok(report);
    }
    let force = args.force;
    if args.only_acls {
        let acls =
            acl::plan(consul, target, &scope, args, &mut origins, &mut obstacles, &mut report)
                .await?;
        obstacles.check(force)?;
        if !args.dry_run {
            origins.save()?;
            let rejections = acl::apply(target, &acls).await?;
            acl::compare(consul, target, &scope, &rejections, &origins, &mut report).await?;
        }
        report.note("Keys and the catalog were neither copied nor compared.");
        return Ok(report);
    }
    let keys =
        keys::plan(consul, target, args.prune, &mut origins, &mut obstacles, &mut report).await?;
    let acls =
        acl::plan(consul, target, &scope, args, &mut origins, &mut obstacles, &mut report).await?;
    let mirrors = follower.is_some();
    let nodes = catalog::plan(consul, target, mirrors, &mut obstacles, &mut report).await?;
    left_out::list(consul, &agent, &mut report).await?;
    obstacles.check(force)?;
    if args.dry_run {
        return Ok(report);
    }

    origins.save()?;
    // ACLs first, so that no key is ever less protected than in Consul.
    target.console.note("copying");
    let rejections = acl::apply(target, &acls).await?;
    keys::apply(target, &keys.changes).await?;
    catalog::apply(target, &nodes, &mut report).await?;
    let checkpoint = follower.as_ref().map(|it| it.record(&keys, nodes)).transpose()?;
    drop(keys);

    target.console.note("comparing both sides");
    if let Some((follower, checkpoint)) = follower.zip(checkpoint) {
        // The end may be days away.
        let mut interim = Report::default();
        acl::compare(consul, target, &scope, &rejections, &origins, &mut interim).await?;
        for section in report.findings().into_iter().chain(interim.findings()).chain(report.notes())
        {
            target.console.note(&section);
        }
        follower.run(checkpoint, &scope, &rejections, &mut origins, &mut report).await?;
    } else {
        acl::compare(consul, target, &scope, &rejections, &origins, &mut report).await?;
        keys::compare(consul, target, args.prune, &origins, &mut report).await?;
        catalog::compare(consul, target, &mut report).await?;
    }
    Ok(report)
}
