//! Runs a check or reload command.

use std::path::Path;
use std::time::Duration;

use remora_lifecycle::process::{self, Leftovers};
use remora_model::limits;

use super::error::CommandError;

/// Runs `argv`, and returns the end of its output. `{staged}` in an argument is replaced by the
/// path of the staged file. After the time limit, the command and all its children are stopped.
pub(super) async fn run(
    argv: &[String],
    staged: Option<&Path>,
    limit: Duration,
) -> Result<String, CommandError> {
    // Errors have the command as it is configured: the name of a staged file may be made of values.
    let command = argv.join(" ");
    let program = argv.first().cloned().unwrap_or_default();
    let argv: Vec<String> = argv.iter().map(|arg| substitute(arg, staged)).collect();
    // Only a check has a staged file.
    let leftovers = if staged.is_some() { Leftovers::Stop } else { Leftovers::Release };
    let ended = match process::run(&argv, limit, limits::COMMAND_OUTPUT, leftovers).await {
        Ok(ended) => ended,
        Err(error) => return Err(CommandError::Start { program, error }),
    };
    let output = ended.said.into_text().trim().to_owned();
    match ended.status {
        Some(status) if status.success() => Ok(output),
        Some(status) => {
            Err(CommandError::Status { program, command, status: status.to_string(), output })
        }
        None => Err(CommandError::TimedOut { program, command, limit, output }),
    }
}

fn substitute(argument: &str, staged: Option<&Path>) -> String {
    let Some(path) = staged else { return argument.to_owned() };
    // The path is made absolute, because programs resolve relative ones in directories of
    // their own.
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    argument.replace("{staged}", &path.to_string_lossy())
}
