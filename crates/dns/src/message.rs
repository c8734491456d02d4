//! Builds a message within the client's size limit.

use super::parse::{Edns, Head, OPTION_SUBNET, Query};
use super::wire::{HEADER, Rcode, body_head, rtype};
use super::zone::Soa;

/// Bytes of an OPT record without options.
const OPT: usize = 11;
/// Bytes of the extended error option (RFC 8914).
const EXTENDED: usize = 6;
const OPTION_EXTENDED: u8 = 15;
/// Compression pointers reach only offsets below this (RFC 1035, 4.1.4).
const MAX_POINTER_OFFSET: usize = 0x4000;

/// The flags of a finished message.
#[derive(Debug, Clone, Copy, Default)]
pub struct Flags {
    pub authoritative: bool,
    pub truncated: bool,
    pub recursion_available: bool,
    /// AD: a server has validated the answer.
    pub authentic_data: bool,
    /// DO: signatures are included if there are any.
    pub signed: bool,
}

/// The sections of a message after its question.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Section {
    Answer = 1,
    Authority = 2,
    Additional = 3,
}

/// The owner of a record: a name that is already in the message, or one to be written.
#[derive(Debug, Clone, Copy)]
pub struct Owner<'a> {
    /// Offset of the name in the message; 0: it isn't there.
    pub at: usize,
    pub name: &'a [u8],
}

impl Owner<'_> {
    /// The size of an owner that is a compression pointer.
    pub const POINTER_LEN: usize = 2;
    /// The queried name, in the case in which it was sent.
    pub const QUESTION: Owner<'static> = Owner { at: HEADER, name: &[] };
}

/// A message under construction. A record that doesn't fit is left out as a whole.
pub struct Message<'a> {
    out: &'a mut Vec<u8>,
    /// Size limit of the message without its OPT record.
    limit: usize,
    head: Head,
    edns: Option<Edns<'a>>,
    /// Extended error code, for clients with EDNS (RFC 8914).
    extended: Option<u16>,
    /// Clients in another subnet may get another answer (RFC 7871).
    subnet_scoped: bool,
    counts: [u16; 4],
}

