//! The cluster under test, and the check that it is healthy.

use std::net::Ipv4Addr;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use serde_json::Value;

use remora_testkit::{Client, eventually, paths};

use super::load::{Addresses, Load};
use super::network::Network;
use super::node::{Node, Role, Tokens};
use super::sandbox::run;

/// Time that the cluster may take to recover, even after the worst fault.
const SETTLE: Duration = Duration::from_secs(60);
const NAMES: [&str; 5] = ["server-1", "server-2", "server-3", "edge", "sidecar"];
pub const SERVERS: usize = 3;
/// An edge that has policies, and so passes requests about keys on to a server.
const SIDECAR: usize = NAMES.len() - 1;
/// The sidecar's policy, which may read every key. The sidecar still holds no key, because nothing
/// on it reads any.
const POLICY: &str = "builtin/global-read-only";

/// The agents of a run, and their network.
pub struct Cluster {
    pub network: Network,
    pub nodes: Vec<Node>,
    pub addresses: Addresses,
    /// The secret of the ACL token that may do everything.
    pub manager: String,
}

impl Cluster {
    /// Starts three servers and two edges, and waits until the cluster is healthy.
    pub fn start(dir: &Path) -> (Cluster, Load) {
        let network = Network::of(&NAMES, dir);
        let tokens = Tokens::offline();
        let nodes = network.hosts.iter().enumerate().map(|(i, host)| match i {
            _ if i < SERVERS => Node::new(host, Role::Server, &tokens, dir),
            SIDECAR => Node::new(host, Role::Sidecar, &tokens, dir),
            _ => Node::new(host, Role::Edge, &tokens, dir),
        });
        let mut nodes: Vec<Node> = nodes.collect();
        let last = nodes.remove(SERVERS - 1).on_small_disk();
        nodes.insert(SERVERS - 1, last);
        let addresses = Arc::new(RwLock::new(ips(&network)));
        let load = Load::new(addresses.clone(), 1);
        let mut cluster = Cluster { network, nodes, addresses, manager: String::new() };
        cluster.install(&load);
        (cluster, load)
    }

    /// Forms a new cluster of agents that are stopped and have empty disks.
    pub fn install(&mut self, load: &Load) {
        // A server without peers to join bootstraps a cluster.
        self.nodes[0].start(self.network.hosts[0].ip, &[]);
        eventually("the first server leads", SETTLE, || self.status(load, 0).map(drop));
        let manager = Client::new(&load.shared.authority(0)).put("/v1/acl/bootstrap", "").unwrap();
        self.manager = manager.json()["SecretID"].as_str().unwrap().to_owned();
        self.nodes[SIDECAR].token = self.command(load, &["join-token", "--policy", POLICY]);
        for i in 1..NAMES.len() {
            self.launch(i);
        }
        self.settle(load);
        let status = eventually("the sidecar's status", SETTLE, || self.status(load, SIDECAR));
        assert_eq!(status["holds_all_keys"], false, "{status}");
    }

    /// Runs a command of `remora` at the first server, with all rights. Returns its output.
    pub fn command(&self, load: &Load, args: &[&str]) -> String {
        let agent = load.shared.authority(0);
        let flags = ["--http-addr", agent.as_str(), "--token", self.manager.as_str()];
        run(paths::program(), &[args, flags.as_slice()].concat()).trim().to_owned()
    }

    pub fn agents(&self) -> Range<usize> {
        0..NAMES.len()
    }

    pub fn servers(&self) -> Range<usize> {
        0..SERVERS
    }

    pub fn edges(&self) -> Range<usize> {
        SERVERS..NAMES.len()
    }

    /// Returns the server whose disk can be filled.
    pub fn small_disk(&self) -> usize {
        SERVERS - 1
    }

    /// Starts a stopped agent, which gets the host names of the other servers.
    pub fn launch(&mut self, i: usize) {
        let others = NAMES[..SERVERS].iter().filter(|name| **name != NAMES[i]);
        let others: Vec<String> = others.map(|name| (*name).to_owned()).collect();
        self.nodes[i].start(self.network.hosts[i].ip, &others);
    }

    /// Shuts these agents down, and gives their hosts other addresses.
    pub fn stop_and_move(&mut self, agents: Range<usize>) {
        self.nodes[agents.clone()].iter().for_each(Node::request_shutdown);
        self.nodes[agents.clone()].iter_mut().for_each(Node::wait_for_exit);
        self.network.move_hosts(agents);
        *self.addresses.write().unwrap() = ips(&self.network);
    }

