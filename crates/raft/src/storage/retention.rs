//! Decides when a snapshot is due, after which the log is compacted.

/// Returns true once the log has grown by more than `floor` and by more than the size of the last
/// snapshot. So snapshots at most double the bytes that are written. While the last snapshot is
/// being sent, the log must grow twice as much: the entries after that snapshot must still be there
/// when the transfer ends.
pub fn snapshot_due(grown: u64, last_snapshot: u64, floor: u64, sending: bool) -> bool {
    let enough = floor.max(last_snapshot);
    grown > if sending { enough.saturating_mul(2) } else { enough }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_state_waits_for_the_floor() {
        assert!(!snapshot_due(64, 10, 64, false));
        assert!(snapshot_due(65, 10, 64, false));
    }

    #[test]
    fn a_large_state_waits_for_its_own_size() {
        assert!(!snapshot_due(65, 100, 64, false));
        assert!(snapshot_due(101, 100, 64, false));
    }

    #[test]
    fn a_snapshot_transfer_delays_the_next_snapshot() {
        assert!(!snapshot_due(128, 10, 64, true));
        assert!(snapshot_due(129, 10, 64, true));
    }
}
