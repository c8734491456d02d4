//! Configuration: the node, and the services of the config file.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use uuid::Uuid;

use remora_health::{CheckTls, TlsTable};
use remora_model::{CheckDef, Health, NodeName, ServiceDef, SortedMap, Source};
use remora_state::{NodeDef, PRESENT, State, presence_check};

use super::address_route::AddressRoute;
use super::local_state::{Check, Edit, LocalState};
use super::reload::{Configured, configure};
use super::{RegistrationError, app_start, validate};

/// The settings of this agent's node, and its configured services.
#[derive(Debug, Clone)]
pub struct Config {
    pub node: NodeName,
    /// The node's UUID; none: it is derived from the cluster's id and the node's.
    pub node_id: Option<Uuid>,
    /// The address of this node's instances: an IP address or a host name.
    pub address: String,
    /// Set if `address` is that of the route to the cluster: the addresses of `cluster.join`. An edge
    /// looks that route up again once it has reached the cluster.
    pub address_route: Option<Vec<SocketAddr>>,
    /// The address for other datacenters, if that is another one.
    pub wan_address: Option<IpAddr>,
    pub meta: SortedMap<String>,
    /// How long the agent may send no heartbeat before its node turns critical. At least a second.
    pub presence_ttl: Duration,
    /// The services of the config file, each with its checks. Empty ids are assigned.
    pub services: Vec<(ServiceDef, Vec<CheckDef>)>,
    /// The checks of the node, which apply to all of its instances.
    pub checks: Vec<CheckDef>,
    pub check_tls: Vec<CheckTls>,
    /// The port of the service `consul`, whose instances are the servers.
    pub peer_port: u16,
    /// True if checks that are registered by API may run programs on this host.
    pub exec_checks: bool,
    /// True if the app starts and stops with the agent. The configured instances are then out of
    /// service until `Registration::release_instances`.
    pub supervises_app: bool,
    /// For how long a check that has turned critical runs every second.
    pub recovery: Duration,
    /// The time after which the status reports a drain.
    pub lasting_drain: Duration,
    /// Where services registered by API are persisted; none: they are not.
    pub data_dir: Option<PathBuf>,
}

impl Config {
    /// Validates the config as `start` does, without starting anything.
    pub fn check(&self) -> Result<(), RegistrationError> {
        TlsTable::load(&self.check_tls)?;
        self.clone().local_state().map(drop)
    }

    /// Returns the initial local state, before the agent knows the cluster.
    pub(super) fn local_state(self) -> Result<LocalState, RegistrationError> {
        if self.presence_ttl < Duration::from_secs(1) {
            return Err(RegistrationError::invalid("presence_ttl", "must be at least 1s"));
        }
        validate::meta("meta", &self.meta)?;
        let node = NodeDef {
            name: self.node.as_str().into(),
            agent: None,
            uuid: Box::default(),
            address: self.address.as_str().into(),
            tagged_addresses: tagged(&self.address, self.wan_address),
            meta: self.meta,
            presence_ttl: self.presence_ttl,
        };
        let mut local = LocalState::new(node, self.peer_port, self.exec_checks);
        (local.node_id, local.supervises_app) = (self.node_id, self.supervises_app);
        local.address_route =
            self.address_route.map(|join| AddressRoute { join, wan_address: self.wan_address });
        let presence = Check::new(presence_check(), Source::System);
        local.edit(Edit::PutCheck(presence.with_result(Health::Passing, PRESENT)));
        local.configured = Configured { services: self.services, node_checks: self.checks }.into();
        for edit in configure(&local, &State::default(), &local.configured)? {
            local.edit(edit);
        }
        if self.supervises_app {
            for edit in app_start::hold(&local) {
                local.edit(edit);
            }
        }
        Ok(local)
    }
}

/// Returns the tagged addresses of a node, under Consul's names.
pub(super) fn tagged(lan: &str, wan: Option<IpAddr>) -> SortedMap<Arc<str>> {
    let wan = wan.map_or(lan.to_owned(), |ip| ip.to_string());
    let mut tagged = BTreeMap::new();
    for (side, address) in [("lan", lan), ("wan", &wan)] {
        tagged.insert(side.to_owned(), address.into());
        if let Ok(ip) = address.parse::<IpAddr>() {
            let family = if ip.is_ipv4() { "ipv4" } else { "ipv6" };
            tagged.insert(format!("{side}_{family}"), address.into());
        }
    }
    tagged.into()
}
