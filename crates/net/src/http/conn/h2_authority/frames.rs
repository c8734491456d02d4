//! Finds header blocks in HTTP/2 frames (RFC 9113).

use remora_model::limits;

use super::replace_invalid;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Length of a frame's header.
const HEAD: usize = 9;
const HEADERS: u8 = 1;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;

/// State of the frame parser: the kind of bytes that it expects next.
#[derive(Debug, Clone, Copy)]
pub(super) enum Frames {
    /// The rest of the preface, of which this many bytes have arrived.
    Preface(usize),
    /// A new frame.
    Frame,
    /// This many more bytes of a frame that is passed on without inspection.
    Inside(usize),
    /// The connection does not speak HTTP/2.
    NotHttp2,
}

impl Frames {
    pub(super) fn new() -> Frames {
        Frames::Preface(0)
    }

    /// Rewrites the authorities in the received bytes. Returns how many bytes may be passed on. The
    /// others are an incomplete frame: at most a HEADERS frame of `limits::HTTP2_FRAME` bytes and
    /// its header. The caller passes them again together with the bytes that follow.
    pub(super) fn pass(&mut self, received: &mut [u8]) -> usize {
        let mut gone = 0;
        while let Some(rest) = received.get_mut(gone..).filter(|rest| !rest.is_empty()) {
            let passed = match *self {
                Frames::Preface(seen) => self.preface(seen, rest),
                Frames::Frame => match self.frame(rest) {
                    Some(passed) => passed,
                    None => break,
                },
                Frames::Inside(left) => self.inside(left, rest.len()),
                Frames::NotHttp2 => rest.len(),
            };
            gone += passed;
        }
        gone
    }

    fn preface(&mut self, seen: usize, received: &[u8]) -> usize {
        let awaited = PREFACE.get(seen..).unwrap_or_default();
        let common = awaited.iter().zip(received).take_while(|(a, b)| a == b).count();
        *self = match common {
            all if all == awaited.len() => Frames::Frame,
            all if all == received.len() => Frames::Preface(seen + common),
            _ => Frames::NotHttp2,
        };
        common
    }

    /// Returns none if the frame is incomplete.
    fn frame(&mut self, received: &mut [u8]) -> Option<usize> {
        let (head, rest) = received.split_first_chunk_mut::<HEAD>()?;
        let [high, middle, low, kind, flags, ..] = *head;
        let len = u32::from_be_bytes([0, high, middle, low]) as usize;
        // hyper rejects a longer frame.
        if kind == HEADERS && len <= limits::HTTP2_FRAME {
            if let Some(block) = block(rest.get_mut(..len)?, flags) {
                replace_invalid(block);
            }
            return Some(HEAD + len);
        }
        *self = Frames::Inside(len);
        self.inside(len, 0);
        Some(HEAD)
    }

    fn inside(&mut self, left: usize, received: usize) -> usize {
        *self = match left.saturating_sub(received) {
            0 => Frames::Frame,
            left => Frames::Inside(left),
        };
        left.min(received)
    }
}

/// Returns the header fields in a HEADERS frame. CONTINUATION frames are not inspected: etcd's
/// clients do not send the authority there.
fn block(payload: &mut [u8], flags: u8) -> Option<&mut [u8]> {
    let (padding, rest) = match flags & PADDED {
        0 => (0, payload),
        _ => payload.split_first_mut().map(|(padding, rest)| (usize::from(*padding), rest))?,
    };
    let rest = if flags & PRIORITY == 0 { rest } else { rest.get_mut(5..)? };
    let len = rest.len().checked_sub(padding)?;
    rest.get_mut(..len)
}
