//! The records of an answer, encoded once.

use std::collections::BTreeMap;

use rand::RngExt;
use rand::rngs::SmallRng;

use super::message::{Message, Owner, Section};
use super::weighted_shuffle::WeightedShuffle;
use super::wire::{self, BODY, WireName, rtype};

/// Offset of the name in the body of a CNAME, NS or PTR record.
const NAME_AT: usize = BODY;
/// Offset of the target in the body of an SRV record, after priority, weight and port.
const TARGET_AT: usize = BODY + 6;

/// The records of an answer. All bytes are in one buffer, so that ten thousand instances need only
/// a few allocations.
#[derive(Debug, Clone, Default)]
pub struct RecordSet {
    /// Concatenated bodies of records and names.
    bytes: Vec<u8>,
    records: Vec<Record>,
    /// The size of all records in a message, without those of their hosts.
    records_len: usize,
    hosts: Vec<Host>,
    /// Bodies of additional records of the queried name.
    extra: Span,
    /// Most records in an answer, for types such as CNAME and NS.
    most: Option<usize>,
    /// The records of hosts belong to the answer section: they are the target of a CNAME.
    chain: bool,
    /// Depends on more than the queried service, so it isn't cached.
    pub is_volatile: bool,
    /// Names hosts whose addresses other servers know.
    pub is_outside: bool,
    /// Number of records that come before all others.
    first: usize,
    /// The records differ in weight.
    weighted: bool,
    shuffle: Option<Box<WeightedShuffle>>,
    /// Hosts of the records in the current message.
    wanted: Vec<u32>,
}

/// A range of the buffer.
#[derive(Debug, Clone, Copy, Default)]
struct Span {
    at: u32,
    len: u32,
}

impl Span {
    fn of(self, bytes: &[u8]) -> &[u8] {
        let at = self.at as usize;
        &bytes[at..at + self.len as usize]
    }
}

#[derive(Debug, Clone, Copy)]
struct Record {
    body: Span,
    weight: u16,
    /// Offset of the host's name in the body.
    name_at: u16,
    /// The host whose records are added.
    host: Option<u32>,
    /// The node of an SRV record that targets another host: the node's TXT records are added.
    node: Option<u32>,
}

/// A name in the data of records, with its own records.
#[derive(Debug, Clone)]
struct Host {
    name: Span,
    addresses: Span,
    texts: Span,
    /// Offset of the name in the current message; 0: it isn't there.
    at: usize,
    wanted: HostRecords,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum HostRecords {
    #[default]
    Nothing,
    Texts,
    All,
}

/// The bodies of a host's own records.
#[derive(Debug, Default)]
pub struct Bodies {
    /// Address records, or a CNAME in their place.
    pub addresses: Vec<u8>,
    pub texts: Vec<u8>,
}

/// The numbers of hosts by name, while an answer is built.
pub type HostNumbers = BTreeMap<WireName, u32>;

impl RecordSet {
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Adds a record that refers to no host.
    pub fn push(&mut self, body: &[u8], weight: u16) {
        self.push_record(&[body], weight, 0, None);
    }

    /// Adds a CNAME, NS or PTR record.
    pub fn push_name(&mut self, rtype: u16, ttl: u32, host: u32) {
        let Some(name) = self.hosts.get(host as usize).map(|host| host.name) else { return };
        let head = wire::body_head(rtype, ttl, name.len as usize);
        let name = name.of(&self.bytes).to_vec();
        self.push_record(&[&head, &name], 1, NAME_AT, Some(host));
    }

