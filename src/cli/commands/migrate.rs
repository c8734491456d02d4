//! `remora migrate`: translates the settings of Consul, consul-template, confd and envconsul.

use std::path::PathBuf;

use crate::cli::{CliError, Result};

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Config file or directory of a Consul agent, consul-template, confd or envconsul
    #[arg(required = true)]
    path: Vec<PathBuf>,
}

/// Prints the config. The notes are in its comments and on standard error.
pub(super) fn run(args: &Args) -> Result {
    let migrated = remora_migrate::translate(&args.path).map_err(CliError::usage)?;
    for note in migrated.notes() {
        note!("{note}");
    }
    print!("{}", migrated.to_yaml());
    Ok(())
}
