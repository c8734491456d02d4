//! Huffman decoding of header fields (RFC 7541, appendix B).

/// Code lengths in bits of each byte and of the end of a string. The code is canonical: codes are
/// ordered by length, and those of one length by their byte. So the lengths determine the codes.
#[rustfmt::skip]
const LENGTHS: [u8; 257] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28,
    28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 28,
    6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6,
    5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10,
    13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
    7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6,
    15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5,
    6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28,
    20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23,
    24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24,
    22, 21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23,
    21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
    26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25,
    19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27,
    20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23,
    26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
    30,
];
const LONGEST: usize = 30;

/// The codes of one length.
#[derive(Clone, Copy)]
struct Codes {
    first: u32,
    count: u32,
    /// Index in `SYMBOLS` of the first code's symbol.
    place: usize,
}

const NONE: Codes = Codes { first: 0, count: 0, place: 0 };
const ORDERED: ([Codes; LONGEST + 1], [u16; LENGTHS.len()]) = ordered();
static CODES: [Codes; LONGEST + 1] = ORDERED.0;
static SYMBOLS: [u16; LENGTHS.len()] = ORDERED.1;
/// For each byte, the length and the symbol of the code with which it begins, if that has at most 8
/// bits. Letters, digits and the usual punctuation have such codes.
static SHORT_CODES: [Option<(u8, u8)>; 256] = short_codes();

#[allow(
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    reason = "made by the compiler"
)]
const fn ordered() -> ([Codes; LONGEST + 1], [u16; LENGTHS.len()]) {
    let (mut codes, mut symbols) = ([NONE; LONGEST + 1], [0; LENGTHS.len()]);
    let (mut code, mut place, mut length) = (0, 0, 1);
    while length <= LONGEST {
        codes[length] = Codes { first: code, count: 0, place };
        let mut symbol = 0;
        while symbol < LENGTHS.len() {
            if LENGTHS[symbol] as usize == length {
                symbols[place] = symbol as u16;
                place += 1;
                codes[length].count += 1;
            }
            symbol += 1;
        }
        code = (code + codes[length].count) << 1;
        length += 1;
    }
    (codes, symbols)
}

#[allow(
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    reason = "made by the compiler"
)]
const fn short_codes() -> [Option<(u8, u8)>; 256] {
    let (codes, symbols) = ORDERED;
    let mut table = [None; 256];
    let mut length = 1;
    let mut byte = 0;
    while length <= 8 {
        let nth = (byte >> (8 - length)) - codes[length].first as usize;
        if nth < codes[length].count as usize {
            table[byte] = Some((length as u8, symbols[codes[length].place + nth] as u8));
            byte += 1;
        } else {
            length += 1;
        }
    }
    table
}

/// Returns the length and the symbol of a longer code at the start of these bits. Returns none for
/// the end-of-string symbol, which must not occur in a string.
#[cold]
fn long_code(bits: u32) -> Option<(u8, u8)> {
    let found =
        (9..=LONGEST).find_map(|length| Some((length, symbol(bits >> (32 - length), length)?)));
    let (length, symbol) = found?;
    Some((length.try_into().ok()?, symbol.try_into().ok()?))
}

fn symbol(code: u32, length: usize) -> Option<u16> {
    let codes = CODES.get(length)?;
    let nth = code.checked_sub(codes.first).filter(|nth| *nth < codes.count)?;
    SYMBOLS.get(codes.place + nth as usize).copied()
}

/// Yields the bytes of a string, up to its end or to an invalid code.
pub struct Decoder<'a> {
    input: std::slice::Iter<'a, u8>,
    /// The next `len` bits of the input, followed by zeros.
    bits: u64,
    len: usize,
}

impl<'a> Decoder<'a> {
    pub fn new(input: &'a [u8]) -> Decoder<'a> {
        Decoder { input: input.iter(), bits: 0, len: 0 }
    }

    /// Returns whether only padding is left: fewer than eight bits, all ones.
    pub fn is_at_end(&self) -> bool {
        self.input.as_slice().is_empty()
            && self.len < 8
            && self.bits.leading_ones() as usize == self.len
    }
}

impl Iterator for Decoder<'_> {
    type Item = u8;

    #[inline]
    fn next(&mut self) -> Option<u8> {
        while self.len < LONGEST
            && let Some(byte) = self.input.next()
        {
            self.len += 8;
            self.bits |= u64::from(*byte) << (64 - self.len);
        }
        let short = SHORT_CODES[(self.bits >> 56) as usize];
        let (length, byte) = short.or_else(|| long_code((self.bits >> 32) as u32))?;
        self.len = self.len.checked_sub(length.into())?;
        self.bits <<= length;
        Some(byte)
    }
}

