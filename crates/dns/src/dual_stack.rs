//! The addresses of a host in both families: its main one, and `lan_ipv4` or `lan_ipv6`.

use std::iter::once;
use std::net::IpAddr;

use remora_state::{InstanceView, NodeRow};

pub fn of_node(node: &NodeRow, main: IpAddr) -> impl Iterator<Item = IpAddr> {
    both(main, node.def.tagged_addresses.get(other_tag(main)).map(|tagged| &**tagged))
}

/// An instance with an address of its own does not listen on those of its node.
pub fn of_instance(view: &InstanceView<'_>, main: IpAddr) -> impl Iterator<Item = IpAddr> {
    let def = &view.instance.def;
    let own = def.tagged_addresses.get(other_tag(main)).map(|tagged| &*tagged.address);
    let inherited = view.node.def.tagged_addresses.get(other_tag(main)).map(|tagged| &**tagged);
    both(main, own.or(inherited.filter(|_| def.address.is_empty())))
}

fn other_tag(main: IpAddr) -> &'static str {
    if main.is_ipv4() { "lan_ipv6" } else { "lan_ipv4" }
}

fn both(main: IpAddr, tagged: Option<&str>) -> impl Iterator<Item = IpAddr> {
    let other = tagged.and_then(|text| text.parse::<IpAddr>().ok());
    once(main).chain(other.filter(|other| other.is_ipv4() != main.is_ipv4()))
}
