//! Sets up logging.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal, Write};
use std::panic::{self, PanicHookInfo};
use std::sync::{LazyLock, OnceLock};
use std::{fmt, thread};

use tracing::{Level, Metadata};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::{Directive, ParseError};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::layer::{Layer as _, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Registry};

use super::escape::escape_line;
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
const QUIET: &str = concat!(
    "openraft=error,openraft::raft::raft_inner=off,",
    "hyper=warn,h2=warn,hickory_proto=warn"
);

/// Adds directives to [`QUIET`] one by one. Given all at once, `EnvFilter` would print a warning
/// about the level `trace`, whose events are not compiled.
pub(super) fn filter(directives: impl IntoIterator<Item = Directive>) -> EnvFilter {
    directives.into_iter().fold(EnvFilter::new(QUIET), EnvFilter::add_directive)
}

fn parse_filter(text: &str) -> Result<EnvFilter, ParseError> {
    let directives = text.split(',').filter(|directive| !directive.is_empty());
    directives.map(str::parse).collect::<Result<Vec<_>, _>>().map(filter)
}

/// Sets up logging for the process. A second call changes nothing.
pub fn init_logging(config: &LogConfig) -> Result<(), String> {
    let wanted = if config.filter.is_empty() { "info" } else { config.filter.as_str() };
    let filter = parse_filter(&log_target::upgrade_filter(wanted))
        .map_err(|error| format!("log filter {wanted:?}: {error}"))?;
    let stderr = start_stderr().map_err(|error| format!("cannot start logging: {error}"))?;
    let format = config.format;
    let stderr_layer = tracing_subscriber::fmt::layer()
        .fmt_fields(EscapedFields)
        .with_writer(StandardError { output: stderr, format, level: Level::INFO })
        .with_ansi(io::stderr().is_terminal());
    let (tap, logs) = log_stream::tap();
    let watched = Registry::default().with(tap);
    let first = match format {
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
    let name = thread.name().unwrap_or("<unnamed>");
    print_error(&escape_line(&format!("{}thread '{name}' {panic}", journal_prefix(Level::ERROR))));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        print_error(&backtrace.to_string());
    }
    // The process aborts if the panic cannot unwind.
    if let Some(stderr) = STDERR.get() {
        stderr.flush();
    }
}

/// Escapes the message and the fields of the text format, including those of spans. The whole line
/// cannot be escaped, because the rest of it has colours on a terminal.
struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut out: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        out.write_str(&escape_line(&text))
    }
}

/// A writer to standard error that never blocks. It gets each log line in one call.
#[derive(Clone)]
struct StandardError {
    output: Output,
    format: LogFormat,
    level: Level,
}

impl MakeWriter<'_> for StandardError {
    type Writer = StandardError;

    fn make_writer(&self) -> StandardError {
        self.clone()
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> StandardError {
        StandardError { level: *event.level(), ..self.clone() }
    }
}

/// Returns the prefix from which systemd's journal takes a line's priority. It is empty if standard
/// error is not the journal.
pub fn journal_prefix(level: Level) -> &'static str {
    // A child process inherits the variable, even if its output is redirected.
    static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
        let stream = std::env::var("JOURNAL_STREAM").unwrap_or_default();
        rustix::fs::fstat(io::stderr())
            .is_ok_and(|it| stream == format!("{}:{}", it.st_dev, it.st_ino))
    });
    match level {
        _ if !*IS_JOURNAL => "",
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
    }
}

impl Write for StandardError {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut text = String::from_utf8_lossy(line).into_owned();
        // This format serializes the fields itself, without `EscapedFields`.
        if self.format == LogFormat::Json {
            text = escape_line(text.trim_end()) + "\n";
        }
        text.insert_str(0, journal_prefix(self.level));
        self.output.push(text.into_bytes());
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

    /// Runs itself as a child process for each format.
    #[test]
    fn every_kind_of_value_stays_within_its_line() {
        if let Ok(name) = env::var(IS_CHILD) {
            let format = if name == "json" { LogFormat::Json } else { LogFormat::Text };
            init_logging(&LogConfig { format, ..LogConfig::default() }).unwrap();
            let text = "first\r\n\x1b[2J\x7f\u{9b}\u{2028}\u{202e}last";
            let error: Box<dyn std::error::Error> = text.into();
            tracing::info!("{text}");
            tracing::info!(text);
            tracing::info!(%text);
            tracing::info!(?text);
            tracing::info!(error = &*error);
            tracing::info_span!("span", %text).in_scope(|| tracing::info!("inside"));
            let _ = panic::catch_unwind(|| panic!("{text}"));
            process::exit(1);
        }
        for name in ["text", "json"] {
            let mut child = Command::new(env::current_exe().unwrap());
            child.arg("every_kind_of_value_stays_within_its_line").env(IS_CHILD, name);
            let stderr = String::from_utf8(child.output().unwrap().stderr).unwrap();
            let lines: Vec<_> = stderr.lines().filter(|line| line.contains("first")).collect();
            assert_eq!(lines.len(), 7, "{stderr:?}");
            for line in lines {
                assert!(line.contains("last"), "{line:?}");
                assert!(!line.contains(remora_text::is_unprintable), "{line:?}");
            }
        }
    }
}
