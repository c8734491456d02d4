//! `remora revoke`: removes an agent from the cluster.

use anyhow::anyhow;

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
    /// Succeed although the host's join token still admits it under another name
    #[arg(long, conflicts_with = "undo")]
    keep_token: bool,
    /// List the excluded names
    #[arg(long, conflicts_with_all = ["node", "undo", "keep_token"])]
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
    let report = match response.revoked {
        0 => format!("no agent is called {node}, so none was removed; the name is now excluded"),
        id => format!("revoked {node} (id {id})"),
    };
    args.common.output.print(&response, &report)?;
    // The token is not retired here: the other hosts of an app may need it to start.
    match response.join_token.as_ref().filter(|_| !args.keep_token) {
        Some(token) => Err(anyhow!(
            "{node} is revoked, but its host can join under another name, with the join token {token}. \
             Give other hosts that use it a new one, and run `remora join-token retire {token}`. For a \
             host that is trusted or destroyed, --keep-token makes this command succeed"
        )
        .into()),
        None => Ok(()),
    }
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
