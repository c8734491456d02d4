//! Streams log lines to watchers, and keeps the most recent ones.

use std::collections::VecDeque;
use std::fmt::{self, Write as _};
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use serde_json::{Map, Value};
use tokio::sync::broadcast;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::{EnvFilter, Registry, reload};

use remora_model::limits;

use super::escape::escape_line;
use super::logging;
use super::output::dropped_output;

/// Number of recent lines that are kept for new subscribers.
pub const RECENT_LOG_LINES: usize = 200;
/// Verbosity of the recent lines. More would cost time on every request while nobody watches.
const RECENT_VERBOSITY: Level = Level::INFO;

/// One line of the log.
#[derive(Debug)]
pub struct LogLine {
    /// More verbose is greater.
    pub verbosity: Level,
    pub at: SystemTime,
    /// The module that wrote it, such as `cluster.membership.join_server`.
    pub module: String,
    pub message: String,
    pub fields: Vec<(&'static str, String)>,
}

impl LogLine {
    /// Formats the line as Consul's agents do: `2026-01-01T00:00:00.000Z [INFO]  agent: text: a=1`.
    pub fn text(&self) -> String {
        let level = format!("[{}]", self.verbosity);
        let at = humantime::format_rfc3339_millis(self.at);
        let mut text = format!("{at} {level:<7} {}: {}", self.module, self.message);
        for (i, (name, value)) in self.fields.iter().enumerate() {
            // Writing into a String cannot fail.
            let _ = write!(text, "{}{name}={value}", if i == 0 { ": " } else { " " });
        }
        escape_line(&text)
    }

    pub fn json(&self) -> String {
        let mut members: Map<String, Value> = Map::new();
        members.insert("@level".to_owned(), self.verbosity.as_str().to_lowercase().into());
        members.insert("@message".to_owned(), self.message.as_str().into());
        members.insert("@module".to_owned(), self.module.as_str().into());
        let at = humantime::format_rfc3339_micros(self.at).to_string();
        members.insert("@timestamp".to_owned(), at.into());
        for (name, value) in &self.fields {
            members.insert((*name).to_owned(), value.as_str().into());
        }
        escape_line(&Value::Object(members).to_string())
    }
}

type Handle = reload::Handle<EnvFilter, Registry>;

/// The log of this process, for subscribers.
#[derive(Debug, Clone)]
pub struct Logs {
    shared: Option<Arc<Shared>>,
}

#[derive(Debug)]
struct Shared {
    lines: broadcast::Sender<Arc<LogLine>>,
    /// Locked while a line is sent, so that a new subscriber gets each line exactly once.
    recent: Mutex<VecDeque<Arc<LogLine>>>,
    filter: Handle,
    /// The verbosity of each subscriber.
    verbosities: Mutex<Vec<Level>>,
}

static LOGS: OnceLock<Logs> = OnceLock::new();

impl Logs {
    /// Returns the log of this process. It has no lines if logging was not set up.
    pub fn of_this_process() -> Logs {
        LOGS.get().cloned().unwrap_or(Logs { shared: None })
    }

    /// Subscribes to new lines. Returns none if there are too many subscribers.
    pub fn watch(&self, verbosity: Level) -> Option<LogWatch> {
        let mut watch = self.watch_with_recent(verbosity)?;
        watch.backlog = VecDeque::new();
        Some(watch)
    }

