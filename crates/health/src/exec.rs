//! Health checks that run a program.

use std::io;
use std::time::Duration;

use remora_lifecycle::process::{self, Leftovers};
use remora_model::Health;

use super::probe_error::ProbeError;

/// The exit code for a warning. 0 is passing, every other code is critical.
const WARNING: i32 = 1;

pub(super) async fn run(
    argv: &[String],
    limit: Duration,
    keep: usize,
) -> Result<(Health, String), ProbeError> {
    let ended = match process::run(argv, limit, keep, Leftovers::Stop).await {
        Ok(ended) => ended,
        Err(error) => return Ok((Health::Critical, spawn_error(argv, &error))),
    };
    let status = ended.status.ok_or(ProbeError::ExecTimeout(limit))?;
    let health = match status.code() {
        Some(0) => Health::Passing,
        Some(WARNING) => Health::Warning,
        _ => Health::Critical,
    };
    Ok((health, captured(ended.said)))
}

pub(super) fn timed_out(limit: Duration) -> String {
    let limit = humantime::format_duration(limit).to_string().replace(' ', "");
    format!("Timed out ({limit}) running check")
}

/// Returns the output. If its beginning is missing, the total size comes first (Consul's format).
fn captured(tail: process::Tail) -> String {
    if !tail.is_cut() {
        return tail.into_text();
    }
    let (total, kept) = (tail.total(), tail.kept());
    format!("Captured {kept} of {total} bytes\n...\n{}", tail.into_text())
}

/// Returns the error in the words of Go's runtime, as Consul does.
fn spawn_error(argv: &[String], error: &io::Error) -> String {
    let program = argv.first().map_or("", String::as_str);
    let searched = !program.contains('/');
    match error.kind() {
        io::ErrorKind::NotFound if searched => {
            format!("exec: {program:?}: executable file not found in $PATH")
        }
        _ => format!("fork/exec {program}: {}", remora_text::errors::os_error_text(error)),
    }
}
