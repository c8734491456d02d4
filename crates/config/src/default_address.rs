//! Chooses the address of an agent without `cluster.advertise`.
//!
//! A host with several networks that joins for the first time takes the address from which it reaches
//! its cluster, and stores it. Every other agent has that of the default route. This includes one
//! without a data directory, which cannot know whether callers already use that address.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use remora_identity::DataDir;
use remora_lifecycle::disk::RealDisk;

/// What the data directory says about the agent's address.
#[derive(Debug, Clone, Copy)]
pub(super) struct History {
    has_joined: bool,
    stored: Option<IpAddr>,
}

/// The addresses of this host.
pub(super) struct Host {
    default_route: Option<IpAddr>,
    addresses: Vec<IpAddr>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Choice {
    DefaultRoute,
    Use(IpAddr),
    /// The agent has to store it before it joins.
    Store(IpAddr),
}

impl History {
    pub(super) fn load(data_dir: &Path) -> History {
        let files = DataDir::new(Arc::new(RealDisk), data_dir.to_owned());
        // A damaged identity is still that of a former member.
        let is_member = files.read_identity().map_or(true, |identity| {
            identity.is_some_and(|identity| identity.admitted.is_some() || identity.lost.is_some())
        });
        let stored = files.load_address().unwrap_or_else(|error| {
            tracing::warn!(%error, "ignoring the stored address");
            None
        });
        History { has_joined: is_member || files.has_member_files(), stored }
    }
}

impl Host {
    pub(super) fn current() -> Host {
        let interfaces = remora_net::interface_addresses().unwrap_or_default();
        Host {
            default_route: remora_net::default_route_ip().ok(),
            addresses: interfaces.into_iter().map(|(_, ip, _)| ip).collect(),
        }
    }

    /// Returns whether the address may replace that of the default route. Another IP version may
    /// not, because the listeners and the callers may lack it.
    fn is_alternative(&self, ip: IpAddr) -> bool {
        let is_link_local = match ip {
            IpAddr::V4(ip) => ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };
        !is_link_local
            && !ip.is_loopback()
            && self.default_route.is_none_or(|default| default.is_ipv4() == ip.is_ipv4())
    }

    fn has_choice(&self) -> bool {
        self.addresses.iter().any(|ip| self.is_alternative(*ip) && Some(*ip) != self.default_route)
    }
}

/// Chooses the address. `join_source` may ask name servers and run commands, so it is called only if
/// its result matters.
pub(super) fn choose(
    history: History,
    host: &Host,
    join_source: impl FnOnce() -> Option<IpAddr>,
) -> Choice {
    let kept = history.stored.filter(|ip| host.addresses.contains(ip));
    let fallback = kept.map_or(Choice::DefaultRoute, Choice::Use);
    let is_settled = history.has_joined && (history.stored.is_none() || kept.is_some());
    if is_settled || !host.has_choice() {
        return fallback;
    }
    match join_source().filter(|ip| host.is_alternative(*ip)) {
        None => fallback,
        // Its interface may only be late, so the stored address counts again at the next start.
        Some(ip) if history.has_joined => Choice::Use(ip),
        Some(ip) if history.stored.is_none() && Some(ip) == host.default_route => {
            Choice::DefaultRoute
        }
        Some(ip) => Choice::Store(ip),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use remora_identity::{Identity, LocalMember};
    use remora_model::{NodeId, NodeName};

    use super::*;

    const PUBLIC: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 2));
    const PRIVATE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2));
    const FORMER: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 9));

    #[test]
    fn only_a_new_agent_chooses_and_a_member_keeps_its_address() {
        let v6: IpAddr = "fd00::2".parse().unwrap();
        let host = Host { default_route: Some(PUBLIC), addresses: vec![PUBLIC, PRIVATE, v6] };
        for (has_joined, stored, source, expected) in [
            (false, None, Some(PRIVATE), Choice::Store(PRIVATE)),
            (false, None, Some(PUBLIC), Choice::DefaultRoute),
            (false, None, Some(v6), Choice::DefaultRoute),
            (false, None, None, Choice::DefaultRoute),
            // An earlier attempt to join has failed.
            (false, Some(PRIVATE), Some(PUBLIC), Choice::Store(PUBLIC)),
            (false, Some(PRIVATE), None, Choice::Use(PRIVATE)),
            (true, None, Some(PRIVATE), Choice::DefaultRoute),
            (true, Some(PRIVATE), Some(PUBLIC), Choice::Use(PRIVATE)),
            (true, Some(FORMER), Some(PRIVATE), Choice::Use(PRIVATE)),
            (true, Some(FORMER), None, Choice::DefaultRoute),
        ] {
            let history = History { has_joined, stored };
            assert_eq!(choose(history, &host, || source), expected, "{history:?} {source:?}");
        }
    }

    #[test]
    fn a_host_with_one_network_looks_nothing_up() {
        let others = ["127.0.0.1", "169.254.1.1", "fe80::1", "fd00::2"];
        let addresses = others.iter().map(|ip| ip.parse().unwrap()).chain([PUBLIC]).collect();
        let host = Host { default_route: Some(PUBLIC), addresses };
        let history = History { has_joined: false, stored: None };
        assert_eq!(choose(history, &host, || panic!("a lookup")), Choice::DefaultRoute);
    }

    #[test]
    fn an_agent_has_joined_once_it_is_admitted() {
        let dir = tempfile::tempdir().unwrap();
        let files = DataDir::new(Arc::new(RealDisk), dir.path().to_owned());
        let mut identity = Identity::new(NodeName::new("a").unwrap(), 1);
        assert!(!History::load(dir.path()).has_joined);
        files.store_identity(&identity).unwrap();
        assert!(!History::load(dir.path()).has_joined);
        identity.admitted = Some(LocalMember { cluster: 1, node: NodeId(2), founder: false });
        files.store_identity(&identity).unwrap();
        files.store_address(PRIVATE).unwrap();
        let history = History::load(dir.path());
        assert_eq!((history.has_joined, history.stored), (true, Some(PRIVATE)));
    }
}