    /// Adds an SRV record with the target `host`. If that isn't the instance's node, `node` is the
    /// host whose TXT records are added.
    pub fn push_srv(&mut self, ttl: u32, weight: Weight, port: u16, host: u32, node: Option<u32>) {
        let Some(name) = self.hosts.get(host as usize).map(|host| host.name) else { return };
        let head = wire::body_head(rtype::SRV, ttl, 6 + name.len as usize);
        let [w1, w2] = weight.shown.to_be_bytes();
        let [p1, p2] = port.to_be_bytes();
        let name = name.of(&self.bytes).to_vec();
        let parts: [&[u8]; 3] = [&head, &[0, 1, w1, w2, p1, p2], &name];
        self.push_record(&parts, weight.share, TARGET_AT, Some(host));
        if let Some(record) = self.records.last_mut() {
            record.node = node;
        }
    }

    fn push_record(&mut self, parts: &[&[u8]], weight: u16, name_at: usize, host: Option<u32>) {
        let body = self.store(parts);
        let name_at = name_at as u16;
        self.weighted |= self.records.first().is_some_and(|first| first.weight != weight);
        self.records_len += Owner::POINTER_LEN + body.len as usize;
        self.records.push(Record { body, weight, name_at, host, node: None });
    }

    fn store(&mut self, parts: &[&[u8]]) -> Span {
        let at = self.bytes.len();
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
        let len = self.bytes.len() - at;
        // Data beyond the range of `u32` can be dropped: no message is that long.
        match (u32::try_from(at), u32::try_from(len)) {
            (Ok(at), Ok(len)) => Span { at, len },
            _ => Span::default(),
        }
    }

    /// Sets the additional records of the queried name.
    pub fn set_extra(&mut self, bodies: &[u8]) {
        self.extra = self.store(&[bodies]);
    }

    /// Returns the number of the host for use in records. A new host is added with `bodies`.
    pub fn host(
        &mut self,
        known: &mut HostNumbers,
        name: WireName,
        bodies: impl FnOnce() -> Bodies,
    ) -> u32 {
        if let Some(host) = known.get(&name) {
            return *host;
        }
        let Bodies { addresses, texts } = bodies();
        let host = Host {
            name: self.store(&[name.as_bytes()]),
            addresses: self.store(&[&addresses]),
            texts: self.store(&[&texts]),
            at: 0,
            wanted: HostRecords::Nothing,
        };
        let number = self.hosts.len() as u32;
        self.hosts.push(host);
        known.insert(name, number);
        number
    }

    /// Limits an answer to `most` records, chosen at random each time.
    pub fn at_most(mut self, most: usize) -> RecordSet {
        self.most = Some(most);
        self
    }

    /// Limits an answer to one record, with the records of its host in the answer section.
    pub fn into_chain(mut self) -> RecordSet {
        self.chain = true;
        self.at_most(1)
    }

    /// Puts the records added so far before all later ones, whatever their weight.
    pub fn put_first(&mut self) {
        self.first = self.records.len();
    }

    /// Returns the approximate size in memory, in bytes.
    pub fn weight(&self) -> usize {
        let record = size_of::<Record>() + if self.weighted { 20 } else { 0 };
        let records = self.records.len() * record;
        let hosts = self.hosts.len() * size_of::<Host>();
        size_of::<RecordSet>() + self.bytes.len() + records + hosts
    }

    /// Writes a random choice of the records into the message, as many as fit and as `limit`
    /// allows. The probability of an early place is proportional to the weight. Returns false if a
    /// record didn't fit.
    pub fn write(
        &mut self,
        owner: Owner<'_>,
        section: Section,
        message: &mut Message<'_>,
        limit: usize,
        rng: &mut SmallRng,
    ) -> bool {
        let limit = self.most.map_or(limit, |most| most.min(limit)).min(self.records.len());
        // Each truncated answer has other targets, so HAProxy uses only those that come with an address.
        let needs_addresses = !self.hosts.is_empty()
            && self.records_len * limit > message.room() * self.records.len();
        let (mut whole, mut reserved) = (true, 0);
        for nth in 0..limit {
            let Some(record) = self.draw(nth, rng) else { break };
            if needs_addresses {
                let len = Owner::POINTER_LEN + record.body.len as usize;
                reserved += self.addresses_len(record, message, len);
                if nth > 0 && len + reserved > message.room() {
                    whole = false;
                    break;
                }
            }
            let Some(at) = message.push(section, owner, record.body.of(&self.bytes)) else {
                whole = false;
                break;
            };
            self.want(record, at);
        }
        if let Some(shuffle) = &mut self.shuffle {
            shuffle.put_back();
        }
        let with_texts = whole || !needs_addresses;
        whole &= self.write_hosts(message, with_texts) || !self.chain;
        let _ = push_all(message, Section::Additional, Owner::QUESTION, self.extra.of(&self.bytes));
        whole
    }

