//! Decodes the bytes that a terminal sends for key presses.

/// Maximum length of an escape sequence. A longer one is dropped.
const MAX_SEQUENCE: usize = 16;
const ESCAPE: u8 = 0x1b;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::cli) enum Key {
    Char(u8),
    Up,
    Down,
    PageUp,
    PageDown,
    Home,
    End,
    BackTab,
}

/// Holds the beginning of an escape sequence, which may arrive in pieces.
#[derive(Default)]
pub(super) struct Decoder(Vec<u8>);

impl Decoder {
    /// Returns the key that this byte completes. Unknown sequences give none.
    pub(super) fn push(&mut self, byte: u8) -> Option<Key> {
        let mut sequence = std::mem::take(&mut self.0);
        sequence.push(byte);
        match sequence.as_slice() {
            [.., ESCAPE] => self.0 = vec![ESCAPE],
            [ESCAPE, b'[' | b'O'] => self.0 = sequence,
            [_] | [ESCAPE, _] => return Some(Key::Char(byte)),
            [_, _, code @ ..] if (b'@'..=b'~').contains(&byte) => return named_key(code),
            _ if sequence.len() < MAX_SEQUENCE => self.0 = sequence,
            _ => {}
        }
        None
    }
}

fn named_key(code: &[u8]) -> Option<Key> {
    match code {
        b"A" => Some(Key::Up),
        b"B" => Some(Key::Down),
        b"5~" => Some(Key::PageUp),
        b"6~" => Some(Key::PageDown),
        b"H" | b"1~" | b"7~" => Some(Key::Home),
        b"F" | b"4~" | b"8~" => Some(Key::End),
        b"Z" => Some(Key::BackTab),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequences_are_keys_and_unknown_ones_are_dropped() {
        let mut decoder = Decoder::default();
        // F2 ends with the letter Q, which must not quit.
        let bytes = b"j\x1b[A\x1bOB\x1b[6~\x1bOQ\x1b[1;5C\x1b\x1b[Z\x1bq";
        let keys: Vec<Key> = bytes.iter().filter_map(|byte| decoder.push(*byte)).collect();
        let expected =
            [Key::Char(b'j'), Key::Up, Key::Down, Key::PageDown, Key::BackTab, Key::Char(b'q')];
        assert_eq!(keys, expected);
    }
}
