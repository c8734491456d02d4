//! Builds and starts the commands of `remora run`: the app, its steps and its watches.

use std::ffi::OsString;
use std::path::Path;
use std::{env, io};

use anyhow::bail;
use rustix::fs::{Access, access};

use remora_config::{AppSpec, OnChange};
use remora_lifecycle::process::{self, Command, SECRETS, Stop, TerminalAccess, Tree};

use super::environment::{EnvError, KeyVariables, exec_limit};

/// The variable by which `remora` finds the agent.
const API: &str = "REMORA_HTTP_ADDR";
/// The secret that only agents use, so no app misses it.
const JOIN_TOKEN: &str = "REMORA_JOIN_TOKEN";

/// A program could not be started.
#[derive(Debug, thiserror::Error)]
#[error("cannot start {program}")]
pub struct StartError {
    program: String,
    #[source]
    error: io::Error,
}

impl StartError {
    pub fn exit_code(&self) -> u8 {
        process::exit_code_of_start(&self.error)
    }
}

/// Returns a command with the app's environment, or an error if the kernel would refuse it.
pub(super) fn build(
    argv: &[String],
    stop: Stop,
    spec: &AppSpec,
    keys: &KeyVariables,
) -> Result<Command, EnvError> {
    let mut command = Command::new(argv, stop);
    command.terminal = TerminalAccess::Foreground;
    command.ignored_signals.retain(|signal| spec.on_change != OnChange::Signal(*signal));
    let variables = &mut command.variables;
    variables.retain(|name, _| !spec.clean_env || name == "PATH");
    let passed = spec.pass_env.iter().filter_map(|name| Some((name.into(), env::var_os(name)?)));
    variables.extend(passed);
    variables.extend(spec.api.iter().map(|api| (API.into(), api.into())));
    variables.extend(keys.variables.clone());
    variables.extend(spec.set_env.iter().map(|(name, value)| (name.into(), value.into())));
    keys.check_size(argv, variables, exec_limit())?;
    Ok(command)
}

/// Returns the variables with which the app can notify systemd, and feed the unit's watchdog. The
/// agent does not feed it. `WATCHDOG_PID` names the agent, and without it any process is meant
/// (sd_watchdog_enabled(3)).
pub(super) fn unit_variables() -> impl Iterator<Item = (OsString, OsString)> {
    let has_watchdog =
        env::var("WATCHDOG_PID").ok().is_none_or(|pid| pid == std::process::id().to_string());
    let names = ["NOTIFY_SOCKET"].into_iter().chain(has_watchdog.then_some("WATCHDOG_USEC"));
    names.filter_map(|name| Some((name.into(), env::var_os(name)?)))
}

/// Returns an error if `execvp` would not find the program, so that no app is stopped in vain.
pub(super) fn check_program(command: &Command, keys: &KeyVariables) -> anyhow::Result<()> {
    let program = command.argv.first().map_or("", String::as_str);
    let is_executable = |path: &Path| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    if program.contains('/') {
        anyhow::ensure!(is_executable(Path::new(program)), "{program} is not an executable file");
        return Ok(());
    }
    // Without the variable, the C library has its own list.
    let Some(path) = command.variables.get(&OsString::from("PATH")) else { return Ok(()) };
    if env::split_paths(path).any(|directory| is_executable(&directory.join(program))) {
        return Ok(());
    }
    match keys.key_of("PATH") {
        Some(key) => bail!("{program} is not in the PATH that the key {key:?} sets"),
        None => bail!("{program} is not in the PATH"),
    }
}

pub(super) async fn start(command: Command) -> Result<Tree, StartError> {
    let program = command.argv.first().cloned().unwrap_or_default();
    let tree = Tree::start(command).await;
    let tree = tree.map_err(|error| StartError { program: program.clone(), error })?;
    tracing::info!(%program, pid = tree.pid(), "command started");
    Ok(tree)
}

/// Logs the secrets in the agent's environment that the app does not get.
pub(super) fn log_withheld(spec: &AppSpec, keys: &KeyVariables) {
    let is_withheld = |name: &&str| {
        let is_given = spec.pass_env.iter().chain(spec.set_env.keys()).any(|given| given == name)
            || keys.variables.contains_key(&OsString::from(name));
        env::var_os(name).is_some() && !spec.clean_env && !is_given
    };
    for name in SECRETS.into_iter().filter(is_withheld) {
        if name == JOIN_TOKEN {
            tracing::info!("{name} is withheld from the command");
        } else {
            tracing::warn!("{name} is withheld from the command; `--pass-env {name}` passes it");
        }
    }
}