    /// Like [`Logs::watch`], but starts with the recent lines.
    pub fn watch_with_recent(&self, verbosity: Level) -> Option<LogWatch> {
        let Some(shared) = self.shared.clone() else {
            let (_, lines) = broadcast::channel(1);
            return Some(LogWatch { verbosity, backlog: VecDeque::new(), lines, shared: None });
        };
        let recent = shared.recent.lock();
        let lines = shared.lines.subscribe();
        let backlog = recent.iter().filter(|line| line.verbosity <= verbosity).cloned().collect();
        drop(recent);
        let mut verbosities = shared.verbosities.lock();
        if verbosities.len() >= limits::MONITORS {
            return None;
        }
        verbosities.push(verbosity);
        shared.set(&verbosities);
        drop(verbosities);
        Some(LogWatch { verbosity, backlog, lines, shared: Some(shared) })
    }
}

impl Shared {
    /// Sets the filter to the greatest verbosity that a subscriber wants.
    fn set(&self, verbosities: &[Level]) {
        // Fails only once the tracing subscriber is gone, and no more lines are written.
        let _ = self.filter.reload(filter(verbosities));
    }
}

fn filter(verbosities: &[Level]) -> EnvFilter {
    let max = verbosities.iter().copied().fold(RECENT_VERBOSITY, Level::max);
    logging::filter([max.into()])
}

/// A subscription to the log. Lines that it does not read in time are dropped, and counted.
#[derive(Debug)]
pub struct LogWatch {
    verbosity: Level,
    backlog: VecDeque<Arc<LogLine>>,
    lines: broadcast::Receiver<Arc<LogLine>>,
    shared: Option<Arc<Shared>>,
}

impl Drop for LogWatch {
    fn drop(&mut self) {
        let Some(shared) = &self.shared else { return };
        let mut verbosities = shared.verbosities.lock();
        if let Some(at) = verbosities.iter().position(|other| *other == self.verbosity) {
            verbosities.swap_remove(at);
        }
        shared.set(&verbosities);
    }
}

impl LogWatch {
    /// Returns the next line; none once the log has ended.
    pub async fn next(&mut self) -> Option<Arc<LogLine>> {
        if let Some(line) = self.backlog.pop_front() {
            return Some(line);
        }
        loop {
            match self.lines.recv().await {
                Ok(line) if line.verbosity <= self.verbosity => return Some(line),
                Ok(_) => {}
                Err(broadcast::error::RecvError::Lagged(missed)) => {
                    return Some(Arc::new(LogLine {
                        verbosity: Level::WARN,
                        at: SystemTime::now(),
                        module: "monitor".to_owned(),
                        message: format!("{missed} log lines were dropped: they came too fast"),
                        fields: Vec::new(),
                    }));
                }
                Err(broadcast::error::RecvError::Closed) => return None,
            }
        }
    }
}

/// The layer that sends events to the subscribers.
pub(super) struct Tap {
    shared: Arc<Shared>,
    dropped: Counter,
}

/// Returns the layer, and the log that it writes to.
pub(super) fn tap() -> (impl Layer<Registry> + Send + Sync + 'static, Logs) {
    let (lines, _) = broadcast::channel(limits::MONITOR_LINES);
    let (filter, handle) = reload::Layer::new(filter(&[]));
    let recent = Mutex::default();
    let shared = Arc::new(Shared { lines, recent, filter: handle, verbosities: Mutex::default() });
    let tap = Tap { shared: shared.clone(), dropped: dropped_output("monitor") };
    (tap.with_filter(filter), Logs { shared: Some(shared) })
}

/// Makes this the log of the process. Only the first call has an effect.
pub(super) fn publish(logs: Logs) {
    let _ = LOGS.set(logs);
}

impl<S: Subscriber> Layer<S> for Tap {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut recorded = EventFields::default();
        event.record(&mut recorded);
        let meta = event.metadata();
        // The new line then replaces one that the slowest subscriber has not read.
        if self.shared.lines.len() >= limits::MONITOR_LINES {
            self.dropped.inc();
        }
        let line = Arc::new(LogLine {
            verbosity: *meta.level(),
            at: SystemTime::now(),
            module: module(meta),
            message: recorded.message,
            fields: recorded.fields,
        });
        let mut recent = self.shared.recent.lock();
        if line.verbosity <= RECENT_VERBOSITY {
            if recent.len() == RECENT_LOG_LINES {
                recent.pop_front();
            }
            recent.push_back(line.clone());
        }
        // There may be no subscribers.
        let _ = self.shared.lines.send(line);
    }
}

/// Returns a logger name in the style of Consul, such as `raft.storage`.
fn module(meta: &Metadata<'_>) -> String {
    let target = meta.target();
    let name = target.strip_prefix("remora::").or_else(|| target.strip_prefix("remora_"));
    name.unwrap_or(target).replace("::", ".")
}

