//! The parts of an agent that run in the simulation: the cluster, the registration of its node, and
//! the etcd and Consul APIs. They start and stop in the order of `src/agent.rs`.

use std::time::Duration;

use tokio::runtime::Handle;

use remora_cluster::{Cluster, Config};
use remora_forward::Forwarder;
use remora_http::{Handler, HttpMetrics, Routes};
use remora_lifecycle::{AgentControl, TaskContext};
use remora_link::{LinkConfig, Links};
use remora_model::limits;
use remora_registration::Registration;
use remora_telemetry::{Logs, Metrics};

use super::api::{Endpoint, Port};

/// The default time without heartbeats after which a node is marked as failed.
pub const PRESENCE_TTL: Duration = Duration::from_secs(5);
/// Time for open requests to end in a clean stop, and then for the cluster's tasks.
const DRAIN: Duration = Duration::from_secs(10);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings of an agent for several datacenters.
#[derive(Clone, Default)]
pub struct Site {
    pub datacenter: Option<&'static str>,
    pub links: Vec<LinkConfig>,
}

/// The handles of a started agent.
#[derive(Clone)]
pub struct Agent {
    pub cluster: Cluster,
    registration: Registration,
    core: TaskContext,
    frontends: TaskContext,
}

impl Agent {
    /// Starts the agent, and opens its port.
    pub async fn start(
        mut config: Config,
        core: TaskContext,
        metrics: &Metrics,
        port: &Port,
        site: Site,
    ) -> Result<Agent, String> {
        config.datacenter =
            site.datacenter.map(remora_state::OwnDatacenter::named).unwrap_or_default();
        let node = remora_registration::Config {
            node: config.name.clone(),
            node_id: None,
            address: config.advertise.ip().to_string(),
            meta: Default::default(),
            presence_ttl: PRESENCE_TTL,
            services: Vec::new(),
            checks: Vec::new(),
            peer_port: config.advertise.port(),
            check_tls: Vec::new(),
            exec_checks: false,
            supervises_app: false,
            recovery: Duration::ZERO,
            lasting_drain: Duration::from_secs(15),
            address_route: None,
            wan_address: None,
            // Registrations would be persisted on the real disk.
            data_dir: None,
        };
        let frontends = core.child();
        let cluster = remora_cluster::start(config, core.clone(), metrics).await;
        let cluster = cluster.map_err(|error| error.to_string())?;
        let registration =
            remora_registration::start(node, cluster.clone(), frontends.clone(), metrics)
                .map_err(|error| error.to_string())?;
        let agent = Agent { cluster, registration, core, frontends };
        let endpoint = agent.endpoint(metrics, site);
        *port.lock().unwrap() = Some(endpoint);
        Ok(agent)
    }

    fn endpoint(&self, metrics: &Metrics, site: Site) -> Endpoint {
        let context = self.frontends.clone();
        let links = Links::default();
        links.configure(site.links);
        links.start(&self.cluster, &context, metrics);
        let requests = HttpMetrics::new(metrics);
        let forwarder = Forwarder::new(&self.cluster, &context);
        let (etcd, rpc) = remora_etcd::routers(
            remora_etcd::Config::default(),
            self.cluster.clone(),
            forwarder.clone(),
            requests.clone(),
            metrics,
            context.clone(),
        );
        let handles = remora_consul::Handles {
            cluster: self.cluster.clone(),
            forwarder,
            links,
            registration: self.registration.clone(),
            requests,
            metrics: metrics.clone(),
            logs: Logs::of_this_process(),
            agent_control: AgentControl::new().0,
            context: context.clone(),
        };
        // Sessions have to expire within a run.
        let session_ttl_min = Duration::from_millis(100);
        let config = remora_consul::Config { session_ttl_min, ..Default::default() };
        let router = remora_consul::router(config, handles).merge(etcd);
        let routes = Routes(&[remora_consul::ROUTE_RULES, remora_etcd::ROUTE_RULES]);
        let for_edges = Handler::new(rpc.before(router.clone()), routes);
        remora_forward::serve_edges(&self.cluster, for_edges, limits::KV_TXN, None, &context);
        Endpoint { runtime: Handle::current(), router, context }
    }

    pub async fn stop(self) {
        tokio::select! {
            // If this fails, the node expires.
            _ = self.registration.withdraw() => {}
            () = self.cluster.until_cut_off() => {}
        }
        self.frontends.shutdown.begin();
        self.frontends.tasks.join(DRAIN).await;
        self.core.shutdown.begin();
        self.core.tasks.join(CLOSE_TIMEOUT).await;
    }
}
