//! `remora import consul`: plans every kind of data, then writes, then compares both sides.

mod acl;
mod catalog;
mod client;
mod follow;
mod items;
mod keys;
mod left_out;
mod target;

use anyhow::anyhow;
use serde_json::Value;

use super::ImportArgs;
use super::report::Report;
use crate::cli::{CliError, Result};
use client::{Consul, SourceArgs};
use follow::{FollowArgs, Follower};
use target::{Obstacles, Target, field};

#[derive(clap::Args)]
pub(super) struct Args {
    /// Delete the keys that Consul does not have
    #[arg(long, requires = "force")]
    prune: bool,
    /// Copy no policies, roles, tokens, auth methods or binding rules
    #[arg(long)]
    no_acls: bool,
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
    let follower = Follower::new(&args.following, consul, target).await?;
    if let Some(follower) = &follower
        && let Some(checkpoint) = follower.earlier_run()?
    {
        if !args.import.dry_run {
            follower.run(checkpoint, &mut report).await?;
        }
        return Ok(report);
    }
    let force = args.import.force;
    let scope = acl::check_access(consul, target, &agent, args.no_acls, &mut report).await?;
    let keys = keys::plan(consul, target, args.prune, &mut obstacles, &mut report).await?;
    let acls = acl::plan(consul, target, &scope, force, &mut obstacles, &mut report).await?;
    let mirrors = follower.is_some();
    let nodes = catalog::plan(consul, target, mirrors, &mut obstacles, &mut report).await?;
    left_out::list(consul, &agent, &mut report).await?;
    obstacles.check(force)?;
    if args.import.dry_run {
        return Ok(report);
    }

    // ACLs first, so that no key is ever less protected than in Consul.
    note!("copying");
    let rejections = acl::apply(target, &acls).await?;
    keys::apply(target, &keys.changes).await?;
    catalog::apply(target, &nodes, &mut report).await?;
    let checkpoint = follower.as_ref().map(|it| it.record(&keys.source, nodes)).transpose()?;
    drop(keys);

    note!("comparing both sides");
    acl::compare(consul, target, &scope, &rejections, &mut report).await?;
    if let Some((follower, checkpoint)) = follower.zip(checkpoint) {
        // The end may be days away.
        for section in report.findings() {
            note!("{section}");
        }
        follower.run(checkpoint, &mut report).await?;
    } else {
        keys::compare(consul, target, args.prune, &mut report).await?;
        catalog::compare(consul, target, &mut report).await?;
    }
    Ok(report)
}
