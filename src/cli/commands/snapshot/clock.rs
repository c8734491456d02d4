//! Detects a restore by a server whose clock is behind, from the revision that it has derived from
//! that clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use remora_state::Safeguards;

/// The clocks of two hosts may differ by this much.
pub(super) const TOLERANCE: Duration = Duration::from_secs(10 * 60);
/// 2025-02-01, which precedes every backup. A host with an unset clock also misdates its files.
const EARLIEST: Duration = Duration::from_secs(1_738_368_000);

pub(super) const WARNING: &str = "the new revision is lower than the backup's date requires: the \
    server's clock is behind, or an agent runs an old release. Clients may have seen higher \
    revisions and fencing tokens. Correct that, and restore again before they write";

/// Returns true if the revision after a restore belongs to a time before `date`.
pub(super) fn is_behind(revision: i64, date: SystemTime) -> bool {
    let date = date.duration_since(UNIX_EPOCH).unwrap_or_default().max(EARLIEST);
    revision.unsigned_abs() < Safeguards::floor_at(date.saturating_sub(TOLERANCE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revision_from_before_the_backup_reveals_a_slow_clock() {
        const SAVED: u64 = 1_800_000_000;
        let date = UNIX_EPOCH + Duration::from_secs(SAVED);
        for (clock, expected) in [(SAVED + 3600, false), (SAVED - 60, false), (SAVED - 3600, true)]
        {
            let revision = Safeguards::floor_at(Duration::from_secs(clock)).cast_signed();
            assert_eq!(is_behind(revision, date), expected, "{clock}");
        }
        assert!(is_behind(1_000_000_005, UNIX_EPOCH), "no clock is set");
    }
}
