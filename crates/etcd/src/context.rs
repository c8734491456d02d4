//! The settings, handles and caches that all calls share.

use std::sync::Arc;

use tokio::sync::Semaphore;

use remora_cluster::Cluster;
use remora_forward::Forwarder;
use remora_http::{HttpMetrics, RouteMetrics};
use remora_lifecycle::TaskContext;
use remora_model::limits;

use super::config::Config;
use super::event::Events;
use super::far_start::FarStartLog;
use super::metrics::EtcdMetrics;
use super::recent_grants::RecentGrants;

/// State shared by all calls.
pub(super) struct EtcdContext {
    pub config: Config,
    pub cluster: Cluster,
    pub forwarder: Forwarder,
    pub requests: HttpMetrics,
    pub grpc_requests: RouteMetrics,
    pub context: TaskContext,
    pub events: Events,
    pub far_starts: FarStartLog,
    pub grants: RecentGrants,
    /// One permit for each read of history from a server.
    pub fetches: Semaphore,
    pub counts: EtcdMetrics,
}

impl EtcdContext {
    /// Returns once streams and waiters have to end, because this agent stops, or stops applying the log.
    pub(crate) async fn until_stopped(&self) {
        self.context.shutdown.or(self.cluster.until_deputy()).await;
    }

    pub fn new(
        config: Config,
        cluster: Cluster,
        forwarder: Forwarder,
        requests: HttpMetrics,
        counts: EtcdMetrics,
        context: TaskContext,
    ) -> Arc<EtcdContext> {
        Arc::new(EtcdContext {
            config,
            cluster,
            forwarder,
            grpc_requests: requests.route("grpc"),
            requests,
            context,
            events: Events::default(),
            far_starts: FarStartLog::default(),
            grants: RecentGrants::default(),
            fetches: Semaphore::new(limits::PAST_RANGES),
            counts,
        })
    }
}
