//! Runs openraft's conformance suites on the log, the state machine and the runtime.

use std::sync::Arc;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::testing::runtime;
use tempfile::TempDir;

use remora_lifecycle::disk::{Disk, RealDisk};
use remora_state::{LEVEL, SnapshotScope};
use remora_telemetry::Metrics;

use crate::clock::ClusterClock;
use crate::feature_level::FeatureLevelGuard;
use crate::memory_guard::MemoryGuard;
use crate::runtime::Runtime;
use crate::storage::log_store::LogStore;
use crate::storage::open::open;
use crate::storage::state_machine::StateMachine;
use crate::types::Types;

struct EmptyStoreBuilder;

impl StoreBuilder<Types, LogStore, StateMachine, TempDir> for EmptyStoreBuilder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<Types>> {
        let dir = super::world::dir();
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let opened = open(&disk, &super::world::config(1, &dir)).unwrap();
        let (mut writer, _) = remora_replica::new(SnapshotScope::Server);
        // The suite applies entries with gaps, which the feed does not allow.
        writer.disable_feed();
        let machine = StateMachine::new(
            writer,
            opened.snapshots,
            Arc::<ClusterClock>::default(),
            &Metrics::default(),
            Arc::new(FeatureLevelGuard::new(LEVEL)),
            Arc::new(MemoryGuard::new(remora_lifecycle::memory::budget().server())),
        );
        Ok((dir, opened.log, machine.allow_gaps()))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_storage_passes_openrafts_suite() {
    Suite::test_all(EmptyStoreBuilder).await.unwrap();
}

#[test]
fn the_runtime_passes_openrafts_suite() {
    runtime::Suite::<Runtime>::test_all();
}
