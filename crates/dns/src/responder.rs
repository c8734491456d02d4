//! Turns a query and a state into a response. Pure: no clock, no socket.

use std::sync::Arc;

use rand::rngs::SmallRng;

use remora_access::{Caller, Visibility};
use remora_state::State;

use super::answer_cache::AnswerCache;
use super::lookup::{Found, Lookup};
use super::message::{Flags, Message, Owner, Section};
use super::name::{self, Labels, NameTarget, Reverse};
use super::parse::{self, Edns, Head, Malformed, Query};
use super::record_set::RecordSet;
use super::wire::{HEADER, NAME, PLAIN_UDP, Rcode, class, rtype};
use super::zone::{Domain, Zone};

/// Extended error codes (RFC 8914).
const STALE_ANSWER: u16 = 3;
const NO_REACHABLE_AUTHORITY: u16 = 22;

/// The transport of a query, which limits the size of its answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Channel {
    /// At most `most` bytes, even if the client accepts more.
    Udp {
        most: usize,
    },
    Tcp,
}

impl Channel {
    /// Returns whether the client can get more records over TCP. The TC flag says so, and has no
    /// meaning over TCP itself.
    pub fn can_retry_over_tcp(self) -> bool {
        matches!(self, Channel::Udp { .. })
    }
}

/// This agent's state, and how stale it is.
#[derive(Clone, Copy)]
pub enum StateAge<'a> {
    Current(&'a State),
    /// Out of contact with the cluster for so long that the answer says so.
    Stale(&'a State),
    /// Out of contact for longer than `dns.max_stale`.
    Expired,
    /// No state has been received yet.
    Nothing,
}

impl<'a> StateAge<'a> {
    fn state(self) -> Option<&'a State> {
        match self {
            StateAge::Current(state) | StateAge::Stale(state) => Some(state),
            StateAge::Expired | StateAge::Nothing => None,
        }
    }

    /// Returns the extended error code (RFC 8914): Stale Answer, No Reachable Authority or Not
    /// Ready.
    fn extended(self) -> Option<u16> {
        match self {
            StateAge::Current(_) => None,
            StateAge::Stale(_) => Some(STALE_ANSWER),
            StateAge::Expired => Some(NO_REACHABLE_AUTHORITY),
            StateAge::Nothing => Some(14),
        }
    }
}

/// The outcome of a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResponseKind {
    /// The answer is in the buffer.
    Answered { qtype: u16, rcode: Rcode },
    /// The answer is in the buffer. It names hosts whose addresses other servers know: they may be
    /// added.
    Outside { qtype: u16 },
    /// The name isn't ours, and the client requests recursion. The buffer holds the REFUSED answer
    /// for the case that the query can't be forwarded.
    Forward { qtype: u16 },
    /// No answer may be sent.
    Silent,
}

/// A responder to queries. It caches encoded answers while they are valid.
pub struct Responder {
    zone: Arc<Zone>,
    cache: AnswerCache,
    pub(super) visibility: Visibility,
}

/// A query that is being answered.
struct ActiveQuery<'t> {
    zone: &'t Zone,
    visibility: &'t Visibility,
    query: Query<'t>,
    channel: Channel,
    /// Most bytes of the answer.
    limit: usize,
    /// Extended error code of answers from the catalog.
    extended: Option<u16>,
}

/// A queried name: in lower case, with its labels, and the domain that answers for it.
struct QueriedName<'t> {
    name: &'t [u8],
    labels: &'t Labels<'t>,
    domain: &'t Domain,
}

impl QueriedName<'_> {
    fn is_query(&self) -> bool {
        let labels = self.labels.before(self.domain).unwrap_or_default();
        matches!(labels.as_slice(), [.., "query"] | [.., "query", _] | [.., "query", _, "dc"])
    }
}

impl Responder {
    pub fn new(zone: Arc<Zone>) -> Responder {
        Responder { zone, cache: AnswerCache::default(), visibility: Visibility::default() }
    }

