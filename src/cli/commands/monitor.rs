//! `remora monitor`: prints the agent's log as it is written.

use std::io::{self, Write as _};

use anyhow::anyhow;

use crate::cli::Result;
use crate::cli::console::output::CommonArgs;

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Minimum level of the lines, independent of the agent's own log level
    #[arg(long, value_name = "LEVEL", default_value = "info")]
    #[arg(value_parser = ["trace", "debug", "info", "warn", "error"])]
    log_level: String,
    /// Start with the last 200 lines of level info and above
    #[arg(long)]
    recent: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) async fn run(args: &Args) -> Result {
    let api = args.common.api.open()?;
    let mut lines = api.monitor(&args.log_level, args.common.output.json, args.recent).await?;
    let mut out = io::stdout();
    while let Some(line) = lines.next_line().await? {
        match out.write_all(&line).and_then(|()| out.flush()) {
            // The reader has closed the pipe, as in `remora monitor | head`.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
            written => written?,
        }
    }
    Err(anyhow!("the log stream ended: the agent is stopping or has restarted").into())
}