impl<'a> Message<'a> {
    /// Starts a response that repeats the question.
    pub fn answering(
        out: &'a mut Vec<u8>,
        query: &Query<'a>,
        limit: usize,
        extended: Option<u16>,
    ) -> Message<'a> {
        let mut message = Message::bare(out, query.head, query.edns, limit);
        if message.edns.is_some() && extended.is_some() {
            message.limit = message.limit.saturating_sub(EXTENDED);
            message.extended = extended;
        }
        message.out.extend_from_slice(query.question.wire);
        message.counts = [1, 0, 0, 0];
        message
    }

    /// Starts a response to a packet that couldn't be parsed.
    pub fn bare(
        out: &'a mut Vec<u8>,
        head: Head,
        edns: Option<Edns<'a>>,
        limit: usize,
    ) -> Message<'a> {
        out.clear();
        out.extend_from_slice(&[0; HEADER]);
        let opt = edns.map_or(0, |edns| opt_len(&edns));
        let limit = limit.saturating_sub(opt);
        Message { out, limit, head, edns, extended: None, subnet_scoped: false, counts: [0; 4] }
    }

    /// Marks the answer as valid for the client's subnet only.
    pub fn set_subnet_scoped(&mut self) {
        self.subnet_scoped = true;
    }

    /// Returns the number of bytes that still fit.
    pub fn room(&self) -> usize {
        self.limit.saturating_sub(self.out.len())
    }

    /// Returns the size of a later record's owner, if that is a name in the next `within` bytes.
    pub fn owner_len(&self, name: &[u8], within: usize) -> usize {
        pointer(self.out.len() + within).map_or(name.len(), |pointer| pointer.len())
    }

    /// Appends a record. Returns the offset of its body, or none if it doesn't fit.
    pub fn push(&mut self, section: Section, owner: Owner<'_>, body: &[u8]) -> Option<usize> {
        let start = self.out.len();
        self.push_owner(owner);
        let body_at = self.out.len();
        self.out.extend_from_slice(body);
        self.finish_record(section, start).then_some(body_at)
    }

    /// Appends the record that `encode` returns for its offset. Returns false if there is none, or if
    /// it doesn't fit.
    pub fn push_with(
        &mut self,
        section: Section,
        encode: impl FnOnce(usize) -> Option<Vec<u8>>,
    ) -> bool {
        let start = self.out.len();
        let Some(record) = encode(start) else { return false };
        self.out.extend(record);
        self.finish_record(section, start)
    }

    fn push_owner(&mut self, owner: Owner<'_>) {
        match pointer(owner.at) {
            Some(pointer) => self.out.extend_from_slice(&pointer),
            None => self.out.extend_from_slice(owner.name),
        }
    }

    /// Fills in the length field at `at` with the number of bytes after it.
    fn set_length(&mut self, at: usize) {
        let length = u16::try_from(self.out.len() - at - 2).unwrap_or(u16::MAX);
        if let Some(place) = self.out.get_mut(at..at + 2) {
            place.copy_from_slice(&length.to_be_bytes());
        }
    }

    /// Counts the record written since `start`, or removes it if the message is too long.
    fn finish_record(&mut self, section: Section, start: usize) -> bool {
        if self.out.len() > self.limit {
            self.out.truncate(start);
            return false;
        }
        if let Some(count) = self.counts.get_mut(section as usize) {
            *count = count.saturating_add(1);
        }
        true
    }

    /// Appends the SOA of the domain `apex`, with `owner` as its owner.
    pub fn soa(
        &mut self,
        section: Section,
        owner: Owner<'_>,
        apex: Owner<'_>,
        (soa, serial): (&Soa, u32),
    ) -> bool {
        let start = self.out.len();
        // An owner that is written out is the domain itself, at the start of the record.
        let again = if owner.at == 0 { Owner { at: start, ..apex } } else { apex };
        self.push_owner(owner);
        self.out.extend_from_slice(&body_head(rtype::SOA, soa.min_ttl, 0));
        let length_at = self.out.len() - 2;
        self.out.extend_from_slice(b"\x02ns");
        self.push_owner(again);
        self.out.extend_from_slice(b"\x0ahostmaster");
        self.push_owner(again);
        for number in [serial, soa.refresh, soa.retry, soa.expire, soa.min_ttl] {
            self.out.extend_from_slice(&number.to_be_bytes());
        }
        self.set_length(length_at);
        self.finish_record(section, start)
    }

    /// Adds the OPT record and writes the header.
    pub fn finish(mut self, rcode: Rcode, flags: Flags) {
        let rcode = rcode as u16;
        if let Some(edns) = self.edns {
            self.opt(&edns, (rcode >> 4) as u8, flags.signed);
        }
        let bit = |set: bool, bit: u16| if set { bit } else { 0 };
        let bits = 0x8000
            | u16::from(self.head.opcode) << 11
            | bit(flags.authoritative, 0x0400)
            | bit(flags.truncated, 0x0200)
            | bit(self.head.recursion_desired, 0x0100)
            | bit(flags.recursion_available, 0x0080)
            | bit(flags.authentic_data, 0x0020)
            | bit(self.head.checking_disabled, 0x0010)
            | (rcode & 0xf);
        let [questions, answers, authorities, additionals] = self.counts;
        let words = [self.head.id, bits, questions, answers, authorities, additionals];
        for (place, word) in self.out.as_chunks_mut().0.iter_mut().zip(words) {
            *place = word.to_be_bytes();
        }
    }

    /// Appends the OPT record. It repeats the client's size, as Consul does; the version is always
    /// 0.
    fn opt(&mut self, edns: &Edns<'_>, extended_rcode: u8, signed: bool) {
        self.out.push(0);
        self.out.extend_from_slice(&rtype::OPT.to_be_bytes());
        self.out.extend_from_slice(&edns.size.to_be_bytes());
        let dnssec_ok = if signed { 0x80 } else { 0 };
        self.out.extend_from_slice(&[extended_rcode, 0, dnssec_ok, 0]);
        let length_at = self.out.len();
        self.out.extend_from_slice(&[0, 0]);
        // The option repeats the client's subnet. Scope 0 makes the answer valid for all clients
        // (RFC 7871, 7.2.1).
        if let Some([family_high, family_low, source, _, address @ ..]) = edns.subnet {
            let len = 4 + address.len() as u16;
            self.out.extend_from_slice(&OPTION_SUBNET.to_be_bytes());
            self.out.extend_from_slice(&len.to_be_bytes());
            let scope = if self.subnet_scoped { *source } else { 0 };
            self.out.extend_from_slice(&[*family_high, *family_low, *source, scope]);
            self.out.extend_from_slice(address);
        }
        if let Some(extended) = self.extended {
            self.out.extend_from_slice(&[0, OPTION_EXTENDED, 0, 2]);
            self.out.extend_from_slice(&extended.to_be_bytes());
        }
        self.set_length(length_at);
        if let Some(count) = self.counts.get_mut(Section::Additional as usize) {
            *count = count.saturating_add(1);
        }
    }
}

fn opt_len(edns: &Edns<'_>) -> usize {
    OPT + edns.subnet.map_or(0, |subnet| 4 + subnet.len())
}

/// Returns a compression pointer to the name at that offset; none for 0 or an offset out of reach.
pub fn pointer(at: usize) -> Option<[u8; 2]> {
    let at =
        u16::try_from(at).ok().filter(|at| *at != 0 && usize::from(*at) < MAX_POINTER_OFFSET)?;
    Some((0xc000 | at).to_be_bytes())
}
