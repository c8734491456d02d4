//! `remora import consul`.

mod source;

use std::path::PathBuf;

use serde_json::json;

use remora_import::Console;
use remora_import::consul::{self, Options, Target};
use remora_text::printable;

use super::ImportArgs;
use crate::cli::Result;
use source::SourceArgs;

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Delete the keys that Consul does not have, and the imported ACLs and queries that it has
    /// deleted
    #[arg(long, requires = "force")]
    prune: bool,
    /// Overwrite the tokens of prepared queries, and copy ACLs without the record of an earlier import,
    /// although that may undo revocations
    #[arg(long)]
    with_access: bool,
    /// Copy no policies, roles, tokens, auth methods or binding rules
    #[arg(long)]
    no_acls: bool,
    /// Copy only ACLs and prepared queries, and leave keys and the catalog as they are
    #[arg(long, conflicts_with_all = ["follow", "remove_mirror", "roll_back"])]
    only_acls: bool,
    /// Also mirror the nodes of Consul's agents, and copy all changes until stopped
    #[arg(long, conflicts_with = "roll_back")]
    follow: bool,
    /// File in which --follow records what it has copied, so that it continues after a restart.
    /// Every import records in FILE.origins what came from Consul
    #[arg(long, value_name = "FILE", default_value = "remora-import.state")]
    state: PathBuf,
    /// Remove the nodes and instances that --follow has mirrored, and copy nothing
    #[arg(long, conflicts_with_all = ["follow", "roll_back"])]
    remove_mirror: bool,
    #[command(flatten)]
    import: ImportArgs,
    #[command(flatten)]
    source: SourceArgs,
}

pub(super) async fn run(args: &Args, console: &dyn Console) -> Result {
    let ImportArgs { dry_run, force, roll_back, ref common, .. } = args.import;
    if args.remove_mirror {
        let target = Target::connect(common.api.open_beside_consul()?, console).await?;
        let names = consul::remove_mirror(&target, dry_run).await?;
        let verb = if dry_run { "Would remove" } else { "Removed" };
        let lines: Vec<_> =
            names.iter().map(|name| format!("{verb} {}", printable(name))).collect();
        let text = if lines.is_empty() { "Nothing is mirrored." } else { &lines.join("\n") };
        return common.output.print(&json!({ "removed": names }), text);
    }
    let source = args.source.open(&common.api)?;
    let target = Target::connect(common.api.open_beside_consul()?, console).await?;
    let Args { prune, with_access, no_acls, only_acls, follow, ref state, .. } = *args;
    let options = Options { dry_run, force, prune, with_access, no_acls, only_acls, follow, state };
    if roll_back {
        return args.import.finish(consul::roll_back(&options, &source, &target).await?);
    }
    args.import.finish(consul::import(&options, &source, &target).await?)
}
