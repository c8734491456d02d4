//! Logging, metrics and traces.

mod escape;
mod excerpt;
mod exposition;
mod log_stream;
mod log_target;
mod logging;
mod metrics;
mod output;
mod redactor;
mod tracer;

pub use escape::escape_line;
pub use excerpt::{excerpt, truncate};
pub use exposition::{Format, Kind, Sample, prometheus, samples};
pub use log_stream::{LogLine, LogWatch, Logs, RECENT_LOG_LINES};
pub use logging::{LogConfig, LogFormat, init_logging, journal_prefix, print_error};
pub use metrics::{Labels, Metrics, Reading, Value, latencies, short_times};
pub use output::{
    Output, OutputMessage, dropped_output, flush_outputs, register_output_metrics, write_to_fd,
};
pub use redactor::Redactor;
pub use tracer::{Scope, Span, TRACEPARENT, Tracer, set_route};
