//! Runs the command of a watch for one change.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write as _};
use std::thread;
use std::time::Duration;

use anyhow::anyhow;

use remora_lifecycle::Signal;
use remora_lifecycle::process::{self, Command, Scope, Stop, TerminalAccess, Tree};

use super::{CliError, Exit, Result, exit_result};

/// How the command is stopped if a signal ends the watch first.
const STOP: Stop = Stop { signal: Signal::TERM, scope: Scope::Tree, grace: Duration::from_secs(8) };

/// Runs `argv` with further variables and with `input`, and blocks until it has exited. What it
/// leaves running stays, as after a reload.
pub(super) fn run(argv: &[String], variables: &[(&str, OsString)], input: &[u8]) -> Result {
    let mut command = callers_command(argv, STOP);
    command.variables.extend(variables.iter().map(|(name, value)| (name.into(), value.clone())));
    command.keeps_grace_period = true;
    let (reader, mut writer) = io::pipe()?;
    command.streams = [Some(reader.into()), None, None];
    let input = input.to_vec();
    // Errors are ignored: the command need not read its input.
    thread::spawn(move || writer.write_all(&input));
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        runtime.block_on(async {
            let mut tree = start(command).await?;
            let status = tree.exited().await;
            tree.release();
            exit_result(status)
        })
    };
    // The caller's thread may be inside a runtime.
    thread::scope(|scope| scope.spawn(run).join()).map_err(|_| anyhow!("the command has failed"))?
}

/// Returns a command that the user runs through `remora`. It gets the user's tokens. With a terminal
/// it stays in the shell's job, because only that can read input and gets Ctrl-C and Ctrl-Z.
pub(super) fn callers_command(argv: &[String], stop: Stop) -> Command {
    let mut command = Command::new(argv, stop);
    command.variables.extend(std::env::vars_os());
    if File::open("/dev/tty").is_ok() {
        command.terminal = TerminalAccess::Shared;
    }
    command
}

/// Starts a command. A failure has the exit code that a shell gives it.
pub(super) async fn start(command: Command) -> Result<Tree> {
    let program = command.argv.first().cloned().unwrap_or_default();
    Tree::start(command).await.map_err(|error| CliError {
        exit: Exit::Command(process::exit_code_of_start(&error)),
        error: anyhow!("cannot start {program:?}: {error}"),
    })
}