    /// Returns `/status` of an agent, or an error unless the agent is ready.
    pub fn status(&self, load: &Load, i: usize) -> Result<Value, String> {
        let agent = load.shared.authority(i);
        let http = &load.shared.http;
        let ready = load.run(http.get(&agent, "/readyz")).map_err(|why| why.to_string())?;
        ready.ok_json().map_err(|why| format!("{}: {why}", self.nodes[i].name))?;
        let status = load.run(http.get(&agent, "/status")).map_err(|why| why.to_string())?;
        status.ok_json()
    }

    /// Waits for a server that reports to be the leader, and returns it.
    pub fn leader(&self, load: &Load) -> usize {
        eventually("a leader", SETTLE, || {
            let leads = |i: &usize| {
                self.nodes[*i].is_running()
                    && self.status(load, *i).is_ok_and(|status| status["raft"] == "leader")
            };
            self.servers()
                .find(leads)
                .ok_or_else(|| "no server reports to be the leader".to_owned())
        })
    }

    /// Waits until a server other than `old` is the leader.
    pub fn wait_for_successor(&self, load: &Load, old: usize) {
        let what = format!("{} gives up leadership", self.nodes[old].name);
        eventually(&what, SETTLE, || {
            let mut others = self.servers().filter(|i| *i != old);
            if others.any(|i| self.status(load, i).is_ok_and(|status| status["raft"] == "leader")) {
                Ok(())
            } else {
                Err("no other server reports to be the leader".to_owned())
            }
        });
    }

    /// Waits until every agent except one accepts a write.
    pub fn wait_for_writes_at_others(&self, load: &Load, faulty: usize) {
        let what = format!("writes continue at all agents but {}", self.nodes[faulty].name);
        for i in self.agents().filter(|i| *i != faulty) {
            eventually(&what, SETTLE, || self.write_through(load, i));
        }
    }

    /// Waits until the edge's instance is healthy. Returns the index at which the health of its
    /// node last changed, which reveals even the shortest failure.
    pub fn healthy_since(&self, load: &Load) -> u64 {
        let agent = load.shared.authority(0);
        eventually("the edge's instance is healthy", SETTLE, || {
            let read = load.shared.http.get(&agent, "/v1/health/service/web?passing&consistent");
            let found = load.run(read).map_err(|why| why.to_string())?.ok_json()?;
            found[0]["Checks"][0]["ModifyIndex"].as_u64().ok_or_else(|| found.to_string())
        })
    }

    /// Waits until all agents are ready and know a leader, the servers agree on voters and term,
    /// and every agent accepts a write.
    pub fn settle(&self, load: &Load) {
        eventually("the cluster is healthy", SETTLE, || self.check_health(load));
    }

    fn check_health(&self, load: &Load) -> Result<(), String> {
        let mut ids = Vec::new();
        let mut views = Vec::new();
        for i in 0..self.nodes.len() {
            let status = self.status(load, i)?;
            if self.nodes[i].is_server() {
                ids.push(status["id"].as_u64().ok_or("no id")?);
                views.push((status["voters"].clone(), status["term"].clone()));
            }
            if status["leader"].is_null() {
                return Err(format!("{} has no leader", self.nodes[i].name));
            }
        }
        ids.sort_unstable();
        let voters = serde_json::json!(ids);
        match views.iter().find(|(seen, term)| *seen != voters || *term != views[0].1) {
            Some(odd) => Err(format!("a server sees {odd:?}, servers are {voters}")),
            None => self.agents().try_for_each(|i| self.write_through(load, i)),
        }
    }

    /// Writes through an agent, without retries.
    fn write_through(&self, load: &Load, i: usize) -> Result<(), String> {
        let (agent, path) = (load.shared.authority(i), format!("/v1/kv/last/{i}"));
        let answer = load.run(load.shared.http.put(&agent, &path, "last"));
        let written = answer.map_err(|why| why.to_string()).and_then(|answer| answer.ok_json());
        written.map(drop).map_err(|why| format!("a write at {} fails: {why}", self.nodes[i].name))
    }

    /// Returns the last lines of every agent's log.
    pub fn logs(&self) -> String {
        self.nodes.iter().map(|node| node.tail() + "\n").collect()
    }
}

fn ips(network: &Network) -> Vec<Ipv4Addr> {
    network.hosts.iter().map(|host| host.ip).collect()
}
