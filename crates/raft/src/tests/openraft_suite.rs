//! openraft's own storage test suite, on the log and the state machine here.

use std::sync::Arc;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::testing::runtime;
use tempfile::TempDir;

use crate::raft::clock::ClusterClock;
use crate::raft::feature_level::FeatureLevelGuard;
use crate::raft::runtime::Runtime;
use crate::raft::storage::fs::{Disk, RealDisk};
use crate::raft::storage::log_store::LogStore;
use crate::raft::storage::open::open;
use crate::raft::storage::state_machine::StateMachine;
use crate::raft::types::Types;
use crate::replica;
use crate::state::{LEVEL, SnapshotScope};
use crate::telemetry::Metrics;

struct EmptyStoreBuilder;

impl StoreBuilder<Types, LogStore, StateMachine, TempDir> for EmptyStoreBuilder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<Types>> {
        let dir = super::world::dir();
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let opened = open(&disk, &super::world::config(1, &dir)).unwrap();
        let (writer, _) = replica::new(SnapshotScope::Server);
        let machine = StateMachine::new(
            writer,
            opened.snapshots,
            Arc::<ClusterClock>::default(),
            &Metrics::default(),
            Arc::new(FeatureLevelGuard::new(LEVEL)),
        );
        Ok((dir, opened.log, machine))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openrafts_suite_passes() {
    Suite::test_all(EmptyStoreBuilder).await.unwrap();
}

#[test]
fn the_runtime_passes_openrafts_suite() {
    runtime::Suite::<Runtime>::test_all();
}
