//! The trace of a run, in virtual time: equal seeds give equal traces.

use super::clock::now;

/// The events of a run, one line each.
#[derive(Debug, Default)]
pub struct Trace {
    pub lines: Vec<String>,
    verbose: bool,
}

impl Trace {
    /// Creates a trace, which is also printed while it grows if `REMORA_SIM_TRACE` is set.
    pub fn new() -> Trace {
        Trace { lines: Vec::new(), verbose: std::env::var_os("REMORA_SIM_TRACE").is_some() }
    }

    pub fn note(&mut self, what: impl Into<String>) {
        let line = format!("{:>9.4} {}", now().as_secs_f64(), what.into());
        if self.verbose {
            println!("{line}");
        }
        self.lines.push(line);
    }
}
