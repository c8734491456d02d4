//! The command line: parses the arguments, dispatches to one file per command, sets the exit code.

/// Prints a line to standard error. Unlike `eprintln!`, it does not panic on a closed pipe.
macro_rules! note {
    ($($format:tt)*) => { remora_telemetry::print_error(&format!($($format)*)) };
}

mod acl;
mod advice;
mod agent;
mod check_config;
mod checks;
mod completion;
mod connection;
mod consul_syntax;
mod data_dir_owner;
mod deregister;
mod dev;
mod drain;
mod elect;
mod etcd;
mod examples;
mod flags;
mod force_leave;
mod handler;
mod held_lock;
mod help;
mod import;
mod input;
mod join_token;
mod kubernetes;
mod kv;
mod lease;
mod lease_lock;
mod leave;
mod local_catalog;
mod lock;
mod lock_attempt;
mod lock_watchdog;
mod lookup;
mod maint;
mod members;
mod migrate;
mod monitor;
mod output;
mod polling;
mod problems;
mod progress;
mod ready;
mod recover;
mod referral;
mod register;
mod reload;
mod render;
mod revoke;
mod run;
mod servers;
mod services;
mod signals;
mod snapshot;
mod status;
mod target;
mod terminal;
mod top;
mod upstreams;
mod verdict;
mod version;
mod visibility;
mod watch;

use std::process::{ExitCode, ExitStatus};

use clap::{FromArgMatches as _, Parser, Subcommand};
use futures::FutureExt as _;
use tokio::runtime::Runtime;

use remora_client::Error;
use remora_lifecycle::process;
use remora_telemetry::{flush_outputs, print_error};
use remora_text::errors::error_message;

