//! Sets up logging.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal, Write};
use std::panic::{self, PanicHookInfo};
use std::sync::OnceLock;
use std::thread;

use tracing_subscriber::layer::{Layer as _, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Registry};

use super::output::Output;
use super::{log_stream, log_target};

static STDERR: OnceLock<Output> = OnceLock::new();

/// The format of log lines on standard error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LogFormat {
    #[default]
    Text,
    Json,
}

/// The config of logging.
#[derive(Debug, Clone, Default)]
pub struct LogConfig {
    pub format: LogFormat,
    /// A `tracing` filter such as `info` or `remora=debug`; empty: `info`.
    pub filter: String,
}

/// Filter directives that silence noisy libraries. openraft and hyper log internals at info, and
/// openraft warns with every heartbeat while a peer is unreachable. openraft's handle also logs
/// errors that it returns, such as "Raft has stopped" for every call that the shutdown interrupts.
pub(super) const QUIET: &str = concat!(
    "openraft=error,openraft::raft::raft_inner=off,",
    "hyper=warn,h2=warn,hickory_proto=warn"
);

/// Sets up logging for the process. A second call changes nothing.
pub fn init_logging(config: &LogConfig) -> Result<(), String> {
    let wanted = if config.filter.is_empty() { "info" } else { config.filter.as_str() };
    let filter = EnvFilter::try_new(format!("{QUIET},{}", log_target::upgrade_filter(wanted)))
        .map_err(|error| format!("log filter {wanted:?}: {error}"))?;
    let stderr = start_stderr().map_err(|error| format!("cannot start logging: {error}"))?;
    let stderr_layer = tracing_subscriber::fmt::layer()
        .with_writer(move || StandardError(stderr.clone()))
        .with_ansi(io::stderr().is_terminal());
    let (tap, logs) = log_stream::tap();
    let watched = Registry::default().with(tap);
    let first = match config.format {
        LogFormat::Text => watched.with(stderr_layer.with_filter(filter)).try_init(),
        LogFormat::Json => watched.with(stderr_layer.json().with_filter(filter)).try_init(),
    };
    // A second initialisation in one process (tests) keeps the first.
    if first.is_ok() {
        log_stream::publish(logs);
    }
    Ok(())
}

/// Prints a line to standard error. Once logging is set up, it follows the queued log lines.
pub fn print_error(line: &str) {
    match STDERR.get() {
        Some(stderr) => stderr.push(format!("{line}\n").into_bytes()),
        // A failure, such as a closed pipe, cannot be reported anywhere.
        None => drop(writeln!(io::stderr(), "{line}")),
    }
}

/// Starts the output to standard error. Panics are reported through it, too: the default hook would
/// overtake the queued lines, and block a runtime thread while the reader is stalled.
fn start_stderr() -> io::Result<Output> {
    if let Some(stderr) = STDERR.get() {
        return Ok(stderr.clone());
    }
    let stderr = Output::to_fd("stderr", io::stderr())?;
    panic::set_hook(Box::new(report_panic));
    Ok(STDERR.get_or_init(|| stderr).clone())
}

fn report_panic(panic: &PanicHookInfo<'_>) {
    let thread = thread::current();
    print_error(&format!("thread '{}' {panic}", thread.name().unwrap_or("<unnamed>")));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        print_error(&backtrace.to_string());
    }
    // The process aborts if the panic cannot unwind.
    if let Some(stderr) = STDERR.get() {
        stderr.flush();
    }
}

/// A writer to standard error that never blocks. It gets each log line in one call.
struct StandardError(Output);

impl Write for StandardError {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.push(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::env;
    use std::process::{self, Command};

    use super::*;

    const IS_CHILD: &str = "REMORA_TEST_PANIC";

    /// Runs itself as a child process, which exits right after a panic without flushing anything.
    #[test]
    fn a_panic_is_written_after_the_queued_lines() {
        if env::var_os(IS_CHILD).is_some() {
            init_logging(&LogConfig::default()).unwrap();
            (0..1000).for_each(|number| tracing::info!(number, "queued"));
            let _ = panic::catch_unwind(|| panic!("on purpose"));
            process::exit(1);
        }
        let mut child = Command::new(env::current_exe().unwrap());
        child.arg("a_panic_is_written_after_the_queued_lines").env(IS_CHILD, "1");
        let stderr = String::from_utf8(child.output().unwrap().stderr).unwrap();
        let (before, _) = stderr.split_once("on purpose").expect(&stderr);
        assert_eq!(before.matches("queued number=").count(), 1000);
    }
}
