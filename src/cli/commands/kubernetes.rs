//! `remora kubernetes`: the steps of the Helm chart that need the API server.

mod secrets;

use crate::cli::Result;

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Create the missing Secrets of a cluster in this pod's namespace; never changes one
    Secrets(secrets::Args),
}

pub(super) async fn run(args: &Args) -> Result {
    match &args.command {
        Command::Secrets(args) => secrets::run(args).await,
    }
}
