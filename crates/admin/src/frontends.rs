//! What these endpoints need from the agent's other frontends. The root package implements it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use serde_json::Value;

use remora_access::{Resource, Visibility};
use remora_admin_api::{
    FileProgress, InstanceName, UpstreamCalls, UpstreamInstance, UpstreamTotal,
};
use remora_dns::QueryTotals;
use remora_model::{KeyRange, Position};
use remora_proxy::Traffic;

/// The interface to this agent's other frontends. Some lists are JSON, because a frontend defines
/// their rows.
pub trait Frontends: Send + Sync {
    /// Returns the balancer's status of each instance.
    fn upstreams(&self) -> Vec<UpstreamInstance>;
    /// Returns the balancer's totals of each upstream.
    fn upstream_totals(&self) -> Vec<UpstreamTotal>;
    /// Returns the service, the listener and the traffic of each upstream since the previous call.
    fn take_upstream_traffic(&self) -> Vec<(String, String, Traffic)>;
    /// Returns the calls of each upstream, with the instances of the services that `has_details`
    /// accepts.
    fn calls(&self, has_details: &dyn Fn(&str) -> bool) -> Vec<UpstreamCalls>;
    /// Returns the DNS queries since the agent's start.
    fn dns_totals(&self) -> QueryTotals;
    /// Takes an instance out of the upstreams of this agent.
    fn eject(&self, instance: &InstanceName, period: Duration) -> Result<(), String>;
    /// Ends the ejection of an instance.
    fn readmit(&self, instance: &InstanceName) -> Result<(), String>;
    /// Returns the dependencies of each written file, as far as `is_visible` accepts their names,
    /// and `may_read` the keys whose values the file has read.
    fn files(
        &self,
        is_visible: &dyn Fn(Resource, &str) -> bool,
        may_read: &dyn Fn(&[KeyRange]) -> bool,
    ) -> Value;
    /// Returns how far each file has followed the writes, of which the agent has those up to `now`.
    fn file_progress(&self, now: Position, with_reads: bool) -> Vec<FileProgress>;
    /// Returns whether a file is yet to be rendered, or its reload is yet to finish.
    fn has_pending_files(&self) -> bool;
    /// Renders a file now. Returns false if this agent does not write it.
    fn render(&self, file: &str) -> bool;
    /// Returns the times of the last and the next run of this agent's checks with a visible id.
    fn checks(&self, is_visible: &dyn Fn(&str) -> bool) -> Value;
    /// Returns the state with the latest results of this agent's checks.
    fn with_latest(&self, state: Arc<remora_state::State>) -> Arc<remora_state::State>;
    /// Returns whether this or an earlier call has found a healthy instance of this agent, or none at all.
    fn has_been_healthy(&self) -> bool;
    /// Returns the SRV records with which DNS answers for a service, as far as `reader` sees them.
    fn dns(&self, service: &str, reader: Visibility) -> Vec<String>;
    /// Takes this agent's instances out of service until it stops.
    fn drain(&self) -> BoxFuture<'_, Result<DrainReach, String>>;
}

/// How far a drain has spread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrainReach {
    /// Only this agent has it.
    Pending,
    /// The cluster has it, but has not sent it to every connected agent in time.
    Committed,
    /// It was sent to all connected agents.
    Confirmed,
}
