//! `remora revoke`: removes an agent from the cluster.

use remora_text::printable;

use crate::cli::Result;
use crate::cli::console::output::{self, CommonArgs};

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Name or ID of the agent. A name is excluded even if no agent has it
    #[arg(required_unless_present = "list")]
    node: Option<String>,
    /// Let a revoked agent or a removed server of this name join again
    #[arg(long)]
    undo: bool,
    /// List the excluded names
    #[arg(long, conflicts_with_all = ["node", "undo"])]
    list: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) async fn run(args: &Args) -> Result {
    let Some(name) = args.node.as_ref().filter(|_| !args.list) else {
        return list(&args.common).await;
    };
    let api = args.common.api.open()?;
    let node = printable(name);
    if args.undo {
        api.undo_revoke(name).await?;
        let response = serde_json::json!({ "readmitted": name });
        return args.common.output.print(&response, &format!("{node} may join again"));
    }
    let response = api.revoke(name).await?;
    warn_unless_excluded(response.excluded);
    let hint =
        "if its host is compromised, also retire its join token: see `remora join-token list`";
    let report = match response.revoked {
        0 => format!("no agent is called {node}, so none was removed; the name is now excluded"),
        id => format!("revoked {node} (id {id}); {hint}"),
    };
    args.common.output.print(&response, &report)
}

async fn list(common: &CommonArgs) -> Result {
    let exclusions = common.api.open()?.exclusions().await?;
    let rows = exclusions.iter().map(|row| {
        let status = if row.member { "joined again" } else { "excluded" };
        [row.name.clone(), status.to_owned()]
    });
    common.output.print(&exclusions, &output::table(["NAME", "STATUS"], rows.collect()))
}

pub(super) fn warn_unless_excluded(is_excluded: bool) {
    if !is_excluded {
        note!(
            "remora: warning: until all agents are upgraded, it can join again while it has a valid join token"
        );
    }
}
