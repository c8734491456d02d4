//! `remora import consul`: plans every kind of data, then writes, then compares both sides.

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

use anyhow::anyhow;
use serde_json::Value;

use super::ImportArgs;
use super::report::Report;
use crate::cli::{CliError, Result};
use client::{Consul, SourceArgs};
use follow::{FollowArgs, Follower};
use origins::Origins;
use target::{Obstacles, Target, field};

#[derive(clap::Args)]
pub(super) struct Args {
    /// Delete the keys that Consul does not have, and the imported ACLs and queries that it has
    /// deleted
    #[arg(long, requires = "force")]
    prune: bool,
    /// Copy no policies, roles, tokens, auth methods or binding rules
    #[arg(long)]
    no_acls: bool,
    /// Copy only ACLs and prepared queries, and leave keys and the catalog as they are
    #[arg(long, conflicts_with_all = ["follow", "remove_mirror"])]
    only_acls: bool,
    #[command(flatten)]
    following: FollowArgs,
    #[command(flatten)]
    import: ImportArgs,
    #[command(flatten)]
    source: SourceArgs,
}

pub(super) fn run(args: &Args) -> Result {
    if args.following.remove_mirror {
        let target = Target::connect(args.import.common.api.open_beside_consul()?)?;
        let removal = catalog::remove_mirror(&target, &args.import);
        return target.api.block_on(removal);
    }
    let consul = args.source.open()?;
    let target = Target::connect(args.import.common.api.open_beside_consul()?)?;
    target.api.block_on(import(args, &consul, &target))?.finish(&args.import)
}

async fn import(args: &Args, consul: &Consul, target: &Target) -> Result<Report> {
    let mut report = Report::default();
    let mut obstacles = Obstacles::default();
    note!("reading Consul at {}", consul.label);
    let (agent, _) = consul.get::<Value>("/v1/agent/self").await?;
    if *field(&agent, "/Config/NodeID") == target.node_id {
        return Err(CliError::usage(anyhow!("--from and --http-addr are the same agent")));
    }
    let scope = acl::check_access(consul, target, &agent, args.no_acls, &mut report).await?;
    let identity = target.identity().await?;
    let mut origins = Origins::load(&args.following.state, &identity.cluster)?;
    let follower = Follower::new(&args.following, consul, target, identity)?;
    if let Some(follower) = &follower
        && let Some(checkpoint) = follower.earlier_run()?
    {
        if !args.import.dry_run {
            follower
                .run(checkpoint, &scope, &acl::Rejections::new(), &mut origins, &mut report)
                .await?;
        }
        return Ok(report);
    }
    let force = args.import.force;
    if args.only_acls {
        let acls =
            acl::plan(consul, target, &scope, args, &mut origins, &mut obstacles, &mut report)
                .await?;
        obstacles.check(force)?;
        if !args.import.dry_run {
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
    if args.import.dry_run {
        return Ok(report);
    }

    origins.save()?;
    // ACLs first, so that no key is ever less protected than in Consul.
    note!("copying");
    let rejections = acl::apply(target, &acls).await?;
    keys::apply(target, &keys.changes).await?;
    catalog::apply(target, &nodes, &mut report).await?;
    let checkpoint = follower.as_ref().map(|it| it.record(&keys, nodes)).transpose()?;
    drop(keys);

    note!("comparing both sides");
    if let Some((follower, checkpoint)) = follower.zip(checkpoint) {
        // The end may be days away.
        let mut interim = Report::default();
        acl::compare(consul, target, &scope, &rejections, &origins, &mut interim).await?;
        for section in report.findings().into_iter().chain(interim.findings()).chain(report.notes())
        {
            note!("{section}");
        }
        follower.run(checkpoint, &scope, &rejections, &mut origins, &mut report).await?;
    } else {
        acl::compare(consul, target, &scope, &rejections, &origins, &mut report).await?;
        keys::compare(consul, target, args.prune, &origins, &mut report).await?;
        catalog::compare(consul, target, &mut report).await?;
    }
    Ok(report)
}