    /// Answers with the permissions of that caller from now on, as this state defines them.
    /// `caller` isn't called while ACLs are disabled.
    pub fn set_caller(&mut self, state: &State, caller: impl FnOnce() -> Caller) {
        if (self.zone.ignore_acls || !state.acl().enabled()) && self.visibility.is_open() {
            return;
        }
        if let Some(visibility) = state.visibility(&caller(), &self.visibility) {
            self.visibility = visibility;
            self.cache = AnswerCache::default();
        }
    }

    /// Writes the answer into `out` and replaces its contents. Without a state, names of ours get
    /// SERVFAIL.
    pub fn answer(
        &mut self,
        packet: &[u8],
        state_age: StateAge<'_>,
        channel: Channel,
        rng: &mut SmallRng,
        out: &mut Vec<u8>,
    ) -> ResponseKind {
        let Responder { zone, cache, visibility } = self;
        let query = match parse::parse(packet) {
            Ok(query) => query,
            Err(Malformed::Silent) => return ResponseKind::Silent,
            Err(Malformed::FormErr(head)) => {
                return reject_malformed(out, head, None, Rcode::FormErr);
            }
            Err(Malformed::NotImp(head, edns)) => {
                return reject_malformed(out, head, edns, Rcode::NotImp);
            }
        };
        let limit = limit(&query, channel);
        let mut active = ActiveQuery { zone, visibility, query, channel, limit, extended: None };
        let mut buffer = [0; NAME];
        let name = lower(query.question.name, &mut buffer);
        let labels = &Labels::new(name);
        let domain = name::domain_of(zone, labels);
        if let Some(rcode) = active.refusal() {
            let authoritative = domain.is_some() && rcode == Rcode::NotImp;
            return active.refuse(out, rcode, authoritative);
        }
        if domain.is_none() && !name::is_reverse(labels) {
            return active.refuse_or_forward(out);
        }
        active.extended = state_age.extended();
        let Some(state) = state_age.state() else {
            return active.refuse(out, Rcode::ServFail, false);
        };
        if let Some(domain) = domain {
            let queried = QueriedName { name, labels, domain };
            return active.answer_in_zone(out, cache, state, &queried, rng);
        }
        let Some(domain) = zone.domains.first() else { return active.refuse_or_forward(out) };
        active.reverse(out, state, &QueriedName { name, labels, domain }, rng)
    }

    /// Writes an empty answer with TC for a source over its rate limit: the client retries over
    /// TCP. The answer is no longer than the query, so that it doesn't amplify an attack. Returns
    /// false if no answer may be sent.
    pub fn write_truncated(packet: &[u8], out: &mut Vec<u8>) -> bool {
        let Ok(query) = parse::parse(packet) else { return false };
        // glibc takes an empty answer with neither AA nor RA for one of a server that doesn't know
        // the name. It then asks the next server and ignores TC.
        let flags = Flags { truncated: true, recursion_available: true, ..Flags::default() };
        Message::answering(out, &query, PLAIN_UDP, None).finish(Rcode::NoError, flags);
        true
    }
}

