//! Encodes a response body without spare capacity, which no budget would count.

use std::io::{self, Write};

use remora_model::limits;

/// Collects up to `max` bytes, and only counts those beyond. Writing fails beyond `limit`.
pub struct BodyWriter {
    bytes: Vec<u8>,
    len: usize,
    max: usize,
    limit: usize,
}

/// Returns what `encode` writes. For a huge body it runs twice, first to measure: a buffer that
/// doubles needs up to three times the size of its content.
pub fn encode_body(encode: impl Fn(&mut BodyWriter)) -> Vec<u8> {
    encode_body_within(usize::MAX, encode).unwrap_or_default()
}

/// Like [`encode_body`], but returns `None` for more than `limit` bytes, without allocating them.
pub fn encode_body_within(limit: usize, encode: impl Fn(&mut BodyWriter)) -> Option<Vec<u8>> {
    let max = limits::RESPONSE_MEASURED;
    let mut writer = BodyWriter { bytes: Vec::with_capacity(256), len: 0, max, limit };
    encode(&mut writer);
    if writer.len > max && writer.len <= limit {
        writer = BodyWriter { bytes: Vec::with_capacity(writer.len), len: 0, max: limit, limit };
        encode(&mut writer);
    }
    (writer.len <= limit).then_some(writer.bytes)
}

impl BodyWriter {
    #[inline]
    pub fn put(&mut self, bytes: &[u8]) {
        self.len += bytes.len();
        if self.len <= self.max {
            self.bytes.extend_from_slice(bytes);
        }
    }
}

impl Write for BodyWriter {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes)?;
        Ok(bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.put(bytes);
        if self.len > self.limit {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_huge_body_is_whole_and_has_no_spare_capacity() {
        for len in [0, limits::RESPONSE_MEASURED, limits::RESPONSE_MEASURED + 1] {
            let content = vec![7; len];
            let body = encode_body(|out| content.chunks(1000).for_each(|chunk| out.put(chunk)));
            assert!(body == content, "{len}");
            assert!(len <= limits::RESPONSE_MEASURED || body.capacity() == len);
        }
    }
}
