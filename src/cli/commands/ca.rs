//! `remora ca`: prints the CA certificate that clients of the servers' API trust.

use crate::cli::Result;
use crate::cli::connection::ApiArgs;
use crate::cli::console::output;

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    #[command(flatten)]
    api: ApiArgs,
}

pub(super) async fn run(args: &Args) -> Result {
    output::print_bytes(&args.api.open()?.api_authority().await?)
}
