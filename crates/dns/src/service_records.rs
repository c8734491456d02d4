//! A, AAAA, CNAME and SRV records of a service.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use remora_model::{Folded, Health, given_meta};
use remora_state::{InstanceView, NodeRow};

use super::cname::{AnswerBuilder, Host};
use super::dual_stack;
use super::lookup::{Found, Lookup, texts, wanted};
use super::name::NameTarget;
use super::record_set::{Bodies, RecordSet, Weight};
use super::wire::{self, rtype};
use super::zone::seconds;

/// The instances of an answer, however they were found.
struct Instances<'a> {
    views: Vec<InstanceView<'a>>,
    /// Number of instances that come before the others.
    first: usize,
    ttl: u32,
}

impl<'a> Lookup<'a> {
    pub(super) fn service(
        &self,
        name: &str,
        tag: Option<&str>,
        port: Option<&str>,
        srv_only: bool,
        qtype: u16,
    ) -> Found {
        let mut views = self.healthy(name, tag);
        views.retain(|view| port_of(view, port).is_some());
        if views.is_empty() {
            let above = match tag {
                Some(tag) => self.is_above_a_tag(name, tag),
                // `_web._v1` is below `_v1`, which can be any tag.
                None => name.starts_with('_'),
            };
            return if above { Found::Empty } else { Found::Absent };
        }
        if srv_only && qtype != rtype::SRV {
            return Found::Empty;
        }
        let ttl = self.zone.service_ttl.of(name);
        self.instances(Instances { views, first: 0, ttl }, port, qtype)
    }

    /// Returns the records of a prepared query's result. The query itself defines how instances are
    /// filtered by health.
    pub(super) fn query(&self, name: &str, qtype: u16) -> Found {
        let Some(query) = self.state.find_query(name) else {
            return if self.is_above_a_query(name) { Found::Empty } else { Found::Absent };
        };
        let def = &query.def;
        let mut views = self.visible(self.state.execute(&def.target));
        if views.is_empty() {
            return Found::Absent;
        }
        let mut first = 0;
        if let Some(near) = remora_state::near(&def.target.near, &self.zone.agent) {
            views.sort_by_key(|view| view.instance.node != near);
            first = views.partition_point(|view| view.instance.node == near);
        }
        let service = Folded::new(&def.target.service);
        let ttl = def.ttl.map_or_else(|| self.zone.service_ttl.of(service.as_str()), seconds);
        self.instances(Instances { views, first, ttl }, None, qtype)
    }

    /// Returns whether a query exists below the name. Names may contain dots: `b` is a parent of
    /// the query `a.b`.
    fn is_above_a_query(&self, name: &str) -> bool {
        self.state.queries().any(|query| is_subdomain_of(&query.def.name, name))
    }

    /// Returns the records of instances.
    fn instances(&self, instances: Instances<'a>, port: Option<&str>, qtype: u16) -> Found {
        match qtype {
            rtype::SRV => Found::records(self.srv(instances, port)),
            rtype::A | rtype::AAAA | rtype::ANY | rtype::CNAME => {
                Found::records(self.instance_addresses(instances, qtype))
            }
            _ => Found::Empty,
        }
    }

    pub(super) fn healthy(&self, name: &str, tag: Option<&str>) -> Vec<InstanceView<'a>> {
        let strict = self.zone.only_passing;
        let views = self.state.healthy(name, None);
        let views = views
            .filter(|view| tag.is_none_or(|tag| view.instance.def.has_tag(tag)))
            .filter(|view| !strict || view.health() == Health::Passing);
        self.visible(views.collect())
    }

    /// Returns whether a tag exists below the tag. Tags may contain dots: `2` is a parent of the
    /// tag `v1.2`.
    fn is_above_a_tag(&self, service: &str, tag: &str) -> bool {
        let views = self.healthy(service, None);
        let mut tags = views.iter().flat_map(|view| view.instance.def.tags.iter());
        tags.any(|whole| is_subdomain_of(whole, tag))
    }

    /// Returns the instance's own address, unless that is a name of the service itself.
    fn own_address(&self, view: &InstanceView<'a>) -> Option<Host<'a>> {
        let def = &view.instance.def;
        if def.address.is_empty() {
            return None;
        }
        let host = Host::parse(&def.address);
        if let Host::Name(name) = host
            && let Some(NameTarget::Service { name: target, .. }) = self.ours(name)
            && target == Folded::of(&def.name).as_str()
        {
            return None;
        }
        Some(host)
    }

    /// Returns A and AAAA records. Host names become a CNAME, and only if no instance has an
    /// address.
    fn instance_addresses(&self, instances: Instances<'a>, qtype: u16) -> RecordSet {
        let Instances { views, first, ttl } = instances;
        let mut ips: BTreeMap<IpAddr, u16> = BTreeMap::new();
        let (mut near, mut names) = (BTreeSet::new(), BTreeSet::new());
        for (nth, view) in views.iter().enumerate() {
            let own = self.own_address(view);
            match own.unwrap_or_else(|| Host::parse(&view.node.def.address)) {
                Host::Ip(main) => {
                    for ip in dual_stack::of_instance(view, main) {
                        let weight = ips.entry(ip).or_default();
                        *weight = weight.saturating_add(view.weight());
                        if nth < first {
                            near.insert(ip);
                        }
                    }
                }
                Host::Name(name) => _ = names.insert(name),
            }
        }
        if ips.is_empty() {
            let names: Vec<&str> = names.into_iter().collect();
            return AnswerBuilder::new(*self, ttl).canonical(&names, qtype);
        }
        let mut answers = RecordSet::default();
        ips.retain(|ip, _| wanted(qtype, *ip));
        for ip in near.iter().filter(|ip| ips.contains_key(ip)) {
            answers.push(&wire::address_body(*ip, ttl), 1);
        }
        answers.put_first();
        for (ip, weight) in ips.into_iter().filter(|(ip, _)| !near.contains(ip)) {
            answers.push(&wire::address_body(ip, ttl), weight);
        }
        answers
    }

    fn srv(&self, instances: Instances<'a>, port: Option<&str>) -> RecordSet {
        let Instances { views, first, ttl } = instances;
        let mut srv = AnswerBuilder::new(*self, ttl);
        let mut seen = BTreeSet::new();
        for (nth, view) in views.iter().enumerate() {
            if nth == first {
                srv.answers.put_first();
            }
            let def = &view.instance.def;
            let port = port_of(view, port).unwrap_or(0);
            if !seen.insert((&view.instance.node, &def.address, port)) {
                continue;
            }
            let (host, node) = match self.own_address(view) {
                None => srv.at_node(view.node),
                Some(Host::Ip(ip)) => (srv.address(ip), srv.node_texts(view.node)),
                Some(Host::Name(name)) => (srv.host(name, rtype::ANY), srv.node_texts(view.node)),
            };
            let Some(host) = host else { continue };
            let share = view.weight();
            let weight = Weight { share, shown: share.saturating_mul(self.zone.weight_scale) };
            srv.answers.push_srv(ttl, weight, port, host, node);
        }
        srv.answers
    }
}

