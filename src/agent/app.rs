//! The app that `remora run` supervises: started once its dependencies are ready, and stopped
//! gracefully.

mod changes;
mod command;
mod dependencies;
mod environment;
mod forwarded_signals;
mod steps;
mod stop;
mod supervisor;

use std::time::Duration;

use rustix::process::Signal;

pub use dependencies::Dependency;

/// Entry on the status board.
const SUBJECT: &str = "run";

/// The app that runs beside the agent, with its start and stop settings.
#[derive(Debug, Clone)]
pub struct AppSpec {
    /// The program and its arguments. Empty: nothing is run.
    pub command: Vec<String>,
    /// Without a command, the agent stops once its files are written.
    pub once: bool,
    /// The keys below these prefixes become environment variables. If two names are equal, the
    /// later prefix wins.
    pub env: Vec<String>,
    /// True if the command inherits only `PATH` from the agent's environment.
    pub clean_env: bool,
    pub wait_for: Vec<Dependency>,
    /// How long the app may have to wait for its files and for `wait_for`.
    pub wait_timeout: Duration,
    pub on_change: OnChange,
    /// A change takes effect after a random part of this time, so that not all hosts act at once.
    pub splay: Duration,
    pub stop: StopSettings,
    /// Commands that have to succeed before the app starts.
    pub before: Vec<Step>,
    /// Commands that run after the app has ended.
    pub after: Vec<Step>,
    /// Commands that run whenever a service changes, for as long as the agent runs.
    pub watch: Vec<ServiceWatch>,
    /// The address of the agent's own HTTP listener, for commands that call its API.
    pub api: Option<String>,
}

/// The action when the app's files or variables have changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnChange {
    #[default]
    Nothing,
    Restart,
    Signal(Signal),
}

/// Settings for stopping the app.
#[derive(Debug, Clone, Copy)]
pub struct StopSettings {
    /// How long the app still serves after all agents know that it is draining. Some clients cache
    /// its address.
    pub drain: Duration,
    pub signal: Signal,
    /// Signals go to all processes that the command has started.
    pub group: bool,
    /// How long the app may take to end after the signal.
    pub grace: Duration,
}

/// A command before or after the app.
#[derive(Debug, Clone)]
pub struct Step {
    pub command: Vec<String>,
    /// The cluster's lock that the step holds while it runs.
    pub lock: Option<String>,
}

/// A command that runs whenever the healthy instances of a service have changed.
#[derive(Debug, Clone)]
pub struct ServiceWatch {
    pub service: String,
    pub command: Vec<String>,
}
