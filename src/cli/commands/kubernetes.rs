//! `remora kubernetes`: the hooks of the Helm chart.

mod login;
mod secrets;

use remora_kubernetes::parse_name;

use crate::cli::Result;

#[derive(clap::Subcommand)]
pub(in crate::cli) enum Command {
    /// Create the missing Secrets of a cluster in this pod's namespace; never changes one
    Secrets(secrets::Args),
    /// Set which service accounts may join as sidecars, and which keys they may read
    Login(Box<login::Args>),
}

pub(super) async fn run(command: &Command) -> Result {
    match command {
        Command::Secrets(args) => secrets::run(args).await,
        Command::Login(args) => login::run(args).await,
    }
}

fn parse_qualified_name(text: &str) -> std::result::Result<(String, String), &'static str> {
    let (namespace, name) = text.split_once('/').ok_or("expected NAMESPACE/NAME")?;
    Ok((parse_name(namespace)?, parse_name(name)?))
}
