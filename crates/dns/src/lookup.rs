//! Looks a name up in the state.

use std::net::IpAddr;

use remora_access::Visibility;
use remora_model::{Folded, SERVERS, given_meta};
use remora_state::{InstanceRow, InstanceView, NodeRow, QueryRow, State};

use super::cname::{AnswerBuilder, Host};
use super::dual_stack;
use super::name::{self, NameTarget};
use super::record_set::{Bodies, HostNumbers, RecordSet};
use super::txt;
use super::wire::{self, WireName, rtype};
use super::zone::{Domain, Zone};

/// Most servers in an NS answer.
const NAME_SERVERS: usize = 3;
/// Most names in the answer for one address. With more than that, none of them identifies the host.
const NAMES: usize = 64;

/// The result of looking up a name.
#[derive(Debug)]
pub enum Found {
    Records(RecordSet),
    /// The SOA itself was queried. The servers go into the authority section.
    Zone(RecordSet),
    /// The name exists, but has no records of that type: NODATA.
    Empty,
    /// NXDOMAIN.
    Absent,
    /// The caller or this agent may not know whether the name exists: REFUSED.
    Denied,
}

impl Found {
    pub(super) fn records(answers: RecordSet) -> Found {
        if answers.is_empty() { Found::Empty } else { Found::Records(answers) }
    }
}

/// A lookup in the state for names of one domain, with the permissions of a caller.
#[derive(Clone, Copy)]
pub struct Lookup<'a> {
    pub zone: &'a Zone,
    pub visibility: &'a Visibility,
    pub domain: &'a Domain,
    pub state: &'a State,
    /// The datacenter whose catalog `state` has.
    pub datacenter: &'a str,
}

impl<'a> Lookup<'a> {
    /// Returns what the labels before the domain mean to the callers of this agent.
    pub fn parse(&self, labels: &[&str]) -> NameTarget {
        name::target(labels, self.datacenter).in_namespace(&self.zone.namespace)
    }

    pub fn find(&self, target: &NameTarget, qtype: u16) -> Found {
        let found = match self.query_visibility(target) {
            Some(visibility) => Lookup { visibility: &visibility, ..*self }.found(target, qtype),
            None => self.found(target, qtype),
        };
        match found {
            // An SOA query for any existing name returns the zone's SOA, as in Consul. PgBouncer
            // takes what follows a host's first dot for a zone, and resolves its names again once
            // the serial has changed.
            Found::Empty if qtype == rtype::SOA => self.apex(qtype),
            found => found,
        }
    }

    /// Looks up a prepared query without a local result in other datacenters. Returns the one that
    /// has a result, and that result, or `None` if only an unreadable one may have it.
    pub fn fail_over(
        &self,
        query: &QueryRow,
        name: &NameTarget,
        qtype: u16,
    ) -> Option<(&'a str, Found)> {
        let target = &query.def.target;
        let visibility = self.query_visibility(name);
        let visibility = visibility.as_ref().unwrap_or(self.visibility);
        let has_result = |state: &State| {
            let visibility = &visibility.in_link(state.linked_datacenter());
            let lookup = Lookup { visibility, ..*self };
            state.execute(target).iter().any(|view| lookup.is_visible(view.instance))
        };
        let failover = self.state.fail_over(target, has_result);
        match failover.last.filter(|(_, state)| has_result(state)) {
            Some((datacenter, state)) => {
                let visibility = &self.visibility.in_link(state.linked_datacenter());
                let lookup = Lookup { visibility, state: &state, datacenter, ..*self };
                Some((datacenter, lookup.find(name, qtype)))
            }
            None => failover.error.is_none().then_some((self.datacenter, Found::Absent)),
        }
    }

    /// Returns the service with dots in its name that the target refers to, if there is one.
    /// `a.b.service` is the service `b` with the tag `a` if such an instance exists, as in Consul.
    /// Otherwise the longest name of a service counts, and the labels before it are a tag.
    pub(super) fn find_dotted_service(&self, target: &NameTarget) -> Option<NameTarget> {
        let NameTarget::Service { name, tag: Some(tag), srv_only, port } = target else {
            return None;
        };
        let exists = |name: &str| self.state.has_service(name) && self.visibility.service(name);
        let whole = format!("{tag}.{name}");
        let starts = tag.match_indices('.').map(|(dot, _)| dot + 1);
        let mut splits = [0].into_iter().chain(starts).map(|start| whole.split_at(start));
        let (before, service) = splits.find(|(_, service)| exists(service))?;
        if exists(name) && self.state.instances(name).any(|view| view.instance.def.has_tag(tag)) {
            return None;
        }
        let tag = before.strip_suffix('.').map(str::to_owned);
        Some(NameTarget::Service {
            name: service.to_owned(),
            tag,
            srv_only: *srv_only,
            port: port.clone(),
        })
    }

