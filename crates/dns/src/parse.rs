//! Parses a query without allocating.

use super::wire::{LABEL, NAME, rtype};

/// A well-formed query. The answer may still be an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Query<'a> {
    pub head: Head,
    pub question: Question<'a>,
    pub edns: Option<Edns<'a>>,
}

/// Header fields that every response repeats, even one to a malformed query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Head {
    pub id: u16,
    pub opcode: u8,
    pub recursion_desired: bool,
    /// AD: the client wants to know whether the answer was validated (RFC 6840, 5.7).
    pub authentic_data: bool,
    pub checking_disabled: bool,
}

/// The question section of a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Question<'a> {
    /// Name, type and class as they were sent.
    pub wire: &'a [u8],
    /// The name as it was sent, uncompressed, its root label included.
    pub name: &'a [u8],
    pub qtype: u16,
    pub qclass: u16,
}

/// The OPT record (RFC 6891).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Edns<'a> {
    /// The client's largest UDP payload.
    pub size: u16,
    pub version: u8,
    /// DO: the client accepts signatures (RFC 3225).
    pub dnssec_ok: bool,
    /// The client-subnet option's data (RFC 7871), if one was sent.
    pub subnet: Option<&'a [u8]>,
}

/// Why a packet isn't a valid `Query`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Malformed<'a> {
    /// Shorter than a header, or itself a response. It gets no answer: with a forged source, two
    /// servers could otherwise answer each other forever.
    Silent,
    /// FORMERR.
    FormErr(Head),
    /// Any opcode but QUERY: NOTIMP.
    NotImp(Head, Option<Edns<'a>>),
}

pub const OPTION_SUBNET: u16 = 8;

pub fn parse(packet: &[u8]) -> Result<Query<'_>, Malformed<'_>> {
    let mut reader = Reader { packet, at: 0 };
    let (head, counts) = reader.head().ok_or(Malformed::Silent)?;
    if head.opcode != 0 {
        let query = reader.rest(head, counts);
        return Err(Malformed::NotImp(head, query.and_then(|query| query.edns)));
    }
    reader.rest(head, counts).ok_or(Malformed::FormErr(head))
}

struct Reader<'a> {
    packet: &'a [u8],
    at: usize,
}

/// Questions, answers, authorities, additionals.
type Counts = [u16; 4];

impl<'a> Reader<'a> {
    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let end = self.at.checked_add(len)?;
        let taken = self.packet.get(self.at..end)?;
        self.at = end;
        Some(taken)
    }

    fn u8(&mut self) -> Option<u8> {
        self.take(1)?.first().copied()
    }

    fn u16(&mut self) -> Option<u16> {
        Some(u16::from_be_bytes(self.take(2)?.try_into().ok()?))
    }

    /// Reads the header; none if the packet must not be answered.
    fn head(&mut self) -> Option<(Head, Counts)> {
        let id = self.u16()?;
        let flags = self.u16()?;
        if flags & 0x8000 != 0 {
            return None;
        }
        let head = Head {
            id,
            opcode: (flags >> 11 & 0xf) as u8,
            recursion_desired: flags & 0x0100 != 0,
            authentic_data: flags & 0x0020 != 0,
            checking_disabled: flags & 0x0010 != 0,
        };
        Some((head, [self.u16()?, self.u16()?, self.u16()?, self.u16()?]))
    }

    fn rest(&mut self, head: Head, counts: Counts) -> Option<Query<'a>> {
        let [1, answers, authorities, additionals] = counts else { return None };
        let question = self.question()?;
        for _ in 0..u32::from(answers) + u32::from(authorities) {
            self.record()?;
        }
        let mut edns = None;
        for _ in 0..additionals {
            let record = self.record()?;
            if record.rtype != rtype::OPT {
                continue;
            }
            if edns.is_some() || !record.at_root {
                return None;
            }
            edns = Some(record.edns()?);
        }
        (question.qclass != 0).then_some(Query { head, question, edns })
    }

    fn question(&mut self) -> Option<Question<'a>> {
        let start = self.at;
        loop {
            // A compression pointer (two high bits) is invalid here: no name precedes the question.
            let len = usize::from(self.u8()?);
            if len > LABEL || self.at + len + 1 - start > NAME {
                return None;
            }
            if len == 0 {
                break;
            }
            self.take(len)?;
        }
        let name = self.packet.get(start..self.at)?;
        let (qtype, qclass) = (self.u16()?, self.u16()?);
        Some(Question { wire: self.packet.get(start..self.at)?, name, qtype, qclass })
    }

    fn record(&mut self) -> Option<Record<'a>> {
        let start = self.at;
        loop {
            match self.u8()? {
                0 => break,
                // Pointers are never followed: only OPT is read, and its owner is the root.
                pointer if pointer >= 0xc0 => {
                    self.u8()?;
                    break;
                }
                len if usize::from(len) <= LABEL => {
                    self.take(usize::from(len))?;
                }
                _ => return None,
            }
        }
        let at_root = self.at - start == 1;
        let (rtype, class) = (self.u16()?, self.u16()?);
        let ttl = self.take(4)?;
        let len = self.u16()?;
        Some(Record { at_root, rtype, class, ttl, data: self.take(usize::from(len))? })
    }
}

struct Record<'a> {
    at_root: bool,
    rtype: u16,
    class: u16,
    ttl: &'a [u8],
    data: &'a [u8],
}

impl<'a> Record<'a> {
    /// Reads an OPT record. Its class is a size; its TTL holds the version and flags.
    fn edns(&self) -> Option<Edns<'a>> {
        let &[_, version, flags, _] = self.ttl else { return None };
        let mut options = Reader { packet: self.data, at: 0 };
        let mut subnet = None;
        while options.at < self.data.len() {
            let (code, len) = (options.u16()?, options.u16()?);
            let data = options.take(usize::from(len))?;
            if code == OPTION_SUBNET {
                subnet = Some(data).filter(|data| is_valid_subnet(data));
            }
        }
        Some(Edns { size: self.class, version, dnssec_ok: flags & 0x80 != 0, subnet })
    }
}

/// Returns whether a client subnet has a known family, and an address as long as its prefix (RFC
/// 7871, section 6). The response repeats the option, and would be malformed with any other.
fn is_valid_subnet(option: &[u8]) -> bool {
    match option {
        [0, 1, prefix @ ..=32, _, address @ ..] | [0, 2, prefix @ ..=128, _, address @ ..] => {
            address.len() == usize::from(prefix.div_ceil(8))
        }
        _ => false,
    }
}
