//! The flag `--check`, which turns a command's finding into the exit code of a Nagios plugin.

use anyhow::anyhow;

use remora_admin_api::Level;

use crate::cli::{CliError, Exit, Result};

const WARNING: u8 = 1;
const CRITICAL: u8 = 2;
const UNKNOWN: u8 = 3;

#[derive(clap::Args, Clone, Copy)]
pub(in crate::cli) struct CheckArgs {
    /// Exit with 0 if passing, 1 on a warning, 2 if critical, and 3 if unknown: the agent is
    /// unreachable, or ACLs may hide a problem
    #[arg(long)]
    pub(in crate::cli) check: bool,
}

/// What a command has found.
#[derive(Debug, Clone, Copy)]
pub(in crate::cli) struct Verdict {
    pub(in crate::cli) level: Level,
    /// False if ACLs may have hidden something.
    pub(in crate::cli) is_complete: bool,
}

impl Verdict {
    pub(in crate::cli) fn as_str(self) -> &'static str {
        match self.level {
            Level::Passing if !self.is_complete => "unknown",
            level => level.as_str(),
        }
    }
}

impl CheckArgs {
    /// Returns the result of the command. With `--check`, any error means that health is unknown.
    pub(in crate::cli) fn exit(self, verdict: Result<Verdict>) -> Result {
        if !self.check {
            return verdict.map(drop);
        }
        let (code, error) = match verdict {
            Err(failure) => (UNKNOWN, failure.error),
            Ok(verdict) => match verdict.level {
                Level::Passing if verdict.is_complete => return Ok(()),
                Level::Passing => {
                    (UNKNOWN, anyhow!("the status is unknown: ACLs may hide a problem"))
                }
                Level::Warning => (WARNING, anyhow!("the status is warning")),
                Level::Critical => (CRITICAL, anyhow!("the status is critical")),
            },
        };
        Err(CliError { exit: Exit::Command(code), error })
    }
}
