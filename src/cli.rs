//! The command line: parses the arguments, runs a command, sets the exit code.

/// Prints a line to standard error. Unlike `eprintln!`, it does not panic on a closed pipe.
macro_rules! note {
    ($($format:tt)*) => { remora_telemetry::print_error(&format!($($format)*)) };
}

mod commands;
mod connection;
mod console;
mod consul_syntax;
mod data_dir_owner;
mod examples;
mod flags;
mod handler;
mod help;
mod local_catalog;
mod pending;
mod polling;
mod referral;

use std::process::{ExitCode, ExitStatus};

use clap::{FromArgMatches as _, Parser};
use futures::FutureExt as _;
use tokio::runtime::Runtime;

use remora_client::{Client, Error};
use remora_lifecycle::process;
use remora_telemetry::{flush_outputs, print_error};
use remora_text::errors::error_message;

use commands::{Command, etcd};

/// The exit code: 0 for success, 1 for a failure, 2 for a usage or config error, 3 for a change that
/// the cluster does not have yet. `Command` holds any other code, such as that of a child process, or
/// 128 plus the number of an interrupting signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Exit {
    Done,
    Failed,
    Usage,
    Pending,
    Command(u8),
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(match exit {
            Exit::Done => 0,
            Exit::Failed => 1,
            Exit::Usage => 2,
            Exit::Pending => 3,
            Exit::Command(code) => code,
        })
    }
}

#[derive(Parser)]
#[command(name = "remora", version, about = "A service-discovery agent that travels beside an app")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

/// An error with its exit code.
struct CliError {
    exit: Exit,
    error: anyhow::Error,
}

impl<E: Into<anyhow::Error>> From<E> for CliError {
    fn from(error: E) -> Self {
        let error = error.into();
        let is_usage = error.is::<remora_import::UsageError>()
            || matches!(error.downcast_ref(), Some(Error::EmptyKey | Error::KeyNotInUrl(_)));
        CliError { exit: if is_usage { Exit::Usage } else { Exit::Failed }, error }
    }
}

impl CliError {
    fn usage(error: impl Into<anyhow::Error>) -> CliError {
        CliError { exit: Exit::Usage, error: error.into() }
    }

    /// Reports a change that the agent has accepted without its cluster.
    fn pending(change: &str) -> CliError {
        let error = anyhow::anyhow!(
            "pending: {change}. The agent has accepted it, and sends it once the cluster is available"
        );
        CliError { exit: Exit::Pending, error }
    }

    /// Returns whether the agent has denied a request of this client.
    fn is_denial(&self, api: &Client) -> bool {
        self.error.downcast_ref::<Error>().is_some_and(|error| api.is_denial(error))
    }

    /// Appends advice to the message, if there is any.
    fn with_hint(self, hint: Option<String>) -> CliError {
        let Some(hint) = hint else { return self };
        CliError { error: anyhow::anyhow!("{}; {hint}", error_message(&self.error)), ..self }
    }
}

/// Appends advice to the error of a request that the agent has denied.
fn hint_if_denied(error: Error, hint: &str) -> CliError {
    let hint = error.has_status(http::StatusCode::FORBIDDEN).then(|| hint.to_owned());
    CliError::from(error).with_hint(hint)
}

type Result<T = ()> = std::result::Result<T, CliError>;

/// Converts a child's exit status into a result, so that this process exits with the same code.
fn exit_result(status: ExitStatus) -> Result {
    if status.success() {
        return Ok(());
    }
    let error = anyhow::anyhow!("the command ended with {status}");
    Err(CliError { exit: Exit::Command(process::exit_code(status)), error })
}

/// Writes the queued output when it is dropped, which a panic does too.
struct FlushGuard;

impl Drop for FlushGuard {
    fn drop(&mut self) {
        flush_outputs();
    }
}

/// Parses the command line. clap ends the process after printing its help or an error.
fn parse() -> Result<Command> {
    let tree = help::command_tree();
    let line: Vec<_> = std::env::args_os().collect();
    let line = match etcd::arguments(&line) {
        Some(flags) if flags.iter().any(|flag| matches!(&**flag, "-h" | "-help" | "--help")) => {
            Ok(["remora", "etcd", "--help"].map(Into::into).to_vec())
        }
        Some(flags) => return Ok(Command::Etcd(etcd::Args { flags })),
        None => consul_syntax::translate(&tree, line),
    };
    let matches = tree.get_matches_from(line.map_err(CliError::usage)?);
    Ok(Cli::from_arg_matches(&matches).map_err(CliError::usage)?.command)
}

/// Returns the arguments of this process in Remora's syntax, for advice that repeats the command.
fn translated_arguments() -> Vec<String> {
    let line = consul_syntax::translate(&help::command_tree(), std::env::args_os().collect());
    let words = line.unwrap_or_default().into_iter().skip(1);
    words.map(|word| word.to_string_lossy().into_owned()).collect()
}

/// Creates the runtime of a command that is not an agent.
fn runtime() -> Result<Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
}

fn block_on(command: impl Future<Output = Result>) -> Result {
    // With the type erased, all commands share one copy of the scheduler's code.
    runtime()?.block_on(command.boxed_local())
}

/// Parses the command line, runs the command, and turns its result into an exit code.
pub fn main() -> ExitCode {
    let _flush = FlushGuard;
    match parse().and_then(commands::run) {
        Ok(exit) => exit.into(),
        Err(failure) => {
            let priority = remora_telemetry::journal_prefix(tracing::Level::ERROR);
            print_error(&format!("{priority}remora: {}", error_message(&failure.error)));
            failure.exit.into()
        }
    }
}
