//! Decides when a snapshot is due, and how much of the log stays after it. All sizes are in bytes.

use crate::config::LogSizes;

/// The changed rows after which a snapshot is due. Tiny ones take seconds to replay per 10 MiB of log.
const SNAPSHOT_ROWS: u64 = 250_000;
/// About the memory of the smallest row. A snapshot of a large state costs more than a replay saves.
const MIN_ROW_SIZE: u64 = 320;

/// A server's files and state at one moment.
#[derive(Debug, Clone, Copy, Default)]
pub struct Retention {
    pub sizes: LogSizes,
    /// The log since the last snapshot.
    pub grown: u64,
    /// The number of rows that those entries have changed.
    pub changed_rows: u64,
    pub snapshot_file: u64,
    pub is_sending: bool,
    /// The memory of the state at its largest since the last snapshot, and now.
    pub peak_state: u64,
    pub state: u64,
    /// A staged restore has ended since the last snapshot.
    pub has_ended_restore: bool,
    /// The largest state that fits on the disk now, if that is known.
    pub capacity: Option<u64>,
}

impl Retention {
    /// Returns true once the log has grown by more than its floor and by more than the size of the
    /// last snapshot. So snapshots at most double the bytes that are written. While the last snapshot
    /// is being sent, the log must grow twice as much: the entries after that snapshot must still be
    /// there when the transfer ends. A small disk overrides both.
    pub fn is_snapshot_due(self) -> bool {
        let enough = self.sizes.snapshot_bytes.max(self.snapshot_file);
        let enough = if self.is_sending { enough.saturating_mul(2) } else { enough };
        let max_rows = SNAPSHOT_ROWS.max(self.state / MIN_ROW_SIZE);
        self.grown > enough.min(self.capacity.unwrap_or(u64::MAX))
            || self.changed_rows > max_rows && !self.is_sending
            || self.has_shrunk()
    }

    /// A deletion or a compaction frees the disk only with the next snapshot. Until then, a start and
    /// a new server also need the memory of the old state. A restore counts however little it has
    /// staged, because a small server stalls at the memory that it announces.
    pub fn has_shrunk(self) -> bool {
        let freed = self.peak_state.saturating_sub(self.state);
        freed > (self.peak_state / 4).max(self.sizes.segment_bytes as u64) || self.has_ended_restore
    }

    /// Returns the size of the entries before a snapshot that stay for lagging followers.
    pub fn tail(self) -> u64 {
        self.sizes.keep_bytes.min(self.capacity.map_or(u64::MAX, |capacity| capacity / 2))
    }

    /// Returns about the most that the next snapshot takes. Only a snapshot can free the log, so the
    /// log must leave this much room.
    pub fn next_snapshot(self) -> u64 {
        self.state.min(self.snapshot_file + self.grown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn base() -> Retention {
        let sizes = LogSizes {
            snapshot_bytes: 64,
            segment_bytes: 16,
            keep_bytes: 32,
            ..LogSizes::default()
        };
        Retention { sizes, snapshot_file: 10, ..Retention::default() }
    }

    #[test]
    fn a_snapshot_is_due_once_the_log_exceeds_its_threshold() {
        for (case, retention, threshold, tail) in [
            ("a small state", base(), 64, 32),
            ("a large state", Retention { snapshot_file: 100, ..base() }, 100, 32),
            ("a transfer", Retention { is_sending: true, ..base() }, 128, 32),
            ("a large disk", Retention { capacity: Some(500), ..base() }, 64, 32),
            ("a small disk", Retention { capacity: Some(20), is_sending: true, ..base() }, 20, 10),
        ] {
            assert!(!Retention { grown: threshold, ..retention }.is_snapshot_due(), "{case}");
            assert!(Retention { grown: threshold + 1, ..retention }.is_snapshot_due(), "{case}");
            assert_eq!(retention.tail(), tail, "{case}");
        }
    }

    #[test]
    fn a_snapshot_is_due_once_the_state_has_shrunk_by_a_quarter_and_a_segment() {
        for (peak_state, state, expected) in [(100, 75, false), (100, 74, true), (20, 4, false)] {
            let retention = Retention { peak_state, state, ..base() };
            assert_eq!(retention.is_snapshot_due(), expected, "{peak_state} {state}");
        }
    }

    #[test]
    fn a_snapshot_is_due_once_more_rows_have_changed_than_the_state_can_have() {
        for (state, threshold) in [(1 << 20, 250_000), (320_000_000, 1_000_000)] {
            let is_due =
                |changed_rows| Retention { state, changed_rows, ..base() }.is_snapshot_due();
            assert!(!is_due(threshold) && is_due(threshold + 1), "{state}");
        }
    }
}
