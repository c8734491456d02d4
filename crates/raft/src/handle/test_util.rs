//! Methods of [`RaftHandle`] that only this crate's tests call.

use std::sync::Arc;

use remora_lifecycle::disk::{Disk, RealDisk};
use remora_replica::Writer;
use remora_telemetry::Metrics;

use super::RaftHandle;
use crate::config::Config;
use crate::error::OpenError;
use crate::maintenance::take_snapshot;
use crate::network::client::Transport;

impl RaftHandle {
    /// Opens the log in `config.dir` and starts Raft with it. When this returns, the writer has
    /// applied everything that was known to be committed. Raft runs until `shutdown`.
    pub async fn open(
        config: Config,
        writer: Writer,
        transport: Arc<dyn Transport>,
        metrics: &Metrics,
    ) -> Result<RaftHandle, OpenError> {
        RaftHandle::open_on(Arc::new(RealDisk), config, writer, transport, metrics).await
    }

    /// Opens the log like [`RaftHandle::open`], but on the given disk.
    pub async fn open_on(
        disk: Arc<dyn Disk>,
        config: Config,
        writer: Writer,
        transport: Arc<dyn Transport>,
        metrics: &Metrics,
    ) -> Result<RaftHandle, OpenError> {
        RaftHandle::prepare(disk, config).await?.run(writer, transport, metrics).await
    }

    /// Writes a snapshot of the present state, and purges the log before it except for a tail.
    pub async fn snapshot_now(&self) -> std::io::Result<()> {
        take_snapshot(&self.inner.core, self.inner.service.store()).await
    }

    /// Returns the index of the oldest entry in the log.
    pub fn first_entry(&self) -> u64 {
        self.inner.log.first()
    }
}
