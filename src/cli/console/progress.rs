//! Progress indicator for terminals: one line on standard error, cleared at the end.

use std::cell::Cell;
use std::io::{self, IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

use remora_text::units::Unit;

/// Shortest time between two updates of the line.
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
/// Moves the cursor to the start of the line, and clears the line.
const CLEAR: &str = "\r\u{1b}[K";

/// A progress counter. Its line is cleared when it is dropped.
pub(in crate::cli) struct Progress {
    is_shown: bool,
    /// A verb such as `saving`.
    verb: &'static str,
    unit: Unit,
    /// None if the total is unknown.
    total: Option<u64>,
    started: Instant,
    amount: Cell<u64>,
    drawn_at: Cell<Instant>,
}

impl Progress {
    /// Creates a counter, which prints nothing unless standard error is a terminal.
    pub(in crate::cli) fn new(verb: &'static str, unit: Unit, total: Option<u64>) -> Progress {
        let started = Instant::now();
        let is_shown = io::stderr().is_terminal();
        let drawn_at = Cell::new(started);
        Progress { is_shown, verb, unit, total, started, amount: Cell::new(0), drawn_at }
    }

    pub(in crate::cli) fn add(&self, amount: usize) {
        let amount = self.amount.get() + amount as u64;
        self.amount.set(amount);
        let is_due = self.drawn_at.get().elapsed() >= REDRAW_INTERVAL || Some(amount) == self.total;
        if self.is_shown && is_due {
            self.drawn_at.set(Instant::now());
            let text = text(self.verb, self.unit, amount, self.total, self.started.elapsed());
            // A failure to print progress must not fail the work.
            let _ = write!(io::stderr(), "{CLEAR}{text}");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.drawn_at.get() > self.started {
            let _ = write!(io::stderr(), "{CLEAR}");
        }
    }
}

fn text(verb: &str, unit: Unit, amount: u64, total: Option<u64>, elapsed: Duration) -> String {
    const MIB: f64 = 1024.0 * 1024.0;
    let number = |amount: u64| match unit {
        Unit::Bytes => format!("{:.1}", amount as f64 / MIB),
        Unit::Keys => amount.to_string(),
    };
    let name = if unit == Unit::Bytes { "MiB" } else { "keys" };
    let done = number(amount);
    match total {
        Some(total) if amount >= total && unit == Unit::Bytes => {
            format!("{verb}: {done} {name} sent, waiting for the cluster")
        }
        Some(total) => {
            let share = amount.saturating_mul(100) / total.max(1);
            format!("{verb}: {share} %, {done} of {} {name}", number(total))
        }
        None => {
            let rate = amount as f64 / MIB / elapsed.as_secs_f64().max(0.001);
            format!("{verb}: {done} {name}, {rate:.1} {name}/s")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_shows_amount_and_percentage_or_rate() {
        let two = Duration::from_secs(2);
        let mib = 1024 * 1024;
        assert_eq!(text("saving", Unit::Bytes, 3 * mib, None, two), "saving: 3.0 MiB, 1.5 MiB/s");
        let restoring = |amount| text("restoring", Unit::Bytes, amount, Some(4 * mib), two);
        assert_eq!(restoring(mib), "restoring: 25 %, 1.0 of 4.0 MiB");
        assert_eq!(restoring(4 * mib), "restoring: 4.0 MiB sent, waiting for the cluster");
        let importing = text("importing", Unit::Keys, 5, Some(20), two);
        assert_eq!(importing, "importing: 25 %, 5 of 20 keys");
    }
}
