//! `remora revoke`: removes an agent from the cluster.

use serde::Deserialize;
use serde_json::Value;

use remora_text::printable;

use super::Result;
use super::api::escape;
use super::output::{self, CommonArgs};

#[derive(clap::Args)]
pub(super) struct Args {
    /// Name or ID of the agent
    node: String,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Deserialize)]
struct RevokeResponse {
    revoked: u64,
}

pub(super) fn run(args: &Args) -> Result {
    let path = format!("/admin/revoke/{}", escape(&args.node));
    let reply = args.common.api.open()?.post(&path, Vec::new())?.success()?;
    if args.common.output.json {
        return output::print_json(&reply.json::<Value>()?);
    }
    let RevokeResponse { revoked } = reply.json()?;
    let node = printable(&args.node);
    output::print(&format!(
        "revoked {node} (id {revoked}); it can rejoin while its join token is valid: see \
         `remora join-token list`"
    ))
}