    /// Returns the size of the address records that a record of `len` bytes adds to the message.
    fn addresses_len(&self, record: Record, message: &Message<'_>, len: usize) -> usize {
        let host = record.host.and_then(|number| self.hosts.get(number as usize));
        let Some(host) = host.filter(|host| host.wanted != HostRecords::All) else { return 0 };
        let owner_len = message.owner_len(host.name.of(&self.bytes), len);
        let (mut total, mut bodies) = (0, host.addresses.of(&self.bytes));
        while let Some((body, rest)) = wire::first_body(bodies) {
            total += owner_len + body.len();
            bodies = rest;
        }
        total
    }

    /// Draws the next record from those that haven't been written yet.
    fn draw(&mut self, nth: usize, rng: &mut SmallRng) -> Option<Record> {
        if self.weighted && self.most.is_none() && self.first == 0 {
            let records = &self.records;
            let weights = || records.iter().map(|record| record.weight);
            let shuffle =
                self.shuffle.get_or_insert_with(|| Box::new(WeightedShuffle::new(weights())));
            return self.records.get(shuffle.draw(rng)?).copied();
        }
        let end = if nth < self.first { self.first } else { self.records.len() };
        if nth + 1 < end {
            let other = rng.random_range(nth..end);
            self.records.swap(nth, other);
        }
        self.records.get(nth).copied()
    }

    /// Notes the hosts whose records are to follow, and the offset of the host's name.
    fn want(&mut self, record: Record, body_at: usize) {
        for (number, want) in [(record.host, HostRecords::All), (record.node, HostRecords::Texts)] {
            let Some(number) = number else { continue };
            let Some(host) = self.hosts.get_mut(number as usize) else { continue };
            if host.wanted == HostRecords::Nothing {
                self.wanted.push(number);
            }
            host.wanted = host.wanted.max(want);
            if want == HostRecords::All && host.at == 0 {
                host.at = body_at + usize::from(record.name_at);
            }
        }
    }

    /// Writes the records of the wanted hosts and clears the list. Returns false if one didn't fit.
    fn write_hosts(&mut self, message: &mut Message<'_>, with_texts: bool) -> bool {
        let section = if self.chain { Section::Answer } else { Section::Additional };
        let mut whole = true;
        for number in self.wanted.drain(..) {
            let Some(host) = self.hosts.get_mut(number as usize) else { continue };
            let owner = Owner { at: host.at, name: host.name.of(&self.bytes) };
            if host.wanted == HostRecords::All {
                whole = whole && push_all(message, section, owner, host.addresses.of(&self.bytes));
            }
            if with_texts {
                whole = whole && push_all(message, section, owner, host.texts.of(&self.bytes));
            }
            host.at = 0;
            host.wanted = HostRecords::Nothing;
        }
        whole
    }
}

/// The weight of an instance: for the order of the answer, and as its SRV record shows it.
#[derive(Debug, Clone, Copy)]
pub struct Weight {
    pub share: u16,
    pub shown: u16,
}

/// Writes concatenated bodies as records of one owner. Returns false if one didn't fit.
fn push_all(
    message: &mut Message<'_>,
    section: Section,
    owner: Owner<'_>,
    mut bodies: &[u8],
) -> bool {
    while let Some((body, rest)) = wire::first_body(bodies) {
        if message.push(section, owner, body).is_none() {
            return false;
        }
        bodies = rest;
    }
    true
}
