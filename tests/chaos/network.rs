//! The test network: a bridge and one namespace per agent. Hosts can change their addresses, and
//! links can be cut.

use std::fs;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::sandbox::run;

const BRIDGE: &str = "bridge";
/// Address of the clients. They are on the bridge itself, so that cuts between agents don't affect
/// them.
const CLIENTS: &str = "10.83.255.254/16";

/// Packet filter in an agent's namespace. It drops packets from the agents in the set. The second
/// chain has the rules of closed ports.
const FILTER: &str = "
table inet chaos {
    set unheard { type ipv4_addr; }
    chain input {
        type filter hook input priority 0; policy accept;
        ip saddr @unheard drop
    }
    chain ports {
        type filter hook input priority 1; policy accept;
    }
}
";

/// An agent's network namespace, with one interface on the bridge.
#[derive(Debug)]
pub struct Host {
    pub name: String,
    pub ip: Ipv4Addr,
    /// The namespace, as a file that `nsenter` accepts.
    pub namespace: PathBuf,
}

/// All hosts on the bridge.
pub struct Network {
    pub hosts: Vec<Host>,
    /// The file that is mounted over `/etc/hosts`.
    names: PathBuf,
    /// Number of times that the hosts got new addresses.
    moves: u8,
}

impl Network {
    /// Creates hosts with these names, each of which reaches all others.
    pub fn of(names: &[&str], dir: &Path) -> Network {
        let namespaces = dir.join("network");
        fs::create_dir_all(&namespaces).unwrap();
        let at = namespaces.to_str().unwrap();
        run("mount", &["-t", "tmpfs", "-o", "size=1m", "network", at]);
        run("ip", &["link", "set", "lo", "up"]);
        run("ip", &["link", "add", BRIDGE, "type", "bridge"]);
        run("ip", &["address", "add", CLIENTS, "dev", BRIDGE]);
        run("ip", &["link", "set", BRIDGE, "up"]);
        let hosts = names.iter().map(|name| create_host(name, &namespaces)).collect();
        let file = dir.join("hosts");
        fs::write(&file, "").unwrap();
        run("mount", &["--bind", file.to_str().unwrap(), "/etc/hosts"]);
        let mut network = Network { hosts, names: file, moves: 0 };
        network.assign_addresses(0..names.len());
        network
    }

    /// Gives these hosts addresses that were never used before. The host names stay.
    pub fn move_hosts(&mut self, hosts: Range<usize>) {
        self.moves += 1;
        self.assign_addresses(hosts);
    }

    fn assign_addresses(&mut self, hosts: Range<usize>) {
        for (host, i) in self.hosts[hosts].iter_mut().zip(1..) {
            host.ip = Ipv4Addr::new(10, 83, self.moves, i);
            host.run("ip", &["address", "flush", "dev", "eth0"]);
            host.run("ip", &["address", "add", &format!("{}/16", host.ip), "dev", "eth0"]);
        }
        let mut names = String::from("127.0.0.1 localhost\n");
        for host in &self.hosts {
            names += &format!("{} {}\n", host.ip, host.name);
        }
        // The file is rewritten in place, because the bind mount refers to its inode.
        fs::write(&self.names, names).unwrap();
    }

    /// Drops packets from `from` to `to`. Packets in the other direction still arrive.
    pub fn drop_packets(&self, to: usize, from: usize) {
        let element = format!("{{ {} }}", self.hosts[from].ip);
        self.hosts[to].run("nft", &["add", "element", "inet", "chaos", "unheard", &element]);
    }

    /// Drops packets between two hosts in both directions.
    pub fn cut(&self, one: usize, other: usize) {
        self.drop_packets(one, other);
        self.drop_packets(other, one);
    }

    /// Applies an nftables verdict to all packets to a port of a host, also on open connections.
    /// The connections that the host itself opens still work.
    pub fn close_port(&self, host: usize, port: u16, verdict: &str) {
        let rule = format!("add rule inet chaos ports tcp dport {port} {verdict}");
        self.hosts[host].run("nft", &[&rule]);
    }

    /// Like `close_port`, only for the connections that one host opens.
    pub fn close_port_for(&self, caller: usize, host: usize, port: u16, verdict: &str) {
        let caller = self.hosts[caller].ip;
        let rule =
            format!("add rule inet chaos ports ip saddr {caller} tcp dport {port} {verdict}");
        self.hosts[host].run("nft", &[&rule]);
    }

    /// Heals all cuts, and opens all ports.
    pub fn heal(&self) {
        for host in &self.hosts {
            host.run("nft", &["flush set inet chaos unheard; flush chain inet chaos ports"]);
        }
    }
}

impl Host {
    /// Runs a program inside this host's network namespace, and waits for its end.
    fn run(&self, program: &str, args: &[&str]) -> String {
        let namespace = format!("--net={}", self.namespace.display());
        run("nsenter", &[&[namespace.as_str(), "--", program], args].concat())
    }
}

fn create_host(name: &str, namespaces: &Path) -> Host {
    let namespace = namespaces.join(name);
    fs::write(&namespace, "").unwrap();
    let file = namespace.to_str().unwrap();
    run("unshare", &[&format!("--net={file}"), "--", "true"]);
    run("ip", &["link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", file]);
    run("ip", &["link", "set", name, "master", BRIDGE, "up"]);
    let host = Host { name: name.to_owned(), ip: Ipv4Addr::UNSPECIFIED, namespace };
    host.run("ip", &["link", "set", "lo", "up"]);
    host.run("ip", &["link", "set", "eth0", "up"]);
    host.run("nft", &[FILTER]);
    host
}
