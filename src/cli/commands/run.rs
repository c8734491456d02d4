//! `remora run`: runs an agent and an app together, as one process tree.

use remora_config::{Argv, EnvNames, Flags, OnChange, RunSection, Span, Step};
use remora_lifecycle::Signal;
use remora_text::units::UnitError;

use crate::cli::{Exit, Result};

#[derive(clap::Args)]
// The agent's flattened `Args` already form a clap group of this name.
#[group(skip)]
pub(in crate::cli) struct Args {
    #[command(flatten)]
    agent: crate::cli::commands::agent::Args,

    // The flags for the steps before the command starts.
    /// Set the keys below this prefix as environment variables of the command; may be repeated
    #[arg(long, value_name = "PREFIX")]
    env: Vec<String>,
    /// How keys become names: shell (db-host is DB_HOST), upcase, sanitize or keep [default: shell]
    #[arg(long, value_name = "MODE")]
    env_names: Option<EnvNames>,
    /// Hide the agent's own environment variables from the command, except PATH
    #[arg(long)]
    clean_env: bool,
    /// Pass this variable to the command, even if it holds a token or with --clean-env; may be
    /// repeated
    #[arg(long, value_name = "NAME")]
    pass_env: Vec<String>,
    /// Start the command once this service has a healthy instance, or host:port accepts
    /// connections; may be repeated
    #[arg(long, value_name = "SERVICE")]
    wait_for: Vec<String>,
    /// How long the command may have to wait for its files and services [default: 60s]
    #[arg(long, value_name = "TIME", value_parser = parse_span)]
    wait_timeout: Option<Span>,
    /// Run this shell command first; the app starts only if it succeeds; may be repeated
    #[arg(long, value_name = "COMMAND")]
    before: Vec<String>,
    /// Hold this lock of the cluster during the first --before, so that one host at a time runs it
    #[arg(long, value_name = "NAME", requires = "before")]
    lock: Option<String>,

    // The flags for changes while the command runs.
    /// Action when the command's files or variables have changed: nothing, restart, or a signal
    /// such as hup [default: nothing]
    #[arg(long, value_name = "ACTION")]
    on_change: Option<OnChange>,
    /// Delay that action by a random time up to this, so that not all hosts act at once [default:
    /// 0s]
    #[arg(long, value_name = "TIME", value_parser = parse_span)]
    splay: Option<Span>,

    // The flags for the command's shutdown.
    /// Run this shell command after the app has exited; may be repeated
    #[arg(long, value_name = "COMMAND")]
    after: Vec<String>,
    /// How long the command keeps serving after all agents know of its shutdown [default: 1s]
    #[arg(long, value_name = "TIME", value_parser = parse_span)]
    drain: Option<Span>,
    /// Signal that stops the command: term, quit, int, ... [default: term]
    #[arg(long, value_name = "SIGNAL")]
    stop_signal: Option<Signal>,
    /// Send signals to all processes that the command has started, too
    #[arg(long)]
    signal_group: bool,
    /// How long the command may take to exit after that signal, before it is killed [default: 8s]
    #[arg(long, value_name = "TIME", value_parser = parse_span)]
    grace: Option<Span>,

    /// Write the files once and exit, without a command
    #[arg(long, conflicts_with = "command")]
    once: bool,
    /// The command and its arguments, after `--` [default: `run.command` of the config]
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

fn parse_span(text: &str) -> std::result::Result<Span, UnitError> {
    crate::cli::flags::duration(text).map(Span)
}

pub(super) fn run(args: Args) -> Result<Exit> {
    let flags = Flags {
        run: Some(RunSection {
            command: (!args.command.is_empty()).then_some(Argv(args.command)),
            once: args.once.then_some(true),
            env: args.env,
            env_names: args.env_names,
            clean_env: args.clean_env.then_some(true),
            pass_env: args.pass_env,
            wait_for: args.wait_for,
            wait_timeout: args.wait_timeout,
            on_change: args.on_change,
            splay: args.splay,
            drain: args.drain,
            stop_signal: args.stop_signal,
            signal_group: args.signal_group.then_some(true),
            grace: args.grace,
            before: steps(&args.before, args.lock),
            after: steps(&args.after, None),
            ..RunSection::default()
        }),
        ..Flags::default()
    };
    args.agent.run(flags)
}

fn steps(commands: &[String], lock: Option<String>) -> Vec<Step> {
    let shell = |command: &String| Argv(["sh", "-c", command].map(str::to_owned).into());
    let locks = std::iter::once(lock).chain(std::iter::repeat(None));
    let steps = commands.iter().zip(locks);
    steps.map(|(command, lock)| Step { command: shell(command), lock }).collect()
}