/// Returns false if no code of a string has more than 8 bits, without decoding it.
pub fn may_have_long_code(bytes: &[u8]) -> bool {
    // Such a code begins with seven ones, and reaches into the next byte.
    bytes.array_windows().fold(false, |found, pair| {
        let mut ones = u16::from_be_bytes(*pair);
        ones &= ones << 1;
        ones &= ones << 2;
        ones &= ones << 3;
        found | (ones > 0xff)
    })
}

/// Decodes a string. Returns none if its code is invalid.
pub fn decode(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut decoder = Decoder::new(bytes);
    let mut text = Vec::with_capacity(bytes.len() * 8 / 5);
    text.extend(decoder.by_ref());
    decoder.is_at_end().then_some(text)
}

#[cfg(test)]
pub fn encode(text: &[u8]) -> Vec<u8> {
    let mut bits = Vec::new();
    for byte in text {
        let length = usize::from(LENGTHS[usize::from(*byte)]);
        let Codes { first, place, .. } = CODES[length];
        let nth = SYMBOLS[place..].iter().position(|symbol| *symbol == u16::from(*byte)).unwrap();
        let code = first + u32::try_from(nth).unwrap();
        bits.extend((0..length).rev().map(|bit| u8::from((code >> bit) & 1 == 1)));
    }
    bits.resize(bits.len().next_multiple_of(8), 1);
    bits.chunks(8).map(|bits| bits.iter().fold(0_u8, |byte, bit| (byte << 1) | bit)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(hex: &str) -> Vec<u8> {
        let hex: Vec<u8> = hex.bytes().filter(|byte| *byte != b' ').collect();
        let pair = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16);
        hex.chunks(2).map(|two| pair(two).unwrap()).collect()
    }

    /// The examples of RFC 7541, appendix C.4 and C.6.
    #[test]
    fn the_examples_are_read() {
        let examples = [
            ("f1e3 c2e5 f23a 6ba0 ab90 f4ff", "www.example.com"),
            ("a8eb 1064 9cbf", "no-cache"),
            ("25a8 49e9 5bb8 e8b4 bf", "custom-value"),
            ("d07a be94 1054 d444 a820 0595 040b 8166 e082 a62d 1bff", DATE),
            ("9d29 ad17 1863 c78f 0b97 c8e9 ae82 ae43 d3", "https://www.example.com"),
            (
                "94e7 821d d7f2 e6c7 b335 dfdf cd5b 3960 d5af 2708 7f36 72c1 ab27 0fb5 291f 9587 \
                 3160 65c0 03ed 4ee5 b106 3d50 07",
                "foo=ASDJKHQKBZXOQWEOPIUAXQWEOIU; max-age=3600; version=1",
            ),
        ];
        for (hex, text) in examples {
            assert_eq!(decode(&bytes(hex)).as_deref(), Some(text.as_bytes()), "{hex}");
        }
    }

    #[test]
    fn a_long_code_is_noticed_at_every_position() {
        for byte in (0..=255).filter(|byte| LENGTHS[usize::from(*byte)] > 8) {
            // Each `a` shifts the next code by five bits.
            for (before, after) in (0..8).flat_map(|before| [(before, 0), (before, 3)]) {
                let text = [vec![b'a'; before], vec![byte], vec![b'a'; after]].concat();
                assert!(may_have_long_code(&encode(&text)), "{text:?}");
            }
        }
        assert!(!may_have_long_code(&encode(b"/grpc.health.v1.Health/Check")));
    }

    const DATE: &str = "Mon, 21 Oct 2013 20:13:21 GMT";

    #[test]
    fn every_byte_is_decoded_at_every_bit_offset() {
        for byte in 0..=u8::MAX {
            // The code of `a` has five bits.
            for offset in 0..8 {
                let text = [vec![b'a'; offset], vec![byte; 5]].concat();
                assert_eq!(decode(&encode(&text)), Some(text));
            }
        }
    }

    #[test]
    fn the_code_is_complete() {
        let all: u64 = LENGTHS.iter().map(|length| 1 << (LONGEST - usize::from(*length))).sum();
        assert_eq!(all, 1 << LONGEST);
    }

    #[test]
    fn invalid_codes_are_rejected() {
        // Eight bits of padding, padding that is not all ones, and an encoded end of string.
        for hex in ["f1e3 c2e5 f23a 6ba0 ab90 f4ff ff", "a8eb 1064 9cb0", "ffff ffff"] {
            assert_eq!(decode(&bytes(hex)), None, "{hex}");
        }
    }
}
