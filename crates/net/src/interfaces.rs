//! Finds the address of this machine that others can reach.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use if_addrs::{IfAddr, Interface};

/// Destinations for finding the source address of a route. Connecting a UDP socket sends nothing;
/// the kernel only picks a route, and with it a source. The addresses are reserved for
/// documentation (RFC 5737, RFC 3849).
const ROUTE_PROBE_V4: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const ROUTE_PROBE_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1);

/// Why this machine's own address cannot be determined.
#[derive(Debug, thiserror::Error)]
pub enum RouteError {
    #[error("this machine has no default route to derive its address from: {0}")]
    NoRoute(io::Error),
    #[error("cannot list the network interfaces: {0}")]
    List(io::Error),
    #[error("there is no interface {name:?} with an address; there are: {known}")]
    NoInterface { name: String, known: String },
}

/// Returns the source address of the default route, IPv4 before IPv6.
pub fn default_route_ip() -> Result<IpAddr, RouteError> {
    let v4 = route_source(ROUTE_PROBE_V4.into());
    let v6 = route_source(ROUTE_PROBE_V6.into());
    choose_source(v4, v6.ok()).map_err(RouteError::NoRoute)
}

/// Returns the source address of the route to `destination`. Connecting a UDP socket sends nothing.
pub fn route_source(destination: IpAddr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind(any_source(destination))?;
    socket.connect(SocketAddr::new(destination, 9))?;
    Ok(socket.local_addr()?.ip())
}

/// Returns the address from which this host reaches the first of `peers` that is on another host,
/// IPv4 first.
pub fn route_source_for(peers: &[SocketAddr]) -> Option<IpAddr> {
    let sources = peers.iter().filter_map(|peer| route_source(peer.ip()).ok());
    // Debian resolves a host's own name to loopback.
    sources.filter(|ip| !ip.is_loopback()).min_by_key(IpAddr::is_ipv6)
}

/// Returns the address to bind for reaching `destination`: any address and port of its family.
pub(crate) fn any_source(destination: IpAddr) -> SocketAddr {
    match destination {
        IpAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        IpAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    }
}

/// Chooses between the sources of both default routes. Some networks give an IPv6-only pod a
/// link-local IPv4 address for outgoing connections, which no other pod reaches.
fn choose_source(v4: io::Result<IpAddr>, v6: Option<IpAddr>) -> io::Result<IpAddr> {
    match (v4, first(v6.into_iter()).filter(|ip| !ip.is_loopback())) {
        (Ok(IpAddr::V4(v4)), Some(v6)) if v4.is_link_local() => Ok(v6),
        (Err(_), Some(v6)) => Ok(v6),
        (v4, _) => v4,
    }
}

/// Returns whether this machine has the address, as far as its interfaces can be listed.
pub fn is_own(ip: IpAddr) -> bool {
    let all = if_addrs::get_if_addrs().unwrap_or_default();
    ip.is_loopback() || all.iter().any(|interface| interface.ip() == ip)
}

/// Returns the name, address and prefix length of every interface's addresses.
pub fn interface_addresses() -> Result<Vec<(String, IpAddr, u8)>, RouteError> {
    let all = if_addrs::get_if_addrs().map_err(RouteError::List)?;
    let address = |interface: Interface| {
        let prefix_len = match &interface.addr {
            IfAddr::V4(address) => address.prefixlen,
            IfAddr::V6(address) => address.prefixlen,
        };
        let ip = interface.ip();
        (interface.name, ip, prefix_len)
    };
    Ok(all.into_iter().map(address).collect())
}

/// Returns the first address of an interface that other hosts can reach, IPv4 before IPv6.
pub fn interface_ip(name: &str) -> Result<IpAddr, RouteError> {
    let all = if_addrs::get_if_addrs().map_err(RouteError::List)?;
    let of_it = all.iter().filter(|interface| interface.name == name);
    first(of_it.map(|interface| interface.ip())).ok_or_else(|| {
        let mut known: Vec<String> = all.into_iter().map(|interface| interface.name).collect();
        known.sort();
        known.dedup();
        RouteError::NoInterface { name: name.to_owned(), known: known.join(", ") }
    })
}

/// Skips link-local addresses of IPv6, which are only valid together with an interface. An
/// interface has no other address until the network is up.
fn first(ips: impl Iterator<Item = IpAddr>) -> Option<IpAddr> {
    let is_of_link = |ip: &IpAddr| matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    ips.filter(|ip| !is_of_link(ip)).min_by_key(IpAddr::is_ipv6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interface_with_only_a_link_local_address_has_none() {
        let first =
            |ips: &[&str]| first(ips.iter().map(|ip| ip.parse().unwrap())).map(|ip| ip.to_string());
        assert_eq!(first(&["fe80::1"]), None);
        assert_eq!(first(&["fe80::1", "fd00::2", "fd00::1"]).as_deref(), Some("fd00::2"));
        assert_eq!(first(&["fd00::1", "10.0.0.2", "10.0.0.1"]).as_deref(), Some("10.0.0.2"));
    }

    #[test]
    fn ipv6_is_the_source_if_no_other_host_reaches_the_ipv4_one() {
        for (v4, v6, expected) in [
            ("10.0.0.2", "fd00::2", "10.0.0.2"),
            ("10.0.0.2", "none", "10.0.0.2"),
            ("none", "fd00::2", "fd00::2"),
            ("169.254.172.2", "fd00::2", "fd00::2"),
            ("169.254.172.2", "fe80::2", "169.254.172.2"),
            ("none", "fe80::2", "none"),
            ("none", "::1", "none"),
        ] {
            let source = choose_source(v4.parse().map_err(io::Error::other), v6.parse().ok());
            assert_eq!(source.ok(), expected.parse().ok(), "{v4} {v6}");
        }
    }
}
