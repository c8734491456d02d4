//! Resolves instances and nodes whose address is a host name.

use std::collections::BTreeSet;
use std::net::IpAddr;

use remora_model::{host_of, limits};

use super::lookup::{Lookup, wanted};
use super::name::{self, Labels, NameTarget};
use super::record_set::{Bodies, HostNumbers, RecordSet};
use super::wire::{self, WireName, rtype};

/// Most names of our domains through which one host name is followed.
const MAX_CHAIN: usize = 3;
/// A resolver that has cached a CNAME assumes that the name has no other records (RFC 1034, 3.6.2).
/// Names of ours also have SRV or TXT records, so their CNAME must not be cached.
const ALIAS_TTL: u32 = 0;

/// The address of an instance or a node.
pub enum Host<'a> {
    Ip(IpAddr),
    Name(&'a str),
}

impl<'a> Host<'a> {
    pub fn parse(address: &'a str) -> Host<'a> {
        let ip = address.parse::<IpAddr>().or_else(|_| host_of(address).parse());
        // An IPv4 address may be written as an IPv4-mapped IPv6 address.
        ip.map_or_else(|_| Host::Name(host_of(address)), |ip| Host::Ip(ip.to_canonical()))
    }
}

/// The addresses and foreign names to which a name resolves, as far as the state says.
#[derive(Default)]
struct Resolved {
    ips: BTreeSet<IpAddr>,
    /// Names outside our domains.
    names: BTreeSet<WireName>,
}

impl Resolved {
    /// Returns whether there are only host names. As with instances, they count only if there is no
    /// address.
    fn is_outside(&self) -> bool {
        self.ips.is_empty() && !self.names.is_empty()
    }

    /// Returns the records of a name of ours that resolves to this: addresses, or a CNAME for the
    /// client to resolve. A name can have only one CNAME.
    fn bodies(&self, qtype: u16, ttl: u32) -> Vec<u8> {
        if let Some(name) = self.names.first().filter(|_| self.is_outside()) {
            return wire::body(rtype::CNAME, ALIAS_TTL, name.as_bytes());
        }
        let ips = self.ips.iter().filter(|ip| wanted(qtype, **ip));
        ips.flat_map(|ip| wire::address_body(*ip, ttl)).collect()
    }
}

/// An answer under construction whose records refer to hosts.
pub struct AnswerBuilder<'a> {
    pub lookup: Lookup<'a>,
    pub answers: RecordSet,
    pub known: HostNumbers,
    pub ttl: u32,
    /// How many more host names may be followed.
    left: usize,
}

impl<'a> AnswerBuilder<'a> {
    pub fn new(lookup: Lookup<'a>, ttl: u32) -> AnswerBuilder<'a> {
        let (answers, known) = (RecordSet::default(), HostNumbers::new());
        AnswerBuilder { lookup, answers, known, ttl, left: limits::DNS_ALIASES }
    }

    /// Returns a CNAME to one of the host names, with its addresses if the name is ours.
    pub fn canonical(mut self, names: &[&str], qtype: u16) -> RecordSet {
        for name in names {
            if let Some(host) = self.host(name, qtype) {
                self.answers.push_name(rtype::CNAME, ALIAS_TTL, host);
            }
        }
        self.answers.into_chain()
    }

    /// Returns the number of the host with that name, and adds its addresses as far as the state
    /// has them. None if the name is invalid.
    pub fn host(&mut self, name: &str, qtype: u16) -> Option<u32> {
        let wire = WireName::from_dotted(name)?;
        let ours = self.lookup.ours(name).is_some();
        let mut resolved = Resolved::default();
        // A query for a CNAME needs no addresses, and a known host has them already.
        if qtype != rtype::CNAME && !self.known.contains_key(&wire) {
            self.resolve(name, MAX_CHAIN, &mut resolved);
        }
        let host = self.answers.host(&mut self.known, wire, || {
            let addresses = if ours { resolved.bodies(qtype, self.ttl) } else { Vec::new() };
            Bodies { addresses, ..Bodies::default() }
        });
        self.answers.is_volatile |= ours;
        self.answers.is_outside |= resolved.is_outside();
        Some(host)
    }

    fn resolve(&mut self, name: &str, depth: usize, resolved: &mut Resolved) {
        let Some(target) = self.lookup.ours(name) else {
            resolved.names.extend(WireName::from_dotted(name));
            return;
        };
        let Some(depth) = depth.checked_sub(1) else { return };
        let Some(left) = self.left.checked_sub(1) else { return };
        self.left = left;
        let state = self.lookup.state;
        let mut names = BTreeSet::new();
        let mut take = |address: &str| match Host::parse(address) {
            Host::Ip(ip) => _ = resolved.ips.insert(ip),
            Host::Name(name) => _ = names.insert(name.to_owned()),
        };
        match &target {
            NameTarget::Addr(ip) => _ = resolved.ips.insert(*ip),
            NameTarget::Node(node) => {
                let node = state.node(node).filter(|_| self.lookup.visibility.node(node));
                node.into_iter().for_each(|node| take(&node.def.address));
            }
            NameTarget::Service { name, tag, .. } => {
                let views = self.lookup.healthy(name, tag.as_deref());
                views.iter().for_each(|view| take(view.address()));
            }
            NameTarget::Query(name) => {
                let query = state.find_query(name);
                let views = query.map(|query| state.execute(&query.def.target)).unwrap_or_default();
                self.lookup.visible(views).iter().for_each(|view| take(view.address()));
            }
            _ => {}
        }
        for name in names {
            self.resolve(&name, depth, resolved);
        }
    }
}

impl Lookup<'_> {
    /// Returns what a name of our domains refers to; none for other names.
    pub(super) fn ours(&self, name: &str) -> Option<NameTarget> {
        let wire = WireName::from_dotted(name)?;
        let labels = Labels::new(wire.as_bytes());
        let domain = name::domain_of(self.zone, &labels)?;
        let target = name::target(&labels.before(domain)?, self.datacenter);
        Some(self.find_dotted_service(&target).unwrap_or(target))
    }
}
