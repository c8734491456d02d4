//! Handles termination signals, for commands that have to clean up before they exit.

use anyhow::anyhow;
use tokio::signal::unix::{SignalKind, signal};

use remora_lifecycle::{Signal, process};

use crate::cli::{CliError, Exit};

/// Listeners for SIGINT, SIGTERM and SIGHUP.
pub(in crate::cli) struct Signals {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
    hang_up: tokio::signal::unix::Signal,
}

impl Signals {
    pub(in crate::cli) fn listen() -> std::io::Result<Signals> {
        Ok(Signals {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hang_up: signal(SignalKind::hangup())?,
        })
    }

    pub(in crate::cli) async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.interrupt.recv() => Signal::INT,
            _ = self.terminate.recv() => Signal::TERM,
            _ = self.hang_up.recv() => Signal::HUP,
        }
    }
}

/// Returns the failure of an interrupted command. Its exit code is 128 plus the signal, as in
/// shells.
pub(in crate::cli) fn interrupted(signal: Signal, during: &str) -> CliError {
    let exit = Exit::Command(process::exit_code_of(signal));
    CliError { exit, error: anyhow!("interrupted while {during}") }
}
