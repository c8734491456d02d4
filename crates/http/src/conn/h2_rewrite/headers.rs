//! Reads the fields of a header block (RFC 7541). Indexes are not resolved.

use std::borrow::Cow;
use std::ops::Range;

use super::huffman::{self, Decoder};

/// Flag of a Huffman-coded string.
const HUFFMAN: u8 = 0x80;
/// Longest integer in bytes, as in hyper.
const NUMBER: usize = 5;

/// An element of a header block.
pub enum Field {
    /// The name and the value of the table entry with this index.
    Indexed(usize),
    Literal(Literal),
    TableSizeUpdate,
}

/// A field with a literal value.
pub struct Literal {
    /// The field is added to the dynamic table.
    pub is_inserted: bool,
    pub name: Name,
    pub value: StringLiteral,
}

pub enum Name {
    Indexed(usize),
    Literal(StringLiteral),
}

impl Name {
    /// Returns whether this is `name`, as a literal or by one of its indexes in the static table.
    pub fn is(&self, block: &[u8], name: &[u8], indexes: &[usize]) -> bool {
        match self {
            Name::Indexed(index) => indexes.contains(index),
            Name::Literal(literal) => literal.equals(block, name),
        }
    }
}

/// A string literal in a header block. The parser has checked that it lies within that block, so
/// its methods must be given the same one.
#[derive(Debug, PartialEq, Eq)]
pub struct StringLiteral {
    huffman: bool,
    /// Offset of its length.
    pub head: usize,
    pub value: Range<usize>,
}

impl StringLiteral {
    /// Returns the decoded string; none if its Huffman code is invalid.
    pub fn text<'a>(&self, block: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let value = block.get(self.value.clone())?;
        if self.huffman { huffman::decode(value).map(Cow::Owned) } else { Some(value.into()) }
    }

    /// Returns true only if the string is Huffman-coded, and has just letters, digits and common
    /// punctuation. This recognizes most such strings, and is faster than [`StringLiteral::any`].
    pub fn has_only_short_codes(&self, block: &[u8]) -> bool {
        self.huffman && !huffman::may_have_long_code(&block[self.value.clone()])
    }

    /// Returns whether a byte of the decoded string matches. Does not allocate.
    pub fn any(&self, block: &[u8], matches: impl FnMut(u8) -> bool) -> bool {
        let value = &block[self.value.clone()];
        if self.huffman {
            Decoder::new(value).any(matches)
        } else {
            value.iter().copied().any(matches)
        }
    }

    fn equals(&self, block: &[u8], text: &[u8]) -> bool {
        let value = &block[self.value.clone()];
        if !self.huffman {
            return value == text;
        }
        let mut decoder = Decoder::new(value);
        decoder.by_ref().eq(text.iter().copied()) && decoder.is_at_end()
    }

    /// Overwrites the string with `text`, cut to the same number of bytes and not Huffman-coded.
    pub fn overwrite(&self, block: &mut [u8], text: impl Iterator<Item = u8>) {
        if let Some(head) = block.get_mut(self.head) {
            *head &= !HUFFMAN;
        }
        let value = &mut block[self.value.clone()];
        value.iter_mut().zip(text).for_each(|(byte, new)| *byte = new);
    }
}

/// Returns the fields of a block with their positions, up to the first that is truncated.
pub fn fields(block: &[u8]) -> impl Iterator<Item = (Range<usize>, Field)> {
    Cursor { block, at: 0 }
}

struct Cursor<'a> {
    block: &'a [u8],
    at: usize,
}

impl Iterator for Cursor<'_> {
    type Item = (Range<usize>, Field);

    // Most fields are a single byte, which costs less to skip than a call does.
    #[inline(always)]
    fn next(&mut self) -> Option<(Range<usize>, Field)> {
        let start = self.at;
        let field = self.field()?;
        Some((start..self.at, field))
    }
}

impl Cursor<'_> {
    #[inline(always)]
    fn field(&mut self) -> Option<Field> {
        let is_inserted = match *self.block.get(self.at)? {
            0x80.. => return self.number(7).map(Field::Indexed),
            0x40..0x80 => true,
            0x20..0x40 => return self.number(5).map(|_| Field::TableSizeUpdate),
            _ => false,
        };
        let name = match self.number(if is_inserted { 6 } else { 4 })? {
            0 => Name::Literal(self.string()?),
            index => Name::Indexed(index),
        };
        Some(Field::Literal(Literal { is_inserted, name, value: self.string()? }))
    }

    /// Reads an integer with a prefix of so many bits (RFC 7541, section 5.1).
    #[inline(always)]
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
