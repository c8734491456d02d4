//! Validated configuration of DNS.

use std::net::SocketAddr;
use std::time::Duration;

use remora_model::{Namespace, NodeName};
use remora_net::is_loopback;

use super::Error;
use super::zone::{Domain, ServiceTtl, Soa, Zone, seconds};

/// Where names outside our domains are looked up.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Forward {
    /// Not forwarded: the answer is REFUSED.
    #[default]
    Off,
    /// The servers of `/etc/resolv.conf`.
    System,
    Servers(Vec<SocketAddr>),
}

/// The settings of the DNS frontend.
#[derive(Debug, Clone)]
pub struct Config {
    /// UDP and TCP; port 0 takes the same free port for both.
    pub listen: Vec<SocketAddr>,
    /// Allows addresses beyond loopback, although DNS isn't encrypted.
    pub insecure: bool,
    /// For example `remora` and `consul`. Answers to reverse lookups use the first.
    pub domains: Vec<String>,
    pub datacenter: remora_state::OwnDatacenter,
    /// The namespace of the services that queries do not qualify.
    pub namespace: Namespace,
    pub node_ttl: Duration,
    /// By service name, `prefix*` or `*`. Without a match the TTL is 0.
    pub service_ttl: Vec<(String, Duration)>,
    /// Leave out instances whose health is warning.
    pub only_passing: bool,
    /// True if answers cover all that the agent replicates, whatever ACLs allow.
    pub ignore_acls: bool,
    /// Most A and AAAA records in an answer.
    pub a_record_limit: Option<usize>,
    /// Most records in an answer over UDP.
    pub udp_answer_limit: Option<usize>,
    pub forward: Forward,
    pub soa: Soa,
    /// Factor for the weights of instances in SRV records.
    pub weight_scale: u16,
    /// After this time without contact to the cluster, names of ours get SERVFAIL; none: no limit.
    pub max_stale: Option<Duration>,
    /// UDP queries per second from one source beyond loopback; 0: no limit.
    pub rate_limit: u32,
    /// UDP worker tasks per address.
    pub workers: usize,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            listen: vec![SocketAddr::from(([127, 0, 0, 1], 8600))],
            insecure: false,
            domains: vec!["remora".to_owned(), "consul".to_owned()],
            datacenter: remora_state::OwnDatacenter::default(),
            namespace: Namespace::default(),
            node_ttl: Duration::ZERO,
            service_ttl: Vec::new(),
            only_passing: false,
            ignore_acls: false,
            a_record_limit: None,
            udp_answer_limit: None,
            forward: Forward::Off,
            soa: Soa::default(),
            weight_scale: 1,
            max_stale: None,
            rate_limit: 1000,
            workers: 1,
        }
    }
}

impl Config {
    /// Returns the settings that shape answers, validated and converted.
    pub fn zone(&self, agent: NodeName) -> Result<Zone, Error> {
        let parse = |name: &String| {
            Domain::parse(name).ok_or_else(|| Error::Domain { domain: name.clone() })
        };
        if self.domains.is_empty() {
            return Err(Error::NoDomain);
        }
        Ok(Zone {
            domains: self.domains.iter().map(parse).collect::<Result<_, _>>()?,
            datacenter: self.datacenter.clone(),
            namespace: self.namespace.clone(),
            agent,
            node_ttl: seconds(self.node_ttl),
            service_ttl: ServiceTtl::new(&self.service_ttl),
            only_passing: self.only_passing,
            ignore_acls: self.ignore_acls,
            a_record_limit: self.a_record_limit.filter(|limit| *limit != 0),
            udp_answer_limit: self.udp_answer_limit.filter(|limit| *limit != 0),
            recursion: self.forward != Forward::Off,
            soa: self.soa,
            weight_scale: self.weight_scale.max(1),
        })
    }

    /// Validates the settings as `start` does, without starting anything.
    pub fn check(&self, agent: &NodeName) -> Result<(), Error> {
        self.zone(agent.clone())?;
        self.guard()
    }

    /// Returns an error if an address is beyond loopback and `insecure` isn't set.
    pub(super) fn guard(&self) -> Result<(), Error> {
        match self.listen.iter().find(|addr| !is_loopback(**addr)) {
            Some(addr) if !self.insecure => Err(Error::Insecure { addr: *addr }),
            _ => Ok(()),
        }
    }
}
