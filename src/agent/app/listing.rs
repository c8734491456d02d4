//! Puts the app's instances in service once it has started, and takes them out before it stops.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use remora_admin::DrainReach;
use remora_cluster::Cluster;
use remora_lifecycle::{Backoff, Gate, ReadinessGates};
use remora_model::{Folded, Health};
use remora_registration::{
    Registration, RegistrationError, RestartPhase, app_instances, awaits_app, replicated_services,
    service_that_needs,
};
use remora_state::{State, Topic};

/// How long to wait until all agents know that the app is out of service. It takes milliseconds.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum and maximum backoff before the end of a restart is sent again.
const RETRY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

/// The app's instances in the catalog.
#[derive(Clone)]
pub(in crate::agent) struct Listing {
    pub(in crate::agent) cluster: Cluster,
    pub(in crate::agent) registration: Registration,
    pub(in crate::agent) gates: ReadinessGates,
}

impl Listing {
    pub(super) fn is_empty(&self) -> bool {
        app_instances(&self.cluster.snapshot(), &self.cluster.name().folded()).is_empty()
    }

    /// Returns false while the latest result of one of the app's checks is critical.
    pub(in crate::agent) fn is_healthy(&self) -> bool {
        self.passes_in(&self.registration.with_latest(self.cluster.snapshot()))
    }

    /// Another replica may stop only once this holds in the catalog, where clients look.
    fn passes_in(&self, state: &State) -> bool {
        let own = app_instances(state, &self.cluster.name().folded());
        own.iter().flat_map(|view| view.checks).all(|check| check.status != Health::Critical)
    }

    /// Returns false while all of the app's instances are critical in the catalog. Some may fail by
    /// design, such as the `primary` of a database's replica.
    pub(in crate::agent) fn has_healthy_instance(&self, state: &State) -> bool {
        let own = app_instances(state, &self.cluster.name().folded());
        own.is_empty()
            || own.iter().any(|view| view.checks.iter().all(|it| it.status != Health::Critical))
    }

    pub(super) fn replicated_services(&self) -> BTreeSet<String> {
        replicated_services(&self.cluster.snapshot(), &self.cluster.name().folded())
    }

    /// Waits until no agent sends new clients to the app, then for `pause`, so that clients in
    /// transit arrive.
    pub(super) async fn drain(&self, pause: Duration) {
        let confirmed = async {
            match self.registration.drain().await {
                Ok(()) => self.cluster.reached_all().await,
                Err(error) => {
                    tracing::warn!(%error, "cannot take the app out of service before it stops");
                    false
                }
            }
        };
        tokio::select! {
            confirmed = timeout(CONFIRM_TIMEOUT, confirmed) => if confirmed != Ok(true) {
                tracing::warn!("not every agent has confirmed that the app is out of service");
            },
            () = self.cluster.until_cut_off() => return,
        }
        sleep(pause).await;
    }

    /// Takes the node out of service until the agent stops. Unlike [`Self::drain`], it waits for an
    /// election: no app is held up.
    pub(in crate::agent) async fn drain_until_stop(&self) -> Result<DrainReach, RegistrationError> {
        self.registration.drain_until_stop().await?;
        if self.registration.has_pending_changes() {
            return Ok(DrainReach::Pending);
        }
        tracing::info!("drained: this node is out of service");
        let is_confirmed = timeout(CONFIRM_TIMEOUT, self.cluster.reached_all()).await == Ok(true);
        Ok(if is_confirmed { DrainReach::Confirmed } else { DrainReach::Committed })
    }

    /// Announces a restart. If a replicated service would have no instance meanwhile, waits until
    /// it has another one, but at most for `max_wait`.
    pub(super) async fn wait_for_turn(&self, replicated: &BTreeSet<String>, max_wait: Duration) {
        let node = self.cluster.name().folded();
        let replicated = replicated | &self.replicated_services();
        let is_free = |state: &State| service_that_needs(state, &node, &replicated).is_none();
        let turn = async {
            // Without the cluster there are no turns, and all replicas would restart at once.
            self.record(RestartPhase::Announced).await;
            if let Some(service) = service_that_needs(&self.cluster.snapshot(), &node, &replicated)
            {
                tracing::info!(service, "the restart waits until another instance is healthy");
            }
            self.until(is_free).await;
        };
        if replicated.is_empty() {
            // There is nobody to wait for. The announcement only informs the app's clients.
            let _ = timeout(CONFIRM_TIMEOUT, turn).await;
        } else if timeout(max_wait, turn).await.is_err() {
            tracing::warn!("restarting although no other instance is known to be healthy");
        }
    }

    /// Ends the wait for the app's start, for the instances of `service` or else for all.
    pub(super) async fn release(&self, service: Option<Folded>) {
        // An error means that the agent is stopping.
        let _ = self.registration.release_instances(service).await;
    }

    pub(super) fn has_instance_of(&self, services: &[Folded]) -> bool {
        let (state, node) = (self.cluster.snapshot(), self.cluster.name().folded());
        state.instances_on_node(&node).any(|row| services.contains(&Folded::new(&row.def.name)))
    }

    /// Waits until the catalog shows the [`Self::release`] of these services.
    pub(super) async fn until_released(&self, services: &[Folded]) {
        let node = self.cluster.name().folded();
        self.until(|state| !services.iter().any(|name| awaits_app(state, &node, name))).await;
    }

    /// Discards the results of the old app's checks.
    pub(super) async fn reset_checks(&self) {
        // An error means that the agent is stopping.
        let _ = self.registration.reset_checks().await;
    }

    /// Ends the drain, and finishes the restart once the new app is healthy, or after `max_wait`.
    pub(super) async fn resume(self, max_wait: Duration) {
        self.record(RestartPhase::Started).await;
        // A check that goes on failing has logged that.
        let _ = timeout(max_wait, self.until(|state| self.passes_in(state))).await;
        self.record(RestartPhase::Finished).await;
        self.gates.close(Gate::Restarting);
    }

    /// Retries without a limit, because a drained app gets no clients.
    async fn record(&self, phase: RestartPhase) {
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        while let Err(error) = self.registration.restart(phase).await {
            tracing::debug!(%error, ?phase, "cannot record the restart yet");
            sleep(backoff.next_delay()).await;
        }
    }

    async fn until(&self, holds: impl Fn(&State) -> bool) {
        let mut catalog = self.cluster.watch([Topic::Checks, Topic::Services]);
        while !holds(&self.cluster.snapshot()) {
            catalog.changed().await;
        }
    }
}