/// The message and the fields of an event. Long texts are truncated.
#[derive(Default)]
struct EventFields {
    message: String,
    fields: Vec<(&'static str, String)>,
}

impl Visit for EventFields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let mut text = format!("{value:?}");
        if text.len() > limits::MONITOR_TEXT {
            text.truncate(text.floor_char_boundary(limits::MONITOR_TEXT));
            text.push('…');
        }
        match field.name() {
            "message" => self.message = text,
            name => self.fields.push((name, text)),
        }
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    #[tokio::test]
    async fn each_subscriber_gets_lines_up_to_its_verbosity() {
        let (layer, logs) = tap();
        let _set = tracing::subscriber::set_default(Registry::default().with(layer));
        tracing::info!("nobody watches yet");
        let mut debug_watch = logs.watch(Level::DEBUG).unwrap();
        let mut warn_watch = logs.watch(Level::WARN).unwrap();
        tracing::debug!(target: "remora_cluster::roster", a = 1, b = "two", "hello");
        tracing::warn!("mind this");
        let line = debug_watch.next().await.unwrap();
        let text = line.text();
        assert!(text.ends_with("Z [DEBUG] cluster.roster: hello: a=1 b=\"two\""), "{text}");
        let json: Value = serde_json::from_str(&line.json()).unwrap();
        assert_eq!(
            [&json["@level"], &json["@message"], &json["@module"], &json["a"]],
            ["debug", "hello", "cluster.roster", "1"]
        );
        assert_eq!(debug_watch.next().await.unwrap().message, "mind this");
        let line = warn_watch.next().await.unwrap();
        assert!(line.text().contains(" [WARN]  telemetry.log_stream.tests: mind this"), "{line:?}");
        drop((debug_watch, warn_watch));
        let mut later = logs.watch(Level::ERROR).unwrap();
        tracing::warn!("below the error level");
        tracing::error!("for them");
        assert_eq!(later.next().await.unwrap().message, "for them");
    }

    #[tokio::test]
    async fn dropped_lines_are_reported_and_subscribers_are_bounded() {
        let (layer, logs) = tap();
        let _set = tracing::subscriber::set_default(Registry::default().with(layer));
        let mut slow = logs.watch(Level::INFO).unwrap();
        for n in 0..limits::MONITOR_LINES + 3 {
            tracing::info!("{n} {}", "x".repeat(2 * limits::MONITOR_TEXT));
        }
        assert!(dropped_output("monitor").get() >= 3);
        let missed = slow.next().await.unwrap();
        assert_eq!(missed.message, "3 log lines were dropped: they came too fast");
        let line = slow.next().await.unwrap();
        assert!(line.message.starts_with("3 x") && line.message.ends_with('…'));
        assert!(line.message.len() <= limits::MONITOR_TEXT + 3);
        let others: Vec<_> =
            std::iter::from_fn(|| logs.watch(Level::INFO)).take(2 * limits::MONITORS).collect();
        assert_eq!(others.len() + 1, limits::MONITORS);
        drop(others);
        assert!(logs.watch(Level::INFO).is_some());
    }

    #[tokio::test]
    async fn a_subscriber_can_start_with_a_bounded_number_of_recent_lines() {
        let (layer, logs) = tap();
        let _set = tracing::subscriber::set_default(Registry::default().with(layer));
        let _debug_watch = logs.watch(Level::DEBUG).unwrap();
        for n in 0..RECENT_LOG_LINES + 1 {
            tracing::info!("{n}");
            tracing::debug!("not kept");
        }
        tracing::warn!("old");
        let mut all = logs.watch_with_recent(Level::DEBUG).unwrap();
        let mut warnings = logs.watch_with_recent(Level::WARN).unwrap();
        tracing::warn!("new");
        for n in 2..RECENT_LOG_LINES + 1 {
            assert_eq!(all.next().await.unwrap().message, n.to_string());
        }
        for watch in [&mut all, &mut warnings] {
            assert_eq!(watch.next().await.unwrap().message, "old");
            assert_eq!(watch.next().await.unwrap().message, "new");
        }
    }

    #[test]
    fn both_formats_escape_the_message_and_the_fields() {
        let text = "a\n\x1b\u{9b}\u{2028}b";
        let line = LogLine {
            verbosity: Level::INFO,
            at: SystemTime::UNIX_EPOCH,
            module: "agent".to_owned(),
            message: text.to_owned(),
            fields: vec![("id", text.to_owned())],
        };
        for output in [line.text(), line.json()] {
            assert_eq!(output.matches(r"a\n\u001b\u009b\u2028b").count(), 2, "{output:?}");
        }
    }

    #[tokio::test]
    async fn without_logging_the_stream_ends_at_once() {
        let logs = Logs { shared: None };
        assert!(logs.watch(Level::TRACE).unwrap().next().await.is_none());
    }
}
