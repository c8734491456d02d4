//! Reports a termination signal, for commands that have to clean up before they exit.

use anyhow::anyhow;

use remora_lifecycle::{Signal, process};

use crate::cli::{CliError, Exit};

/// Returns the failure of an interrupted command. Its exit code is 128 plus the signal, as in
/// shells.
pub(in crate::cli) fn interrupted(signal: Signal, during: &str) -> CliError {
    let exit = Exit::Command(process::exit_code_of(signal));
    CliError { exit, error: anyhow!("interrupted while {during}") }
}