    /// Returns what the token of a prepared query may read, if the query has a token.
    fn query_visibility(&self, target: &NameTarget) -> Option<Visibility> {
        let NameTarget::Query(name) = target else { return None };
        let caller = self.state.find_query(name)?.def.caller()?;
        self.state.visibility(&caller, &Visibility::default())
    }

    fn found(&self, target: &NameTarget, qtype: u16) -> Found {
        match target {
            target if self.is_denied(target, qtype) || !self.is_held(target) => Found::Denied,
            NameTarget::Apex => self.apex(qtype),
            NameTarget::NameServer => self.name_server(qtype),
            NameTarget::Service { name, tag, srv_only, port } => {
                self.service(name, tag.as_deref(), port.as_deref(), *srv_only, qtype)
            }
            NameTarget::Node(name) => self.node(name, qtype),
            NameTarget::Query(name) => self.query(name, qtype),
            NameTarget::Addr(ip) => {
                Found::records(self.addresses(&[*ip], qtype, self.zone.node_ttl))
            }
            NameTarget::EmptyNonTerminal => Found::Empty,
            NameTarget::Unknown => Found::Absent,
        }
    }

    /// Returns whether ACLs forbid the caller to learn if the name exists.
    fn is_denied(&self, target: &NameTarget, qtype: u16) -> bool {
        let open = || match target {
            // The servers are the instances of a service. The existence of the zone isn't secret.
            NameTarget::NameServer => self.visibility.service(SERVERS),
            NameTarget::Apex => qtype != rtype::NS || self.visibility.service(SERVERS),
            NameTarget::Service { name, .. } => self.visibility.service(name),
            NameTarget::Node(name) => self.visibility.node(name),
            // The result of a query needs permission for its service, whatever the caller may do
            // with the query itself.
            NameTarget::Query(name) => match self.state.find_query(name) {
                Some(query) => self.visibility.service(&query.def.target.service),
                None => self.visibility.query(name),
            },
            NameTarget::Addr(_) | NameTarget::EmptyNonTerminal | NameTarget::Unknown => true,
        };
        !self.visibility.is_open() && !open()
    }

    /// Returns whether the name's service, node or query is in this agent's view.
    fn is_held(&self, target: &NameTarget) -> bool {
        match target {
            NameTarget::Service { name, .. } => self.state.holds_service(name),
            NameTarget::Node(name) => self.state.holds_catalog() || self.state.holds_node(name),
            NameTarget::Query(name) => self.state.holds_query(name),
            _ => true,
        }
    }

