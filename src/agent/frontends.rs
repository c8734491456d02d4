//! Connects the admin endpoints to this agent's other frontends, which `admin` does not depend on.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use serde::Serialize;
use serde_json::Value;

use remora_access::{Resource, Visibility};
use remora_admin::DrainReach;
use remora_admin_api::{
    FileProgress, InstanceName, UpstreamCalls, UpstreamInstance, UpstreamTotal,
};
use remora_dns::QueryTotals;
use remora_files::{Progress, Renders};
use remora_lifecycle::Gate;
use remora_model::{KeyRange, Position};
use remora_proxy::{Proxy, Traffic};
use remora_registration::Registration;
use remora_state::State;

use super::app::Listing;

/// Handles of the frontends that the admin endpoints call.
pub(super) struct Frontends {
    pub(super) upstreams: Proxy,
    pub(super) renders: Renders,
    pub(super) files: tokio::sync::watch::Receiver<Progress>,
    pub(super) registration: Registration,
    pub(super) dns: remora_dns::Handle,
    pub(super) listing: Listing,
    /// A later failure must not make the pod unready: for its Services, its own probes decide.
    pub(super) was_healthy: AtomicBool,
}

fn json(rows: impl Serialize) -> Value {
    serde_json::to_value(rows).unwrap_or_default()
}

fn parts(instance: &InstanceName) -> (&str, &str, Option<&str>) {
    (&instance.service, &instance.id, instance.node.as_deref())
}

impl remora_admin::Frontends for Frontends {
    fn upstreams(&self) -> Vec<UpstreamInstance> {
        self.upstreams.status()
    }

    fn upstream_totals(&self) -> Vec<UpstreamTotal> {
        self.upstreams.totals()
    }

    fn take_upstream_traffic(&self) -> Vec<(String, String, Traffic)> {
        self.upstreams.take_traffic()
    }

    fn calls(&self, has_details: &dyn Fn(&str) -> bool) -> Vec<UpstreamCalls> {
        self.upstreams.calls(has_details)
    }

    fn dns_totals(&self) -> QueryTotals {
        self.dns.totals()
    }

    fn eject(&self, instance: &InstanceName, period: Duration) -> Result<(), String> {
        self.upstreams.eject(parts(instance), period).map_err(|error| error.to_string())
    }

    fn readmit(&self, instance: &InstanceName) -> Result<(), String> {
        self.upstreams.readmit(parts(instance)).map_err(|error| error.to_string())
    }

    fn files(
        &self,
        is_visible: &dyn Fn(Resource, &str) -> bool,
        may_read: &dyn Fn(&[KeyRange]) -> bool,
    ) -> Value {
        let mut files = self.renders.status(may_read);
        for file in &mut files {
            file.keys.retain(|key| is_visible(Resource::Key, key));
            file.prefixes.retain(|prefix| is_visible(Resource::Key, prefix));
            file.services.retain(|service| is_visible(Resource::Service, service));
        }
        json(files)
    }

    fn file_progress(&self, now: Position, with_reads: bool) -> Vec<FileProgress> {
        self.renders.progress(now, with_reads)
    }

    fn has_pending_files(&self) -> bool {
        let files = self.files.borrow();
        !files.open_updates.is_empty() || files.finished_reloads < files.requested_reloads
    }

    fn render(&self, file: &str) -> bool {
        self.renders.render(file)
    }

    fn checks(&self, is_visible: &dyn Fn(&str) -> bool) -> Value {
        let mut times = self.registration.probe_times();
        times.retain(|time| is_visible(&time.check));
        json(times)
    }

    fn with_latest(&self, state: Arc<State>) -> Arc<State> {
        self.registration.with_latest(state)
    }

    fn has_been_healthy(&self) -> bool {
        let Listing { cluster, gates, .. } = &self.listing;
        let (is_registered, state) = (gates.is_open(Gate::Registered), cluster.snapshot());
        let is_healthy = is_registered
            && !state.is_failed(&cluster.name().folded())
            && self.listing.has_healthy_instance(&state);
        self.was_healthy.fetch_or(is_healthy, Ordering::Relaxed) || is_healthy
    }

    fn dns(&self, service: &str, reader: Visibility) -> Vec<String> {
        self.dns.answers.records(service, reader)
    }

    fn drain(&self) -> BoxFuture<'_, Result<DrainReach, String>> {
        Box::pin(async { self.listing.drain_until_stop().await.map_err(|error| error.to_string()) })
    }
}
