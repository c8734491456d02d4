//! The cluster under test, and the check that it is healthy.

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use serde_json::Value;

use remora_testkit::{Client, eventually};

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
}

impl Cluster {
    /// Starts three servers and two edges, and waits until the cluster is healthy.
    pub fn start(dir: &Path) -> (Cluster, Load) {
        let network = Network::of(&NAMES, dir);
        let tokens = Tokens::offline();
        let nodes = network.hosts.iter().enumerate().map(|(i, host)| match i {
            0..SERVERS => Node::new(host, Role::Server, &tokens, dir),
            _ => Node::new(host, Role::Edge, &tokens, dir),
        });
        let mut nodes: Vec<Node> = nodes.collect();
        let last = nodes.remove(SERVERS - 1).on_small_disk();
        nodes.insert(SERVERS - 1, last);
        let addresses = Arc::new(RwLock::new(ips(&network)));
        let load = Load::new(addresses.clone());
        let mut cluster = Cluster { network, nodes, addresses };
        // A server without peers to join bootstraps a cluster.
        cluster.nodes[0].start(cluster.network.hosts[0].ip, &[]);
        eventually("the first server leads", SETTLE, || cluster.status(&load, 0).map(drop));
        cluster.nodes[SIDECAR].token = restricted_token(&load);
        for i in 1..NAMES.len() {
            cluster.launch(i);
        }
        cluster.settle(&load);
        let status = eventually("the sidecar's status", SETTLE, || cluster.status(&load, SIDECAR));
        assert_eq!(status["holds_all_keys"], false, "{status}");
        (cluster, load)
    }

    pub fn servers(&self) -> std::ops::Range<usize> {
        0..SERVERS
    }

    pub fn edges(&self) -> std::ops::Range<usize> {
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

    /// Gives every host another address. No agent may be running.
    pub fn move_all(&mut self) {
        self.network.move_all();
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
            None => self.write_through_all(load),
        }
    }

    /// Writes through every agent, without retries.
    fn write_through_all(&self, load: &Load) -> Result<(), String> {
        for i in 0..self.nodes.len() {
            let (agent, path) = (load.shared.authority(i), format!("/v1/kv/last/{i}"));
            let answer = load.run(load.shared.http.put(&agent, &path, "last"));
            answer
                .map_err(|why| why.to_string())?
                .ok_json()
                .map_err(|why| format!("{} rejects a write: {why}", self.nodes[i].name))?;
        }
        Ok(())
    }

    /// Returns the last lines of every agent's log.
    pub fn logs(&self) -> String {
        self.nodes.iter().map(|node| node.tail() + "\n").collect()
    }
}

/// Has the first server create a join token with a policy.
fn restricted_token(load: &Load) -> String {
    let agent = load.shared.authority(0);
    let manager = Client::new(&agent).put("/v1/acl/bootstrap", "").unwrap();
    let manager = manager.json()["SecretID"].as_str().unwrap().to_owned();
    let args = ["join-token", "--policy", POLICY, "--http-addr", &agent, "--token", &manager];
    run(env!("CARGO_BIN_EXE_remora"), &args).trim().to_owned()
}

fn ips(network: &Network) -> Vec<Ipv4Addr> {
    network.hosts.iter().map(|host| host.ip).collect()
}
