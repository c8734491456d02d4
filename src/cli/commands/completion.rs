//! `remora completion` and `remora man`: shell completions and man pages, made from the commands.

use std::fs;
use std::path::PathBuf;

use anyhow::Context as _;
use clap::Command;
use clap_complete::Shell;

use crate::cli::console::output;
use crate::cli::{Result, help};

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Shell to print the completions for
    shell: Shell,
}

#[derive(clap::Args)]
pub(in crate::cli) struct ManArgs {
    /// Directory for the man pages, one file per command
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

pub(super) fn run(args: &Args) -> Result {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut public_commands(), "remora", &mut script);
    output::print_bytes(&script)
}

pub(super) fn write_man_pages(args: &ManArgs) -> Result {
    let directory = &args.directory;
    let written = fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(public_commands(), directory));
    Ok(written.with_context(|| format!("cannot write to {}", directory.display()))?)
}

/// Returns the command line without its hidden commands, which `clap_complete` would offer.
fn public_commands() -> Command {
    let all = help::command_tree();
    let public = all.get_subcommands().filter(|command| !command.is_hide_set()).cloned();
    let public: Vec<Command> = public.collect();
    Command::new("remora")
        .version(env!("CARGO_PKG_VERSION"))
        .about(all.get_about().cloned().unwrap_or_default())
        .subcommand_required(true)
        .subcommands(public)
}
