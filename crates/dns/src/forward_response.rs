//! Turns the response of another server into a response to the client.

use hickory_proto::op::{Message as Foreign, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinEncodable, BinEncoder, NameEncoding};

use super::compression::Compressor;
use super::message::{Flags, Message, Section};
use super::parse::Query;
use super::responder::{Channel, limit};
use super::wire::{Rcode, rtype};

/// Returns the response for the client, within the size limit of its transport; SERVFAIL without an
/// answer.
pub fn response_for(query: &Query<'_>, channel: Channel, answer: Option<Foreign>) -> Vec<u8> {
    let (mut out, mut flags) =
        (Vec::new(), Flags { recursion_available: true, ..Flags::default() });
    let limit = limit(query, channel);
    let Some(answer) = answer else {
        Message::answering(&mut out, query, limit, None).finish(Rcode::ServFail, flags);
        return out;
    };
    // A client that doesn't request the AD flag may not know it (RFC 6840, 5.8).
    flags.signed = query.edns.is_some_and(|edns| edns.dnssec_ok);
    let requests_ad = query.head.authentic_data || flags.signed;
    flags.authentic_data = answer.metadata.authentic_data && requests_ad;
    let absent = answer.metadata.response_code == ResponseCode::NXDomain;
    let sections = [
        (Section::Answer, &answer.answers),
        (Section::Authority, &answer.authorities),
        (Section::Additional, &answer.additionals),
    ];
    // Optional sections are left out whole: without TC, no record set may be partial (RFC 2181, 9).
    let required = if answer.authorities.iter().any(proves_absence) { 2 } else { 1 };
    for count in (required..=sections.len()).rev() {
        let mut message = Message::answering(&mut out, query, limit, None);
        let mut names = Compressor::new(query.question.name);
        let fits = sections.iter().take(count).all(|(section, records)| {
            let mut records = records.iter().filter_map(uncompressed);
            records.all(|record| message.push_with(*section, |at| names.record(&record, at)))
        });
        if fits || count == required {
            flags.truncated = !fits && channel.can_retry_over_tcp() || answer.metadata.truncation;
            message.finish(if absent { Rcode::NxDomain } else { Rcode::NoError }, flags);
            break;
        }
    }
    out
}

fn proves_absence(record: &Record) -> bool {
    matches!(record.record_type(), RecordType::SOA | RecordType::NSEC | RecordType::NSEC3)
}

/// Returns the wire form of a record; none if it can't be encoded.
fn uncompressed(record: &Record) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut encoder = BinEncoder::new(&mut bytes);
    encoder.set_name_encoding(NameEncoding::Uncompressed);
    record.emit(&mut encoder).ok()?;
    Some(bytes)
}

/// An answer of ours that names hosts outside our domains.
pub struct IncompleteAnswer {
    message: Foreign,
}

impl IncompleteAnswer {
    pub fn read(answer: &[u8]) -> Option<IncompleteAnswer> {
        Foreign::from_vec(answer).ok().map(|message| IncompleteAnswer { message })
    }

    /// Returns the hosts whose addresses are missing: targets of CNAME and SRV records.
    pub fn missing(&self) -> Vec<Name> {
        let has_record = |name: &Name| {
            let records = self.message.answers.iter().chain(&self.message.additionals);
            records.into_iter().any(|record| record.name == *name)
        };
        let mut names: Vec<Name> = Vec::new();
        // The target of an SRV record may be an alias, with its CNAME among the additional records.
        for record in self.message.answers.iter().chain(&self.message.additionals) {
            let name = match &record.data {
                RData::CNAME(target) => &target.0,
                RData::SRV(srv) => &srv.target,
                _ => continue,
            };
            if !has_record(name) && !names.contains(name) {
                names.push(name.clone());
            }
        }
        names
    }

    /// Returns the types of address records to look up for these hosts.
    pub fn types(qtype: u16) -> &'static [RecordType] {
        match qtype {
            rtype::A => &[RecordType::A],
            rtype::AAAA => &[RecordType::AAAA],
            _ => &[RecordType::A, RecordType::AAAA],
        }
    }

    /// Adds address records. Those of an SRV target get at most the TTL of the SRV record. Those
    /// behind a CNAME keep their TTL: resolvers don't cache the CNAME and ask again each time.
    pub fn add(&mut self, records: &[Record]) {
        let ttl = self.message.answers.iter().map(|record| record.ttl).min().unwrap_or_default();
        let chain = self.message.answers.iter().any(|r| matches!(r.data, RData::CNAME(_)));
        let section = if chain { &mut self.message.answers } else { &mut self.message.additionals };
        for record in records {
            let mut record = record.clone();
            record.ttl = if chain { record.ttl } else { record.ttl.min(ttl) };
            if !section.contains(&record) {
                section.push(record);
            }
        }
    }

    /// Returns whether the answer has only CNAME records and no address.
    pub fn needs_addresses(&self) -> bool {
        let mut records = self.message.answers.iter();
        records.all(|record| matches!(record.data, RData::CNAME(_)))
    }

    /// Replaces the CNAME by address records of the queried name. Unbound caches a CNAME for a
    /// second whatever its TTL, and takes it for the only record of the name.
    pub fn replace_alias(&mut self) {
        let Some(name) = self.message.queries.first().map(|query| query.name().clone()) else {
            return;
        };
        self.message.answers.retain(|record| record.data.ip_addr().is_some());
        for record in &mut self.message.answers {
            (record.name, record.ttl) = (name.clone(), 0);
        }
    }

    /// Encodes the message within `limit`. Additional records are cut off first, then answers.
    pub fn finish(mut self, limit: usize, channel: Channel) -> Vec<u8> {
        if !shorten(&mut self.message, limit, |message| &mut message.additionals) {
            shorten(&mut self.message, limit, |message| &mut message.answers);
            self.message.metadata.truncation |= channel.can_retry_over_tcp();
        }
        self.message.to_vec().unwrap_or_default()
    }
}

/// Cuts off as few of the last records as necessary. Returns false if the message is too long even
/// without any of them.
fn shorten(
    message: &mut Foreign,
    limit: usize,
    records: fn(&mut Foreign) -> &mut Vec<Record>,
) -> bool {
    let all = std::mem::take(records(message));
    let mut fits = |count: usize| {
        *records(message) = all.iter().take(count).cloned().collect();
        message.to_vec().is_ok_and(|answer| answer.len() <= limit)
    };
    if fits(all.len()) {
        return true;
    }
    let (mut fitting, mut more) = (0, all.len());
    while fitting + 1 < more {
        let middle = fitting.midpoint(more);
        if fits(middle) { fitting = middle } else { more = middle }
    }
    fits(fitting)
}
