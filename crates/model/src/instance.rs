//! A service instance: address, tags, weights.

use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Health;
use super::SortedMap;

/// The origin of an instance or a check. The origin decides who may deregister the entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Source {
    /// The agent's config file. The entry exists while the agent runs with that file.
    Config,
    /// The agent's HTTP API. The entry survives restarts of the agent.
    Api,
    /// `/v1/catalog/register`. No agent runs the entry.
    Catalog,
    /// Remora itself: the service `consul`, the check `serfHealth`.
    System,
}

/// The share of traffic by health. A critical instance gets none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Weights {
    pub passing: u16,
    pub warning: u16,
}

impl Default for Weights {
    fn default() -> Self {
        Weights { passing: 1, warning: 1 }
    }
}

impl Weights {
    /// Returns the share of an instance with that health.
    pub fn at(self, health: Health) -> u16 {
        match health {
            Health::Passing => self.passing,
            Health::Warning => self.warning,
            Health::Critical => 0,
        }
    }
}

/// Another address of an instance, by a name such as `wan`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaggedAddress {
    pub address: String,
    pub port: i32,
}

/// The definition of a service instance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceDef {
    /// Unique on its node.
    pub id: Arc<str>,
    pub name: Arc<str>,
    pub tags: Vec<Arc<str>>,
    pub meta: SortedMap<String>,
    /// Empty: the node's address applies.
    pub address: Arc<str>,
    pub tagged_addresses: SortedMap<TaggedAddress>,
    /// As the client sent it. Consul accepts any integer, but traffic can only go to 1..=65535.
    pub port: i32,
    pub weights: Weights,
    pub enable_tag_override: bool,
}

impl ServiceDef {
    /// Returns an instance at its node's address, without a port.
    pub fn new(id: &str, name: &str) -> ServiceDef {
        ServiceDef { id: id.into(), name: name.into(), ..ServiceDef::default() }
    }

    /// Returns whether the instance has the tag. The comparison is case-insensitive.
    pub fn has_tag(&self, tag: &str) -> bool {
        self.tags.iter().any(|t| t.eq_ignore_ascii_case(tag))
    }
}

/// The address of an instance, with its weight for the balancer.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Endpoint {
    /// None in the agent's own datacenter.
    pub datacenter: Option<Arc<str>>,
    pub node: Arc<str>,
    pub id: Arc<str>,
    /// An IP address or a host name.
    pub host: Arc<str>,
    pub port: u16,
    /// The path of the unix socket to connect to instead of host and port.
    pub socket: Option<Arc<str>>,
    pub weight: u16,
}

impl Endpoint {
    /// Returns whether the instance is on this node of the agent's own datacenter.
    pub fn is_on(&self, node: &str) -> bool {
        self.datacenter.is_none() && self.node.eq_ignore_ascii_case(node)
    }

    /// Returns a name of the node that is unique across datacenters: `NODE` or `NODE@DATACENTER`.
    pub fn qualified_node(&self) -> Arc<str> {
        match &self.datacenter {
            Some(datacenter) => format!("{}@{datacenter}", self.node).into(),
            None => self.node.clone(),
        }
    }

    /// Returns the host if it is an IP address.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }
}

/// Returns the host in an address. Clients also send addresses such as `http://10.0.0.7`,
/// `10.0.0.7:80` and `[fd00::7]`.
pub fn host_of(address: &str) -> &str {
    if address.parse::<IpAddr>().is_ok() {
        return address;
    }
    let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let host = authority.rsplit('@').next().unwrap_or_default();
    if let Some((host, _)) = host.strip_prefix('[').and_then(|host| host.split_once(']')) {
        return host;
    }
    host.split_once(':').map_or(host, |(host, _)| host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_is_extracted_from_urls_and_addresses() {
        for (address, host) in [
            ("10.0.0.7", "10.0.0.7"),
            ("fd00::7", "fd00::7"),
            ("db.example.com", "db.example.com"),
            ("http://10.0.0.7", "10.0.0.7"),
            ("10.0.0.7:8080", "10.0.0.7"),
            ("https://u:p@web:8443/a:b?c", "web"),
            ("[fd00::7]", "fd00::7"),
            ("tcp://[fd00::7]:80", "fd00::7"),
            ("", ""),
        ] {
            assert_eq!(host_of(address), host, "{address}");
        }
    }
}
