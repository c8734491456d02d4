//! Name compression for forwarded records (RFC 1035, 4.1.4).
//!
//! hickory-proto compresses only the first 120 names of a message, and only those of the same case.
//! A cached answer could then outgrow its source's.

use std::collections::HashMap;

use super::message::pointer;
use super::wire::{HEADER, LABEL, rtype};

/// Bytes between a record's owner and its data: type, class, TTL and length.
const FIXED: usize = 10;

/// Pointers to the names of a message and to their suffixes, by their wire form in lower case.
pub struct Compressor(HashMap<Vec<u8>, [u8; 2]>);

impl Compressor {
    pub fn new(question: &[u8]) -> Compressor {
        let mut compressor = Compressor(HashMap::new());
        compressor.name(question, HEADER);
        compressor
    }

    /// Returns the compressed form of a record that begins at this offset; none if it is malformed.
    pub fn record(&mut self, record: &[u8], at: usize) -> Option<Vec<u8>> {
        let (owner, rest) = split_name(record)?;
        let (fixed, data) = rest.split_first_chunk::<FIXED>()?;
        // Only the types of RFC 1035 may contain pointers (RFC 3597, 4), but all can be pointed to.
        let (prefix, names, may_compress) = match u16::from_be_bytes([fixed[0], fixed[1]]) {
            rtype::NS | rtype::CNAME | rtype::PTR => (0, 1, true),
            rtype::SOA => (0, 2, true),
            rtype::MX => (2, 1, true),
            rtype::SRV => (6, 1, false),
            rtype::DNAME => (0, 1, false),
            _ => (0, 0, false),
        };
        let (prefix, mut data) = data.split_at_checked(prefix)?;
        let mut out = self.name(owner, at);
        let data_at = out.len() + FIXED;
        out.extend(fixed.iter().chain(prefix));
        for _ in 0..names {
            let Some((name, rest)) = split_name(data) else { break };
            let compressed = self.name(name, at + out.len());
            out.extend_from_slice(if may_compress { &compressed } else { name });
            data = rest;
        }
        out.extend_from_slice(data);
        let length = u16::try_from(out.len() - data_at).ok()?;
        out.get_mut(data_at - 2..data_at)?.copy_from_slice(&length.to_be_bytes());
        Some(out)
    }

    /// Returns the compressed form of a name at this offset, and remembers its new suffixes.
    fn name(&mut self, name: &[u8], at: usize) -> Vec<u8> {
        let mut written = 0;
        while let Some((labels, suffix @ [length @ 1..=u8::MAX, ..])) =
            name.split_at_checked(written)
        {
            let suffix = suffix.to_ascii_lowercase();
            if let Some(known) = self.0.get(&suffix) {
                return [labels, known].concat();
            }
            self.0.extend(pointer(at + written).map(|pointer| (suffix, pointer)));
            written += usize::from(*length) + 1;
        }
        name.to_vec()
    }
}

/// Splits off the uncompressed name at the start.
fn split_name(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut at = 0;
    loop {
        match usize::from(*bytes.get(at)?) {
            0 => return bytes.split_at_checked(at + 1),
            label @ 1..=LABEL => at += label + 1,
            _ => return None,
        }
    }
}
