//! Compares this edge's state with the servers' checksum after each checkpoint.

use prometheus_client::metrics::counter::Counter;
use tokio::sync::watch;

use remora_lifecycle::run_blocking;
use remora_replica::{Checksum, Replica};
use remora_state::SnapshotScope;

/// The checksums of this agent and of the servers, which arrive in any order.
pub struct ChecksumComparison {
    own: watch::Sender<Option<Checksum>>,
    /// The servers' checksum, until this agent has computed its own for that index.
    theirs: Option<Checksum>,
    /// Counts the mismatches.
    differed: Counter,
}

impl ChecksumComparison {
    pub fn new(differed: Counter) -> ChecksumComparison {
        ChecksumComparison { own: watch::Sender::new(None), theirs: None, differed }
    }

    /// Returns the channel for this agent's own checksum.
    pub fn own(&self) -> watch::Sender<Option<Checksum>> {
        self.own.clone()
    }

    pub fn set_expected(&mut self, theirs: Checksum) {
        self.theirs = Some(theirs);
    }

    /// Discards both checksums, because the state was replaced.
    pub fn begin(&mut self) {
        self.own.send_replace(None);
        self.theirs = None;
    }

    /// Returns true once for each index at which the checksums differ. Checksums of different
    /// indexes are not compared.
    pub fn differs(&mut self) -> bool {
        let (Some(theirs), Some(own)) = (self.theirs, *self.own.borrow()) else { return false };
        if own.at < theirs.at {
            return false;
        }
        self.theirs = None;
        let differs = own.at == theirs.at && own.sum != theirs.sum;
        if differs {
            self.differed.inc();
            tracing::error!(
                at = own.at.index,
                "this agent's state differs from the servers': fetching it again"
            );
        }
        differs
    }
}

/// Computes the checksum of the state after each checkpoint, on a blocking thread.
pub async fn compute_checksums(replica: Replica, own: watch::Sender<Option<Checksum>>) {
    let mut checkpoints = replica.checkpoints();
    while checkpoints.changed().await.is_ok() {
        let Some(state) = replica.take_checkpoint() else { continue };
        let at = state.applied();
        if let Ok(sum) = run_blocking(move || state.checksum(SnapshotScope::Shared)).await {
            own.send_replace(Some(Checksum { at, sum }));
        }
    }
}

#[cfg(test)]
mod tests {
    use remora_model::Applied;

    use super::*;

    fn checksum(index: u64, sum: u32) -> Checksum {
        Checksum { at: Applied { term: 1, index }, sum }
    }

    #[test]
    fn a_mismatch_is_reported_once_whichever_checksum_comes_first() {
        let mut both = ChecksumComparison::new(Counter::default());
        both.set_expected(checksum(5, 7));
        assert!(!both.differs(), "its own is not known yet");
        both.own().send_replace(Some(checksum(5, 8)));
        assert!(both.differs());
        assert!(!both.differs(), "already reported");
        both.own().send_replace(Some(checksum(9, 1)));
        both.set_expected(checksum(9, 2));
        assert!(both.differs());
        assert_eq!(both.differed.get(), 2);
    }

    #[test]
    fn only_checksums_of_the_same_index_and_state_are_compared() {
        let mut both = ChecksumComparison::new(Counter::default());
        both.own().send_replace(Some(checksum(5, 8)));
        both.set_expected(checksum(4, 7));
        assert!(!both.differs(), "it is past that index");
        both.set_expected(checksum(5, 8));
        assert!(!both.differs(), "equal");
        both.set_expected(checksum(5, 7));
        both.begin();
        assert!(!both.differs(), "a new state");
        both.set_expected(checksum(5, 7));
        assert!(!both.differs(), "what was known of the old one is forgotten");
    }
}
