//! The addresses of datagrams, in the forms of `sendmsg` and `recvmsg`.

use std::net::{IpAddr, SocketAddr};

use nix::libc;
use nix::sys::socket::{ControlMessage, SockaddrStorage};

/// The local address that a datagram is sent from, for a socket that has several.
pub enum SourceAddress {
    V4(libc::in_pktinfo),
    V6(libc::in6_pktinfo),
}

impl SourceAddress {
    pub fn new(ip: IpAddr) -> SourceAddress {
        match ip {
            IpAddr::V4(ip) => {
                let addr = libc::in_addr { s_addr: u32::from_ne_bytes(ip.octets()) };
                // The kernel ignores `ipi_addr` when it sends.
                let info = libc::in_pktinfo { ipi_ifindex: 0, ipi_spec_dst: addr, ipi_addr: addr };
                SourceAddress::V4(info)
            }
            IpAddr::V6(ip) => {
                let addr = libc::in6_addr { s6_addr: ip.octets() };
                SourceAddress::V6(libc::in6_pktinfo { ipi6_ifindex: 0, ipi6_addr: addr })
            }
        }
    }

    /// Returns the address as the control data of its family.
    pub fn control(&self) -> ControlMessage<'_> {
        match self {
            SourceAddress::V4(info) => ControlMessage::Ipv4PacketInfo(info),
            SourceAddress::V6(info) => ControlMessage::Ipv6PacketInfo(info),
        }
    }
}

/// Converts the address of a datagram's sender. Returns `None` unless it is IPv4 or IPv6.
pub fn socket_addr(storage: &SockaddrStorage) -> Option<SocketAddr> {
    let v4 = storage.as_sockaddr_in().map(|addr| SocketAddr::V4((*addr).into()));
    v4.or_else(|| storage.as_sockaddr_in6().map(|addr| SocketAddr::V6((*addr).into())))
}
