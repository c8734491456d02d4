//! `remora revoke`: removes an agent from the cluster.

use remora_text::printable;

use crate::cli::Result;
use crate::cli::console::output::CommonArgs;

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Name or ID of the agent
    node: String,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) async fn run(args: &Args) -> Result {
    let response = args.common.api.open()?.revoke(&args.node).await?;
    let revoked = response.revoked;
    let node = printable(&args.node);
    args.common.output.print(
        &response,
        &format!(
            "revoked {node} (id {revoked}); it can rejoin while its join token is valid: see \
         `remora join-token list`"
        ),
    )
}
