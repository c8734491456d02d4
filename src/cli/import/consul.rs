//! `remora import consul`: plans every kind of data, then writes, then compares both sides.

mod acl;
mod client;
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
    import: ImportArgs,
    #[command(flatten)]
    source: SourceArgs,
}

pub(super) fn run(args: &Args) -> Result {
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
    let force = args.import.force;
    let scope = acl::check_access(consul, target, &agent, args.no_acls, &mut report).await?;
    let keys = keys::plan(consul, target, args.prune, &mut obstacles, &mut report).await?;
    let acls = acl::plan(consul, target, &scope, force, &mut obstacles, &mut report).await?;
    left_out::list(consul, &agent, &mut report).await?;
    obstacles.check(force)?;
    if args.import.dry_run {
        return Ok(report);
    }

    // ACLs first, so that no key is ever less protected than in Consul.
    note!("copying");
    let rejections = acl::apply(target, &acls).await?;
    keys::apply(target, &keys.changes).await?;
    drop(keys);

    note!("comparing both sides");
    acl::compare(consul, target, &scope, &rejections, &mut report).await?;
    keys::compare(consul, target, args.prune, &mut report).await?;
    Ok(report)
}
