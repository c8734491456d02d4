//! Refuses a restore by a server whose clock is behind, because the new revision is derived from
//! that clock. If the server has not reported its time, only that revision reveals the clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::ensure;

use remora_state::Safeguards;

/// The clocks of two hosts may differ by this much.
pub(super) const TOLERANCE: Duration = Duration::from_secs(10 * 60);
/// 2025-02-01, which precedes every backup. A host with an unset clock also misdates its files.
const EARLIEST: Duration = Duration::from_secs(1_738_368_000);

pub(super) const WARNING: &str = "the new revision is lower than the backup's date requires: the \
    server's clock is behind, or an agent runs an old release. Clients may have seen higher \
    revisions and fencing tokens. Correct that, and restore again before they write";

/// Fails if the server's Unix time, in seconds, is before the `date` of a backup.
pub(super) fn check(server_time_s: Option<u64>, date: SystemTime) -> anyhow::Result<()> {
    ensure!(
        server_time_s.is_none_or(|seconds| Duration::from_secs(seconds) >= min_time(date)),
        "nothing was restored: the server's clock is behind the backup's date, so revisions and \
         fencing tokens could be issued twice. Correct the server's clock. If it is right, correct \
         this host's clock, and the file's date with `touch`"
    );
    Ok(())
}

/// Returns true if the revision after a restore belongs to a time before `date`.
pub(super) fn is_behind(revision: i64, date: SystemTime) -> bool {
    revision.unsigned_abs() < Safeguards::floor_at(min_time(date))
}

/// Returns the lowest Unix time that a correct clock can show after `date`.
fn min_time(date: SystemTime) -> Duration {
    let date = date.duration_since(UNIX_EPOCH).unwrap_or_default().max(EARLIEST);
    date.saturating_sub(TOLERANCE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clock_beyond_the_tolerance_is_refused() {
        const SAVED: u64 = 1_800_000_000;
        let date = UNIX_EPOCH + Duration::from_secs(SAVED);
        let min = SAVED - TOLERANCE.as_secs();
        for (clock, expected) in [(Some(min), true), (Some(min - 1), false), (None, true)] {
            assert_eq!(check(clock, date).is_ok(), expected, "{clock:?}");
        }
        assert!(check(Some(5), UNIX_EPOCH).is_err(), "no clock is set");
    }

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