/// Returns whether resolvers accept a name as a target. Go's fails the whole lookup for one that it does
/// not.
fn is_host_name(name: &str) -> bool {
    name.split('.').all(|label| {
        label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
            && !label.starts_with('-')
            && !label.ends_with('-')
    })
}

/// The targets of SRV records.
impl AnswerBuilder<'_> {
    /// Returns the target of an instance without an address of its own:
    /// `<node>.node.<dc>.<domain>`, or the name of the address if the node's isn't a valid DNS
    /// name. If the node's address is a host name, that is the target.
    fn at_node(&mut self, node: &NodeRow) -> (Option<u32>, Option<u32>) {
        match Host::parse(&node.def.address) {
            Host::Ip(ip) if !is_host_name(&node.def.name) => (self.address(ip), None),
            Host::Ip(ip) => match self.node(node) {
                Some(host) => (Some(host), None),
                None => (self.address(ip), None),
            },
            Host::Name(name) => (self.host(name, rtype::ANY), self.node_texts(node)),
        }
    }

    fn node(&mut self, node: &NodeRow) -> Option<u32> {
        let name = self.lookup.node_name(&node.def.name)?;
        let ttl = self.ttl;
        let bodies = || Bodies {
            addresses: match Host::parse(&node.def.address) {
                Host::Ip(main) => dual_stack::of_node(node, main)
                    .flat_map(|ip| wire::address_body(ip, ttl))
                    .collect(),
                Host::Name(_) => Vec::new(),
            },
            texts: texts(node, ttl),
        };
        Some(self.answers.host(&mut self.known, name, bodies))
    }

    /// Returns the node as a host of which only TXT records are added; none if it has no metadata.
    fn node_texts(&mut self, node: &NodeRow) -> Option<u32> {
        given_meta(&node.def.meta).next().and_then(|_| self.node(node))
    }

    /// Returns the host `<hex>.addr.<dc>.<domain>`.
    fn address(&mut self, ip: IpAddr) -> Option<u32> {
        let hex = match ip {
            IpAddr::V4(ip) => format!("{:08x}", ip.to_bits()),
            IpAddr::V6(ip) => format!("{:032x}", ip.to_bits()),
        };
        let labels = [hex.as_str(), "addr", self.lookup.datacenter];
        let name = self.lookup.domain.name.below(labels)?;
        let ttl = self.ttl;
        let bodies = || Bodies { addresses: wire::address_body(ip, ttl), ..Bodies::default() };
        Some(self.answers.host(&mut self.known, name, bodies))
    }
}

/// Returns an instance's port with this name, or its default port.
fn port_of(view: &InstanceView<'_>, name: Option<&str>) -> Option<u16> {
    let def = &view.instance.def;
    let Some(name) = name else { return Some(u16::try_from(def.port).unwrap_or(0)) };
    def.ports().iter().find(|port| port.name.eq_ignore_ascii_case(name)).map(|port| port.port)
}

/// Returns whether `whole` ends with a dot and `end`, in any case.
fn is_subdomain_of(whole: &str, end: &str) -> bool {
    let at = whole.len().checked_sub(end.len());
    at.and_then(|at| whole.split_at_checked(at))
        .is_some_and(|(head, tail)| head.ends_with('.') && tail.eq_ignore_ascii_case(end))
}