impl ActiveQuery<'_> {
    /// Returns the error of a query that is rejected whatever its name.
    fn refusal(&self) -> Option<Rcode> {
        let question = self.query.question;
        match (self.query.edns, question.qclass, question.qtype) {
            (Some(edns), _, _) if edns.version > 0 => Some(Rcode::BadVers),
            (_, _, rtype::AXFR | rtype::IXFR) => Some(Rcode::NotImp),
            (_, class::IN, _) => None,
            _ => Some(Rcode::Refused),
        }
    }

    fn flags(&self, authoritative: bool) -> Flags {
        let recursion_available = self.zone.recursion;
        Flags { authoritative, recursion_available, ..Flags::default() }
    }

    fn answered(&self, rcode: Rcode) -> ResponseKind {
        ResponseKind::Answered { qtype: self.query.question.qtype, rcode }
    }

    fn message<'m>(&'m self, out: &'m mut Vec<u8>) -> Message<'m> {
        Message::answering(out, &self.query, self.limit, self.extended)
    }

    fn refuse(&self, out: &mut Vec<u8>, rcode: Rcode, authoritative: bool) -> ResponseKind {
        self.message(out).finish(rcode, self.flags(authoritative));
        self.answered(rcode)
    }

    /// Rejects a name that isn't ours. It is forwarded only if the client requests recursion.
    fn refuse_or_forward(&self, out: &mut Vec<u8>) -> ResponseKind {
        let kind = self.refuse(out, Rcode::Refused, false);
        match self.zone.recursion && self.query.head.recursion_desired {
            true => ResponseKind::Forward { qtype: self.query.question.qtype },
            false => kind,
        }
    }

    /// Answers a query for a name below one of our domains.
    fn answer_in_zone(
        &self,
        out: &mut Vec<u8>,
        cache: &mut AnswerCache,
        state: &State,
        queried: &QueriedName<'_>,
        rng: &mut SmallRng,
    ) -> ResponseKind {
        let qtype = self.query.question.qtype;
        if let Some(kept) = cache.get(queried.name, qtype, state) {
            return self.write(out, kept, state, queried, rng);
        }
        let labels = queried.labels.before(queried.domain);
        let labels = labels.as_deref();
        let lookup = self.lookup(state, queried);
        let target = labels.map_or(NameTarget::Unknown, |labels| lookup.parse(labels));
        if target == NameTarget::Unknown
            && let Some(labels) = labels
            && let Some(datacenter) = linked_datacenter(state, labels)
        {
            let Ok(remote) = state.in_datacenter(datacenter) else { return self.no_path(out) };
            let visibility = &self.visibility.in_link(Some(datacenter));
            let lookup = Lookup { visibility, state: &remote, datacenter, ..lookup };
            let target = lookup.parse(labels);
            let target = lookup.find_dotted_service(&target).unwrap_or(target);
            let mut found = lookup.find(&target, qtype);
            let service =
                if let NameTarget::Service { name, .. } = &target { Some(&**name) } else { None };
            return self
                .over_link(state, datacenter, service)
                .write(out, &mut found, state, queried, rng);
        }
        let dotted = lookup.find_dotted_service(&target);
        let mut found = lookup.find(dotted.as_ref().unwrap_or(&target), qtype);
        // The cache does not follow other datacenters, so it keeps none of these answers.
        if let (NameTarget::Query(name), Found::Absent) = (&target, &found)
            && let Some(query) = state.find_query(name).filter(|it| it.def.target.has_failover())
        {
            let Some((datacenter, mut found)) = lookup.fail_over(&query, &target, qtype) else {
                return self.no_path(out);
            };
            let service = Some(&*query.def.target.service);
            return self
                .over_link(state, datacenter, service)
                .write(out, &mut found, state, queried, rng);
        }
        let kind = self.write(out, &mut found, state, queried, rng);
        // A cached answer depends on one service. These also depend on the other ways to split the
        // name into a tag and a service.
        let has_tag = matches!(target, NameTarget::Service { tag: Some(_), .. });
        let is_ambiguous = dotted.is_some() || (has_tag && matches!(found, Found::Absent));
        if !is_ambiguous {
            cache.put(queried.name, qtype, state, &target, found);
        }
        kind
    }

    fn lookup<'l>(&'l self, state: &'l State, queried: &QueriedName<'l>) -> Lookup<'l> {
        let ActiveQuery { zone, visibility, .. } = self;
        let datacenter = zone.datacenter.get(state);
        Lookup { zone, visibility, domain: queried.domain, state, datacenter }
    }

    fn no_path(&self, out: &mut Vec<u8>) -> ResponseKind {
        let query = ActiveQuery { extended: Some(NO_REACHABLE_AUTHORITY), ..*self };
        query.refuse(out, Rcode::ServFail, false)
    }

    /// Returns this query for an answer from a datacenter, which says so if that is stale.
    fn over_link(&self, state: &State, datacenter: &str, service: Option<&str>) -> ActiveQuery<'_> {
        let is_stale = state.link(datacenter).is_some_and(|link| link.age_of(service).is_some());
        ActiveQuery { extended: self.extended.or(is_stale.then_some(STALE_ANSWER)), ..*self }
    }

    fn write(
        &self,
        out: &mut Vec<u8>,
        found: &mut Found,
        state: &State,
        queried: &QueriedName<'_>,
        rng: &mut SmallRng,
    ) -> ResponseKind {
        if matches!(found, Found::Denied) {
            return self.refuse(out, Rcode::Refused, false);
        }
        let mut message = self.message(out);
        // The result of a prepared query may depend on the client.
        if self.query.edns.is_some_and(|edns| edns.subnet.is_some()) && queried.is_query() {
            message.set_subnet_scoped();
        }
        let mut flags = self.flags(true);
        let (owner, soa) = (self.apex(queried), (&self.zone.soa, state.index() as u32));
        let mut outside = false;
        let rcode = match found {
            Found::Records(answers) => {
                outside = self.zone.recursion && answers.is_outside;
                let of_apex = queried.labels.is(queried.domain);
                let of = if of_apex { owner } else { Owner::QUESTION };
                let (section, most) = (Section::Answer, self.records());
                let whole = answers.write(of, section, &mut message, most, rng);
                flags.truncated = !whole && self.channel.can_retry_over_tcp();
                Rcode::NoError
            }
            Found::Zone(servers) => {
                message.soa(Section::Answer, owner, owner, soa);
                let section = Section::Authority;
                servers.write(owner, section, &mut message, usize::MAX, rng);
                Rcode::NoError
            }
            Found::Empty => {
                message.soa(Section::Authority, self.nodata_soa_owner(owner), owner, soa);
                Rcode::NoError
            }
            Found::Absent | Found::Denied => {
                message.soa(Section::Authority, owner, owner, soa);
                Rcode::NxDomain
            }
        };
        message.finish(rcode, flags);
        match outside {
            true => ResponseKind::Outside { qtype: self.query.question.qtype },
            false => self.answered(rcode),
        }
    }

    /// Returns the domain as the owner of a record. It refers to the question if the domain is in
    /// lower case there: records about the zone itself don't repeat the case of the question.
    fn apex<'p>(&self, queried: &'p QueriedName<'_>) -> Owner<'p> {
        let name = queried.domain.name.as_bytes();
        let suffix = queried
            .labels
            .suffix_at(queried.domain.labels)
            .filter(|at| self.query.question.name.get(*at..).is_some_and(|asked| asked == name));
        Owner { at: suffix.map_or(0, |at| HEADER + at), name }
    }

    /// Returns the owner of the SOA in a NODATA answer. BIND rejects an SOA whose owner is above
    /// the zone that it forwards to us, which may be a part of ours. BIND sets DO, as resolvers do:
    /// they get an SOA of the queried name itself.
    fn nodata_soa_owner<'o>(&self, apex: Owner<'o>) -> Owner<'o> {
        let resolver = self.query.edns.is_some_and(|edns| edns.dnssec_ok);
        if resolver { Owner::QUESTION } else { apex }
    }

    /// Returns the most records that an answer may have, regardless of its size.
    fn records(&self) -> usize {
        let addresses = matches!(self.query.question.qtype, rtype::A | rtype::AAAA | rtype::ANY);
        let of_service = addresses || self.query.question.qtype == rtype::SRV;
        // `udp_answer_limit` is meant for clients that accept no more than 512 bytes over UDP.
        let plain = self.limit <= PLAIN_UDP && matches!(self.channel, Channel::Udp { .. });
        let addresses = self.zone.a_record_limit.filter(|_| addresses);
        let udp = self.zone.udp_answer_limit.filter(|_| of_service && plain);
        addresses.unwrap_or(usize::MAX).min(udp.unwrap_or(usize::MAX))
    }

    /// Answers with the PTR names of a known address. Other addresses are forwarded if the client
    /// requests recursion, and are NXDOMAIN otherwise. The domain in `queried` doesn't contain the
    /// queried name.
    fn reverse(
        &self,
        out: &mut Vec<u8>,
        state: &State,
        queried: &QueriedName<'_>,
        rng: &mut SmallRng,
    ) -> ResponseKind {
        let (zone, lookup) = (self.zone, self.lookup(state, queried));
        let Some(labels) = queried.labels.all() else { return self.refuse_or_forward(out) };
        let Some(reverse) = name::reverse(&labels) else { return self.refuse_or_forward(out) };
        let mut names = match reverse {
            Reverse::Address(ip) => lookup.names_of(ip),
            Reverse::EmptyNonTerminal => RecordSet::default(),
        };
        if names.is_empty() && zone.recursion && self.query.head.recursion_desired {
            return self.refuse_or_forward(out);
        }
        if names.is_empty() && matches!(reverse, Reverse::Address(_)) && !state.holds_catalog() {
            return self.refuse(out, Rcode::Refused, false);
        }
        let apex = Owner { at: 0, name: queried.domain.name.as_bytes() };
        let soa = (&zone.soa, state.index() as u32);
        let mut message = self.message(out);
        let mut flags = self.flags(true);
        let mut rcode = Rcode::NoError;
        if names.is_empty() && matches!(reverse, Reverse::Address(_)) {
            rcode = Rcode::NxDomain;
            message.soa(Section::Authority, apex, apex, soa);
        } else if matches!(self.query.question.qtype, rtype::PTR | rtype::ANY) && !names.is_empty()
        {
            let whole =
                names.write(Owner::QUESTION, Section::Answer, &mut message, usize::MAX, rng);
            flags.truncated = !whole && self.channel.can_retry_over_tcp();
        } else {
            message.soa(Section::Authority, self.nodata_soa_owner(apex), apex, soa);
        }
        message.finish(rcode, flags);
        self.answered(rcode)
    }
}