/// The exit code: 0 for success, 1 for a failure, 2 for a usage or config error. `Command` holds
/// any other code, such as that of a child process, or 128 plus the number of an interrupting
/// signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Exit {
    Done,
    Failed,
    Usage,
    Command(u8),
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(match exit {
            Exit::Done => 0,
            Exit::Failed => 1,
            Exit::Usage => 2,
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

#[derive(Subcommand)]
enum Command {
    /// Start a temporary server on loopback and print commands to try
    Dev(dev::Args),
    /// Start an agent
    Agent(agent::Args),
    /// Run an app with an agent: start it once its files are rendered
    Run(run::Args),
    /// Exit with 0 if the agent is ready, for probes and scripts
    Ready(ready::Args),
    /// Take the agent's instances out of service until it stops
    Drain(drain::Args),
    /// Make the agent leave the cluster and shut down
    Leave(leave::Args),
    /// List the agents of the cluster
    Members(members::Args),
    /// Show the health of the cluster and this agent, with problems
    Status(status::Args),
    /// Watch the services, upstreams and servers live, worst first
    Top(top::Args),
    /// List, configure and remove servers; transfer leadership
    Servers(servers::Args),
    /// Create, list and retire join tokens
    JoinToken(join_token::Args),
    /// Enable and disable ACLs, and manage tokens, policies and roles
    Acl(acl::Args),
    /// Remove an agent from the cluster and revoke its certificate
    Revoke(revoke::Args),
    /// Remove a failed agent
    ForceLeave(force_leave::Args),
    /// List the services with their health, or the instances of one
    Services(services::Args),
    /// List failing health checks with their output
    Checks(checks::Args),
    /// Show the addresses of a service, as DNS would answer
    Lookup(lookup::Args),
    /// Show load, latency, errors and ejections of the upstreams
    Upstreams(upstreams::Args),
    /// Print the changes of a service, or run a command for each
    Watch(watch::Args),
    /// Register a service with the agent
    Register(register::Args),
    /// Deregister a service of the agent
    Deregister(deregister::Args),
    /// Enable or disable maintenance mode for a node or an instance
    Maint(maint::Args),
    /// Make the agent reload its config file
    Reload(reload::Args),
    /// Stream the agent's log
    Monitor(monitor::Args),
    /// Read, write and watch keys
    Kv(kv::Args),
    /// Run a command while holding a lock
    Lock(lock::Args),
    /// Run a command as the leader of an election
    Elect(elect::Args),
    /// Save, restore and inspect a backup of the whole cluster
    Snapshot(snapshot::Args),
    /// Recover from a lost quorum with one surviving server
    Recover(recover::Args),
    /// Render a template with the keys of the cluster or of a file
    Render(render::Args),
    /// Copy the data of a running etcd or Consul into the cluster
    Import(import::Args),
    /// Start a server from etcd's flags and variables
    Etcd(etcd::Args),
    /// Convert a config of Consul, consul-template, confd or envconsul
    Migrate(migrate::Args),
    /// Prepare a cluster on Kubernetes, from inside a pod
    Kubernetes(kubernetes::Args),
    /// Validate a config file
    CheckConfig(check_config::Args),
    /// Print completions for a shell
    Completion(completion::Args),
    /// Print the version
    Version(output::OutputArgs),
    /// Write the man pages into a directory
    #[command(hide = true)]
    Man(completion::ManArgs),
    #[command(hide = true)]
    Tied(lock_watchdog::Args),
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

fn run(command: Command) -> Result<Exit> {
    let done = match command {
        Command::Dev(args) => dev::run(args),
        Command::Agent(args) => return agent::run(args),
        Command::Etcd(args) => return etcd::run(&args),
        Command::Run(args) => return run::run(args),
        Command::Ready(args) => block_on(ready::run(&args)),
        Command::Drain(args) => block_on(drain::run(&args)),
        Command::Leave(args) => block_on(leave::run(&args)),
        Command::Members(args) => block_on(members::run(&args)),
        Command::Status(args) => block_on(status::run(&args)),
        Command::Top(args) => block_on(top::run(&args)),
        Command::Servers(args) => block_on(servers::run(&args)),
        Command::JoinToken(args) => block_on(join_token::run(&args)),
        Command::Acl(args) => block_on(acl::run(&args)),
        Command::Revoke(args) => block_on(revoke::run(&args)),
        Command::Services(args) => block_on(services::run(&args)),
        Command::Checks(args) => block_on(checks::run(&args)),
        Command::Lookup(args) => block_on(lookup::run(&args)),
        Command::Upstreams(args) => block_on(upstreams::run(&args)),
        Command::Watch(args) => block_on(watch::run(&args)),
        Command::Register(args) => block_on(register::run(&args)),
        Command::Deregister(args) => block_on(deregister::run(&args)),
        Command::Maint(args) => block_on(maint::run(&args)),
        Command::Reload(args) => block_on(reload::run(&args)),
        Command::Monitor(args) => block_on(monitor::run(&args)),
        Command::Kv(args) => block_on(kv::run(&args)),
        Command::Lock(args) => block_on(lock::run(&args)),
        Command::Elect(args) => block_on(elect::run(&args)),
        Command::Snapshot(args) => block_on(snapshot::run(args)),
        Command::Recover(args) => block_on(recover::run(&args)),
        Command::Render(args) => render::run(&args),
        Command::Import(args) => block_on(import::run(&args)),
        Command::Migrate(args) => migrate::run(&args),
        Command::Kubernetes(args) => block_on(kubernetes::run(&args)),
        Command::CheckConfig(args) => check_config::run(&args),
        Command::Completion(args) => completion::run(&args),
        Command::ForceLeave(args) => block_on(force_leave::run(&args)),
        Command::Version(args) => version::run(args),
        Command::Man(args) => completion::write_man_pages(&args),
        Command::Tied(job) => block_on(lock_watchdog::run(&job)),
    };
    done.map(|()| Exit::Done)
}

/// Parses the command line, runs the command, and turns its result into an exit code.
pub fn main() -> ExitCode {
    let _flush = FlushGuard;
    match parse().and_then(run) {
        Ok(exit) => exit.into(),
        Err(failure) => {
            print_error(&format!("remora: {}", error_message(&failure.error)));
            failure.exit.into()
        }
    }
}
