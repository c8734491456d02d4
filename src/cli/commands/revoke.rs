//! `remora revoke`: removes an agent from the cluster.

use remora_text::printable;

use crate::cli::Result;
use crate::cli::console::output::CommonArgs;

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Name or ID of the agent
    node: String,
    /// Let a revoked agent or a removed server of this name join again
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) async fn run(args: &Args) -> Result {
    let api = args.common.api.open()?;
    let node = printable(&args.node);
    if args.undo {
        api.undo_revoke(&args.node).await?;
        let response = serde_json::json!({ "readmitted": args.node });
        return args.common.output.print(&response, &format!("{node} may join again"));
    }
    let response = api.revoke(&args.node).await?;
    warn_unless_excluded(response.excluded);
    let hint =
        "if its host is compromised, also retire its join token: see `remora join-token list`";
    let report = format!("revoked {node} (id {}); {hint}", response.revoked);
    args.common.output.print(&response, &report)
}

pub(super) fn warn_unless_excluded(is_excluded: bool) {
    if !is_excluded {
        note!(
            "remora: warning: until all agents are upgraded, it can join again while it has a valid join token"
        );
    }
}
