//! Finds `:authority` in a header block (RFC 7541).
//!
//! The dynamic table is not tracked. A client that has sent an authority refers to it by its index
//! from then on. A new authority has its name from the static table, as Go's encoder writes it, or
//! as a literal.

use std::borrow::Cow;
use std::ops::Range;

use super::huffman;

const NAME: &[u8] = b":authority";
/// Index of `:authority` in the static table (RFC 7541, appendix A).
const INDEX: usize = 1;
/// Flag of a Huffman-coded string.
const HUFFMAN: u8 = 0x80;
/// Longest integer in bytes, as in hyper.
const NUMBER: usize = 5;

/// A string literal in a header block.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StringLiteral {
    huffman: bool,
    /// Offset of its length.
    head: usize,
    pub(super) value: Range<usize>,
}

impl StringLiteral {
    /// Returns the decoded string; none if its Huffman code is invalid.
    pub(super) fn text<'a>(&self, block: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let value = block.get(self.value.clone())?;
        if self.huffman { huffman::decode(value).map(Cow::Owned) } else { Some(value.into()) }
    }

    /// Overwrites the string with `text`, cut to the same number of bytes and not Huffman-coded.
    pub(super) fn overwrite(&self, block: &mut [u8], text: impl Iterator<Item = u8>) {
        if let Some(head) = block.get_mut(self.head) {
            *head &= !HUFFMAN;
        }
        let value = block.get_mut(self.value.clone()).unwrap_or_default();
        value.iter_mut().zip(text).for_each(|(byte, new)| *byte = new);
    }
}

/// Finds the authority in a header block. Returns none if the block has none, refers to one by its
/// index, or is truncated.
pub(super) fn authority(block: &[u8]) -> Option<StringLiteral> {
    let mut fields = Fields { block, at: 0 };
    loop {
        let prefix = match *block.get(fields.at)? {
            // An indexed field, and an update of the table's size: both are one integer.
            0x80.. => {
                fields.number(7)?;
                continue;
            }
            0x20..0x40 => {
                fields.number(5)?;
                continue;
            }
            // A literal that is added to the dynamic table, and the two kinds that are not.
            0x40.. => 6,
            _ => 4,
        };
        let named = match fields.number(prefix)? {
            0 => fields.string()?.text(block).as_deref() == Some(NAME),
            index => index == INDEX,
        };
        let value = fields.string()?;
        if named {
            return Some(value);
        }
    }
}

struct Fields<'a> {
    block: &'a [u8],
    at: usize,
}

impl Fields<'_> {
    /// Reads an integer with a prefix of so many bits (RFC 7541, section 5.1).
    fn number(&mut self, bits: u32) -> Option<usize> {
        let mask = (1 << bits) - 1;
        let mut bytes = self.block.get(self.at..)?.iter().take(NUMBER);
        let mut number = usize::from(*bytes.next()?) & mask;
        self.at += 1;
        if number < mask {
            return Some(number);
        }
        for (n, byte) in bytes.enumerate() {
            self.at += 1;
            number += usize::from(byte & 0x7f) << (7 * n);
            if byte & 0x80 == 0 {
                return Some(number);
            }
        }
        None
    }

    fn string(&mut self) -> Option<StringLiteral> {
        let head = self.at;
        let huffman = self.block.get(head)? & HUFFMAN != 0;
        let len = self.number(7)?;
        let value = self.at..self.at + len;
        self.at = value.end;
        (value.end <= self.block.len()).then_some(StringLiteral { huffman, head, value })
    }
}
