//! Sets up logging.

use std::io::{self, IsTerminal, Write};

use tracing_subscriber::layer::{Layer as _, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Registry};

use super::{log_stream, log_target};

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

/// Modules that had another name in earlier releases: filters with the old names still work.
const RENAMED: [(&str, &str); 2] =
    [("remora::presence", "remora::registration"), ("remora::web", "remora::admin")];

/// Sets up logging for the process. A second call changes nothing.
pub fn init_logging(config: &LogConfig) -> Result<(), String> {
    let wanted = if config.filter.is_empty() { "info" } else { config.filter.as_str() };
    let renamed = RENAMED.iter().fold(wanted.to_owned(), |text, (old, new)| text.replace(old, new));
    let filter = EnvFilter::try_new(format!("{QUIET},{}", log_target::compiled(&renamed)))
        .map_err(|error| format!("log filter {wanted:?}: {error}"))?;
    let stderr_layer = tracing_subscriber::fmt::layer()
        .with_writer(|| StandardError)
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

/// A writer to standard error that rewrites module names. It gets each log line in one call.
struct StandardError;

impl Write for StandardError {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match str::from_utf8(line) {
            Ok(text) => io::stderr().write_all(log_target::display_name(text).as_bytes())?,
            Err(_) => io::stderr().write_all(line)?,
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}
