//! A cluster of one with an agent that can be restarted.

use std::sync::Arc;
use std::time::Duration;

use remora_cluster::Cluster;
use remora_lifecycle::{Gate, TaskContext};
use remora_model::{CheckDef, CheckKind, Folded, Health, NodeName, ServiceDef};
use remora_state::{CatalogOp, Command, Outcome, State, Topic};
use remora_telemetry::Metrics;

use crate::{Config, Registration, start};

pub(super) const NODE: &str = "web-1";

pub(super) struct Harness {
    pub(super) cluster: Cluster,
    pub(super) context: TaskContext,
    pub(super) registration: Registration,
}

pub(super) fn config(services: Vec<(ServiceDef, Vec<CheckDef>)>) -> Config {
    Config {
        node_id: None,
        node: NodeName::new(NODE).unwrap(),
        address: "10.0.0.1".to_owned(),
        meta: Default::default(),
        presence_ttl: Duration::from_secs(10),
        services,
        checks: Vec::new(),
        peer_port: 8300,
        check_tls: Vec::new(),
        exec_checks: false,
        supervises_app: false,
        recovery: Duration::ZERO,
        lasting_drain: Duration::from_secs(15),
        address_route: None,
        wan_address: None,
        data_dir: None,
    }
}

pub(super) fn service(id: &str) -> ServiceDef {
    let mut def = ServiceDef::new(id, "web");
    def.port = 8080;
    def
}

/// Returns a TTL check without an id and a name, which it gets from its service.
pub(super) fn ttl(seconds: u64) -> CheckDef {
    CheckDef::new("", "", CheckKind::Ttl { ttl: Duration::from_secs(seconds) })
}

impl Harness {
    pub(super) async fn open(services: Vec<(ServiceDef, Vec<CheckDef>)>) -> Harness {
        Harness::enter(Cluster::solo(NodeName::new(NODE).unwrap()), services).await
    }

    /// Starts an agent. Its catalog may contain an earlier run of it.
    pub(super) async fn enter(
        cluster: Cluster,
        services: Vec<(ServiceDef, Vec<CheckDef>)>,
    ) -> Harness {
        Harness::begin(config(services), cluster).await
    }

    pub(super) async fn begin(config: Config, cluster: Cluster) -> Harness {
        let context = TaskContext::default();
        let metrics = Metrics::default();
        let started = start(config, cluster.clone(), context.clone(), &metrics);
        let registration = started.unwrap();
        let opened = tokio::time::timeout(
            Duration::from_secs(5),
            context.readiness_gates.wait(Gate::Registered),
        );
        opened.await.expect("the gate opens");
        Harness { cluster, context, registration }
    }

    /// Crashes the agent and starts it again.
    pub(super) async fn restart(self, services: Vec<(ServiceDef, Vec<CheckDef>)>) -> Harness {
        Harness::enter(self.end().await, services).await
    }

    /// Crashes the agent.
    pub(super) async fn end(self) -> Cluster {
        self.context.shutdown.begin();
        assert!(self.context.tasks.join(Duration::from_secs(5)).await);
        self.cluster
    }

    pub(super) fn state(&self) -> Arc<State> {
        self.cluster.snapshot()
    }

    /// Returns the status and output of a check; none if it is not in the catalog.
    pub(super) fn check(&self, id: &str) -> Option<(Health, String)> {
        let state = self.state();
        state.check(&Folded::new(NODE), id).map(|row| (row.status, row.output.to_string()))
    }

    pub(super) fn status(&self, id: &str) -> Option<Health> {
        self.check(id).map(|(status, _)| status)
    }

    pub(super) fn has(&self, id: &str) -> bool {
        self.state().instance(&Folded::new(NODE), id).is_some()
    }

    /// Returns how many instances of `web` DNS would answer with.
    pub(super) fn healthy(&self) -> usize {
        self.state().healthy("web", None).count()
    }

    /// Changes the catalog without the agent.
    pub(super) async fn catalog(&self, op: CatalogOp) {
        let outcome = self.cluster.propose(Command::Catalog(vec![op])).await.unwrap();
        assert_eq!(outcome, Outcome::Done);
    }

    /// Waits until the condition holds; fails after a minute.
    pub(super) async fn until(&self, what: &str, wanted: impl Fn(&Harness) -> bool) {
        let mut watch = self.cluster.watch([Topic::All]);
        let waiting = async {
            while !wanted(self) {
                // The status board wakes no waiter, so the condition is also polled.
                let look = Duration::from_millis(10);
                let _ = tokio::time::timeout(look, watch.changed()).await;
            }
        };
        let limit = Duration::from_secs(60);
        assert!(tokio::time::timeout(limit, waiting).await.is_ok(), "never: {what}");
    }
}