    /// Keeps the instances that the caller may read.
    pub(super) fn visible(&self, mut views: Vec<InstanceView<'a>>) -> Vec<InstanceView<'a>> {
        if !self.visibility.is_open() {
            views.retain(|view| self.is_visible(view.instance));
        }
        views
    }

    fn is_visible(&self, row: &InstanceRow) -> bool {
        self.visibility.service(&row.def.name) && self.visibility.node(row.node.as_str())
    }

    fn addresses(&self, ips: &[IpAddr], qtype: u16, ttl: u32) -> RecordSet {
        let mut answers = RecordSet::default();
        for ip in ips.iter().filter(|ip| wanted(qtype, **ip)) {
            answers.push(&wire::address_body(*ip, ttl), 1);
        }
        answers
    }

    fn apex(&self, qtype: u16) -> Found {
        match qtype {
            rtype::SOA => Found::Zone(self.name_servers()),
            rtype::NS => Found::records(self.name_servers()),
            _ => Found::Empty,
        }
    }

    /// Returns the servers as NS records with their addresses.
    fn name_servers(&self) -> RecordSet {
        let mut answers = RecordSet::default();
        let mut known = HostNumbers::new();
        let ttl = self.zone.node_ttl;
        for (name, ip) in self.servers() {
            let Some(target) = self.node_name(&name) else { continue };
            let addresses = wire::address_body(ip, ttl);
            let bodies = || Bodies { addresses, ..Bodies::default() };
            let host = answers.host(&mut known, target, bodies);
            answers.push_name(rtype::NS, ttl, host);
        }
        answers.at_most(NAME_SERVERS)
    }

    fn name_server(&self, qtype: u16) -> Found {
        let ips: Vec<IpAddr> = self.servers().into_iter().map(|(_, ip)| ip).collect();
        Found::records(self.addresses(&ips, qtype, self.zone.node_ttl))
    }

    /// Returns the servers' nodes with their addresses: those of the catalog, else those of the
    /// agents' peer listeners.
    fn servers(&self) -> Vec<(String, IpAddr)> {
        let servers = self.state.servers();
        let open = self.visibility.is_open() || self.visibility.service(SERVERS);
        let servers = servers.filter(|member| open && self.visibility.node(member.name.as_str()));
        let address = |name: &str| self.state.node(name)?.def.address.parse().ok();
        servers
            .map(|member| {
                let name = member.name.as_str();
                (name.to_owned(), address(name).unwrap_or(member.peer_addr.ip()))
            })
            .collect()
    }

    fn node(&self, name: &str, qtype: u16) -> Found {
        let Some(node) = self.state.node(name) else {
            // Node names may contain dots: `b` is a parent of the node `a.b`.
            return match self.state.is_parent_domain_of_node(name) {
                true => Found::Empty,
                false => Found::Absent,
            };
        };
        let ttl = self.zone.node_ttl;
        let mut answers = match (qtype, Host::parse(&node.def.address)) {
            (rtype::TXT, _) => {
                let mut answers = RecordSet::default();
                let texts =
                    given_meta(&node.def.meta).map(|(key, value)| txt::body(key, value, ttl));
                texts.for_each(|text| answers.push(&text, 1));
                return Found::records(answers);
            }
            (rtype::A | rtype::AAAA | rtype::ANY, Host::Ip(ip)) => {
                self.addresses(&Vec::from_iter(dual_stack::of_node(node, ip)), qtype, ttl)
            }
            (rtype::A | rtype::AAAA | rtype::ANY | rtype::CNAME, Host::Name(name)) => {
                AnswerBuilder::new(*self, ttl).canonical(&[name], qtype)
            }
            _ => return Found::Empty,
        };
        if answers.is_empty() {
            return Found::Empty;
        }
        answers.set_extra(&texts(node, ttl));
        Found::Records(answers)
    }

    /// Returns `<node>.node.<dc>.<domain>`; none if that isn't a valid DNS name.
    pub(super) fn node_name(&self, node: &str) -> Option<WireName> {
        self.domain.name.below(node.split('.').chain(["node", self.datacenter]))
    }

    /// Returns the names of an address: those of its nodes, else those of the services that have it
    /// as their own address.
    pub fn names_of(&self, ip: IpAddr) -> RecordSet {
        let nodes = self.state.nodes_at(ip).filter(|node| self.visibility.node(&node.def.name));
        let nodes = nodes.take(NAMES);
        let ttl = self.zone.node_ttl;
        let mut names: Vec<(WireName, u32)> =
            nodes.filter_map(|node| Some((self.node_name(&node.def.name)?, ttl))).collect();
        if names.is_empty() {
            let rows = self.state.instances_at(ip).filter(|row| self.is_visible(row));
            let rows = rows.take(NAMES);
            names.extend(rows.filter_map(|row| {
                let ttl = self.zone.service_ttl.of(Folded::of(&row.def.name).as_str());
                let name = self.zone.namespace.localize(&row.def.name);
                let labels = name.split('.').chain(["service", self.datacenter]);
                Some((self.domain.name.below(labels)?, ttl))
            }));
        }
        let mut answers = RecordSet::default();
        let mut known = HostNumbers::new();
        for (name, ttl) in names {
            if !known.contains_key(&name) {
                let host = answers.host(&mut known, name, Bodies::default);
                answers.push_name(rtype::PTR, ttl, host);
            }
        }
        answers
    }
}

/// Returns a node's metadata as concatenated TXT bodies.
pub(super) fn texts(node: &NodeRow, ttl: u32) -> Vec<u8> {
    given_meta(&node.def.meta).flat_map(|(key, value)| txt::body(key, value, ttl)).collect()
}

pub(super) fn wanted(qtype: u16, ip: IpAddr) -> bool {
    qtype == rtype::ANY || qtype == wire::address_type(ip)
}
