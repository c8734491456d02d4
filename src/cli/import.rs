//! `remora import`: copies the data of a running etcd or Consul, and compares both sides.

mod consul;
pub(super) mod etcd;
mod report;

use super::Result;
use super::output::CommonArgs;

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    source: Source,
}

#[derive(clap::Subcommand)]
enum Source {
    /// Copy keys, leases, users and roles from etcd, with their revisions
    Etcd(etcd::Args),
    /// Copy keys, ACLs, prepared queries and the catalog from Consul
    Consul(consul::Args),
}

/// The flags of both imports.
#[derive(clap::Args)]
struct ImportArgs {
    /// Report what would be copied, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Overwrite data that the cluster already has
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) fn run(args: &Args) -> Result {
    match &args.source {
        Source::Etcd(args) => etcd::run(args),
        Source::Consul(args) => consul::run(args),
    }
}
