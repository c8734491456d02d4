//! Base64 with Go's rules and error positions.

use base64::Engine as _;
use base64::alphabet;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

/// Requires padding, and ignores the unused bits at the end.
const CONFIG: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_allow_trailing_bits(true)
    .with_decode_padding_mode(DecodePaddingMode::RequireCanonical);

/// Go's `base64.StdEncoding`.
pub static STANDARD: Encoding =
    Encoding { engine: GeneralPurpose::new(&alphabet::STANDARD, CONFIG), symbols: *b"+/" };
/// Go's `base64.URLEncoding`.
pub static URL: Encoding =
    Encoding { engine: GeneralPurpose::new(&alphabet::URL_SAFE, CONFIG), symbols: *b"-_" };

/// A padded encoding.
pub struct Encoding {
    engine: GeneralPurpose,
    /// The two characters of the alphabet that are neither letters nor digits.
    symbols: [u8; 2],
}

/// The position of the first invalid byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("illegal base64 data at input byte {0}")]
pub struct CorruptInput(usize);

impl Encoding {
    pub fn encode(&self, bytes: impl AsRef<[u8]>) -> String {
        self.engine.encode(bytes)
    }

    /// Decodes a text, which may have line breaks anywhere.
    pub fn decode(&self, text: &str) -> Result<Vec<u8>, CorruptInput> {
        let unbroken: Vec<u8> = text.bytes().filter(|byte| !is_break(*byte)).collect();
        let decoded = self.engine.decode(unbroken);
        decoded.map_err(|_| CorruptInput(corrupt_at(text.as_bytes(), self.symbols)))
    }
}

/// Returns whether Go's decoder skips the byte.
fn is_break(byte: u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

/// Returns the position at which Go reports invalid base64: that of the first byte that is not
/// allowed there, or the start of the last group if bytes are missing.
fn corrupt_at(text: &[u8], symbols: [u8; 2]) -> usize {
    let mut bytes = text.iter().enumerate().filter(|(_, byte)| !is_break(**byte));
    loop {
        for place in 0..4 {
            let Some((at, byte)) = bytes.next() else { return text.len() - place };
            match byte {
                _ if byte.is_ascii_alphanumeric() || symbols.contains(byte) => {}
                b'=' if place == 2 => {
                    return match bytes.next() {
                        None => text.len(),
                        Some((at, b'=')) => bytes.next().map_or(at, |(behind, _)| behind),
                        Some((other, _)) => other - 1,
                    };
                }
                b'=' if place == 3 => return bytes.next().map_or(at, |(behind, _)| behind),
                _ => return at,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values are those of Consul 1.8.7.
    #[test]
    fn base64_is_decoded_as_in_go() {
        for (text, read) in [("", ""), ("dm==", "v"), ("dmFs\ndWU=", "value"), ("dg=\r\n=", "v")] {
            assert_eq!(STANDARD.decode(text), Ok(read.as_bytes().to_vec()), "{text:?}");
        }
        for (text, at) in [
            ("d", 0),
            ("dm", 0),
            ("dmFsdWU", 4),
            ("dmFs!dWU", 4),
            ("dmFs\n!dWU=", 5),
            ("d===", 1),
            ("=", 0),
            ("dm=", 3),
            ("dm=x", 2),
            ("dm==x", 4),
            ("dmF=x", 4),
            ("dm=FsdWU", 2),
        ] {
            assert_eq!(STANDARD.decode(text), Err(CorruptInput(at)), "{text:?}");
        }
    }

    #[test]
    fn each_encoding_has_its_own_symbols() {
        assert_eq!(URL.decode("Pz8-Pg=="), Ok(b"??>>".to_vec()));
        assert_eq!(URL.decode("Pz8-P+=="), Err(CorruptInput(5)));
        assert_eq!(STANDARD.decode("Pz8+P-=="), Err(CorruptInput(5)));
    }
}
