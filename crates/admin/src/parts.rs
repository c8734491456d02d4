//! The state that all handlers share.

use std::sync::Arc;

use axum::extract::State;
use tokio::sync::watch;

use remora_access::{Caller, Denied};
use remora_admin_api::ListenerInfo;
use remora_cluster::{Cluster, Credential};
use remora_forward::Forwarder;
use remora_http::HttpMetrics;
use remora_identity::ApiIssuer;
use remora_lifecycle::{Shutdown, TaskContext};
use remora_telemetry::Metrics;

use super::frontends::Frontends;

/// The name of the listener for other agents.
pub const CLUSTER: &str = "cluster";

/// State shared by the handlers of the agent's own endpoints.
pub struct AdminParts {
    pub cluster: Cluster,
    pub forwarder: Forwarder,
    pub context: TaskContext,
    /// Begins while the agent still serves, so that load balancers stop sending it requests.
    pub delayed_shutdown: Shutdown,
    pub metrics: Metrics,
    pub requests: HttpMetrics,
    /// The listeners that are open at the moment.
    pub listeners: watch::Receiver<Vec<ListenerInfo>>,
    pub frontends: Box<dyn Frontends>,
    /// True if the agent serves the web UI. Browsers are then redirected to it from `/`.
    pub has_ui: bool,
    /// True if this agent syncs Kubernetes Services. Its node must then have [`crate::SYNC_META`].
    pub is_sync: bool,
    /// Set if this server issues the certificate of its API.
    pub api_issuer: Option<Arc<ApiIssuer>>,
}

/// Extracts the [`AdminParts`] for a handler, and dereferences to them.
pub(super) type AdminState = State<Arc<AdminParts>>;

impl AdminParts {
    /// Authenticates the caller of a route under `/status`. As under `/v1/`, a token that ACLs do not
    /// know is denied: a filtered response would report that nothing exists.
    ///
    /// A token that this agent cannot judge yet counts as none, so that the status can show why.
    pub(super) async fn caller(&self, credential: &Credential) -> Result<Caller, Denied> {
        let Ok(requester) = self.cluster.authenticate(credential).await else {
            return Ok(Caller::Nobody);
        };
        self.cluster.snapshot().authorizer_or_anonymous(&requester.caller)?;
        Ok(requester.caller)
    }
}
