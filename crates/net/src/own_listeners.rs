//! The listeners of this process.
//!
//! They serve their clients with the agent's rights. Whoever registers an instance or a check
//! chooses an address that the agent dials, and must not get those rights that way. The table is a
//! static, because a process has one set of sockets.

use std::io::ErrorKind::AddrNotAvailable;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use parking_lot::RwLock;

static LISTENERS: RwLock<Vec<Weak<OwnListener>>> = RwLock::new(Vec::new());

/// What a listener does for its clients with the agent's rights.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Privilege {
    /// It looks up services.
    Lookups,
    /// It serves the API, which has a default token and trusts local clients.
    Api,
    /// It adds a client certificate or headers, or its file's permissions authenticate the client.
    Credentials,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ListenAddr {
    Tcp(SocketAddr),
    Udp(SocketAddr),
    /// The path as it was bound. The peer address of a connection is that one, even through a link.
    Unix(PathBuf),
}

/// An entry of the table, which is removed when this is dropped.
#[derive(Debug)]
pub struct OwnListener {
    addr: ListenAddr,
    privilege: Privilege,
    /// The addresses on this host to which the config lets it forward requests.
    targets: Vec<ListenAddr>,
}

impl ListenAddr {
    pub fn register(self, privilege: Privilege) -> Arc<OwnListener> {
        self.register_upstream(privilege, Vec::new())
    }

    /// Registers a listener that may forward to other listeners of this process.
    pub fn register_upstream(
        self,
        privilege: Privilege,
        targets: Vec<ListenAddr>,
    ) -> Arc<OwnListener> {
        let listener = Arc::new(OwnListener { addr: self, privilege, targets });
        let mut listeners = LISTENERS.write();
        listeners.retain(|other| other.strong_count() > 0);
        listeners.push(Arc::downgrade(&listener));
        listener
    }

    /// Returns what a connection from this process to the address would get.
    pub fn privilege(&self) -> Option<Privilege> {
        let listeners = LISTENERS.read();
        let open = || listeners.iter().filter_map(Weak::upgrade);
        let reached = open().filter(|own| self.leads_to(&own.addr));
        let privileges = reached.map(|own| {
            // The next listener takes the request for one of a local client.
            let mut others = open().filter(|other| other.addr != own.addr);
            let is_chained =
                others.any(|next| own.targets.iter().any(|it| it.leads_to(&next.addr)));
            if is_chained { Privilege::Credentials } else { own.privilege }
        });
        privileges.max()
    }

    /// Returns whether only this host can connect to the address.
    pub fn is_private(&self) -> bool {
        match self {
            ListenAddr::Tcp(addr) | ListenAddr::Udp(addr) => destination(addr.ip()).is_loopback(),
            ListenAddr::Unix(_) => true,
        }
    }

    fn leads_to(&self, listener: &ListenAddr) -> bool {
        match (self, listener) {
            (ListenAddr::Tcp(target), ListenAddr::Tcp(own))
            | (ListenAddr::Udp(target), ListenAddr::Udp(own)) => {
                let ip = destination(target.ip());
                target.port() == own.port()
                    && (own.ip().to_canonical() == ip || own.ip().is_unspecified() && is_local(ip))
            }
            _ => self == listener,
        }
    }
}

/// Asks the kernel, which also knows whole prefixes that are local. In doubt, the address is local.
fn is_local(ip: IpAddr) -> bool {
    let can_bind = |ip| !UdpSocket::bind((ip, 0)).is_err_and(|it| it.kind() == AddrNotAvailable);
    let is_listed =
        || if_addrs::get_if_addrs().map_or(true, |all| all.iter().any(|it| it.ip() == ip));
    // With `ip_nonlocal_bind`, even the addresses for documentation can be bound.
    let unused: IpAddr = match ip {
        IpAddr::V4(_) => [198, 51, 100, 254].into(),
        IpAddr::V6(_) => [0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1].into(),
    };
    ip.is_loopback() || can_bind(ip) && (!can_bind(unused) || is_listed())
}

/// The kernel connects to loopback in place of the unspecified address.
fn destination(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tcp(addr: &str) -> ListenAddr {
        ListenAddr::Tcp(addr.parse().unwrap())
    }

    #[test]
    fn every_spelling_of_a_local_address_leads_to_its_listener() {
        for (listener, target, expected) in [
            ("127.0.0.1:1", "127.0.0.1:1", true),
            ("127.0.0.1:1", "0.0.0.0:1", true),
            ("127.0.0.1:1", "[::ffff:127.0.0.1]:1", true),
            ("127.0.0.1:1", "[::ffff:0.0.0.0]:1", true),
            ("[::1]:1", "[::]:1", true),
            ("0.0.0.0:1", "127.9.9.9:1", true),
            ("[::]:1", "127.0.0.1:1", true),
            ("127.0.0.1:1", "127.0.0.2:1", false),
            ("127.0.0.1:1", "127.0.0.1:2", false),
            ("0.0.0.0:1", "203.0.113.77:1", false),
            ("203.0.113.77:1", "203.0.113.77:1", true),
        ] {
            assert_eq!(tcp(target).leads_to(&tcp(listener)), expected, "{target} to {listener}");
        }
    }

    #[test]
    fn an_entry_has_one_transport_and_ends_with_its_listener() {
        let addr = "127.0.0.1:1".parse().unwrap();
        let listener = ListenAddr::Tcp(addr).register(Privilege::Api);
        assert_eq!(ListenAddr::Tcp(addr).privilege(), Some(Privilege::Api));
        assert_eq!(ListenAddr::Udp(addr).privilege(), None);
        drop(listener);
        assert_eq!(ListenAddr::Tcp(addr).privilege(), None);
    }
}