/// Returns the linked datacenter that the labels before the domain end with: `<dc>` or `<dc>.dc`.
fn linked_datacenter<'s>(state: &'s State, labels: &[&str]) -> Option<&'s str> {
    let ([.., label, "dc"] | [.., label]) = labels else { return None };
    state.links().into_iter().map(|(name, _)| &**name).find(|name| name.eq_ignore_ascii_case(label))
}

/// Writes the response to a packet that couldn't be parsed.
fn reject_malformed(
    out: &mut Vec<u8>,
    head: Head,
    edns: Option<Edns<'_>>,
    rcode: Rcode,
) -> ResponseKind {
    Message::bare(out, head, edns, PLAIN_UDP).finish(rcode, Flags::default());
    ResponseKind::Answered { qtype: 0, rcode }
}

/// Returns the size limit of the answer in bytes.
pub(super) fn limit(query: &Query<'_>, channel: Channel) -> usize {
    match (channel, query.edns) {
        (Channel::Tcp, _) => usize::from(u16::MAX),
        (Channel::Udp { .. }, None) => PLAIN_UDP,
        (Channel::Udp { most }, Some(edns)) => usize::from(edns.size).min(most).max(PLAIN_UDP),
    }
}

/// Copies the name in lower case: names compare without case. The parser rejects a name that is
/// longer than the buffer.
fn lower<'b>(name: &[u8], buffer: &'b mut [u8; NAME]) -> &'b [u8] {
    let lower = &mut buffer[..name.len()];
    lower.copy_from_slice(name);
    // Length bytes of labels are below 64, so they are never letters.
    lower.make_ascii_lowercase();
    lower
}
