//! Several agents that form one cluster.

use std::time::Duration;

use super::agent::{Agent, AgentSpec};
use super::wait::eventually;

const SETTLE: Duration = Duration::from_secs(60);

/// The servers of one cluster.
pub struct Cluster {
    pub servers: Vec<Agent>,
}

impl Cluster {
    /// Starts `size` servers, of which the first bootstraps the cluster, and waits until all are
    /// voters.
    pub fn of(size: usize) -> Cluster {
        Cluster::with(size, |_, spec| spec)
    }

    /// Starts a cluster like [`Cluster::of`]. `configure` may change the config of each server.
    pub fn with(size: usize, configure: impl Fn(usize, AgentSpec) -> AgentSpec) -> Cluster {
        let mut specs: Vec<AgentSpec> =
            (0..size).map(|i| AgentSpec::server(&format!("server-{i}"))).collect();
        let founder = specs[0].loopback.peer();
        for (i, spec) in specs.iter_mut().enumerate() {
            let join = if i == 0 { vec![] } else { vec![founder.clone()] };
            *spec = configure(i, spec.clone().joining(join));
        }
        let mut servers = Vec::new();
        for spec in specs {
            servers.push(Agent::start(spec));
        }
        let cluster = Cluster { servers };
        cluster.wait_voters(size);
        cluster
    }

    pub fn peers(&self) -> Vec<String> {
        self.servers.iter().map(|server| server.spec.loopback.peer()).collect()
    }

    /// Waits until every running server sees `count` voters and one leader.
    pub fn wait_voters(&self, count: usize) {
        for server in &self.servers {
            let client = server.client();
            eventually(&format!("{} sees {count} voters", server.spec.name), SETTLE, || {
                let status = client.get("/status")?.json();
                let voters = status["voters"].as_array().map_or(0, Vec::len);
                let has_leader = status["leader"].as_u64().is_some();
                if voters == count && has_leader { Ok(()) } else { Err(status.to_string()) }
            });
        }
    }

    /// Waits for a leader. Returns its position in `servers`.
    pub fn leader(&self) -> usize {
        eventually("a leader", SETTLE, || {
            for (i, server) in self.servers.iter().enumerate() {
                if let Ok(answer) = server.client().get("/status")
                    && answer.status == 200
                    && answer.json()["raft"] == "leader"
                {
                    return Ok(i);
                }
            }
            Err("no server says that it leads".to_owned())
        })
    }
}
