//! `remora import consul`.

use super::ImportArgs;
use super::report::Report;
use crate::cli::Result;

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    import: ImportArgs,
}

pub(super) fn run(args: &Args) -> Result {
    let mut report = Report::default();
    report.differ("consul", "not implemented");
    report.finish(&args.import)
}
