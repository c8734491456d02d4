//! Corrects an address that was chosen by the route to the cluster before that route existed.
//!
//! A VPN may come up after the agent. Until then, the default route seems to lead to the cluster.

use std::net::{IpAddr, SocketAddr};

use remora_net::route_source_for;
use remora_state::NodeDef;

use super::config::tagged;

/// What the address of a node is derived from.
#[derive(Debug, Clone)]
pub(super) struct AddressRoute {
    pub(super) join: Vec<SocketAddr>,
    pub(super) wan_address: Option<IpAddr>,
}

impl AddressRoute {
    /// Gives the node the address that a start would choose now. `server` is the one that this agent has
    /// reached, unless that was a relay. This happens once, so that a VPN that is down for a moment
    /// moves no instance.
    pub(super) fn apply(self, node: &mut NodeDef, server: Option<SocketAddr>) {
        let Ok(old) = node.address.parse::<IpAddr>() else { return };
        let routed = route_source_for(&self.join).or_else(|| route_source_for(server.as_slice()));
        // A name may have addresses of both IP versions, and either may have connected first.
        let Some(new) = routed.filter(|new| *new != old && new.is_ipv4() == old.is_ipv4()) else {
            return;
        };
        let address = new.to_string();
        tracing::info!(
            address,
            "publishing the address from which this host now reaches its cluster"
        );
        node.tagged_addresses = tagged(&address, self.wan_address);
        node.address = address.as_str().into();
    }
}
