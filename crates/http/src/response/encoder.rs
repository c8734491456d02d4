//! Encodes a response body without spare capacity, which no budget would count.

use std::io::{self, Write};

use remora_lifecycle::block_in_place;
use remora_model::limits;

/// Collects up to `max` bytes, and only counts those beyond. Writing fails beyond `limit`.
pub struct BodyWriter {
    bytes: Vec<u8>,
    len: usize,
    max: usize,
    limit: usize,
}

/// Returns what `encode` writes. It should stop at the writer's first error.
pub fn encode_body(encode: impl Fn(&mut BodyWriter)) -> Vec<u8> {
    encode_body_within(usize::MAX, encode).unwrap_or_default()
}

/// Like [`encode_body`], but returns `None` for more than `limit` bytes, without allocating them.
pub fn encode_body_within(limit: usize, encode: impl Fn(&mut BodyWriter)) -> Option<Vec<u8>> {
    let run = |bytes: Vec<u8>, max: usize, limit: usize| {
        let mut writer = BodyWriter { bytes, len: 0, max, limit };
        encode(&mut writer);
        writer
    };
    let small = limit.min(limits::RESPONSE_MEASURED);
    let attempt = run(Vec::with_capacity(256), small, small);
    if attempt.len <= small {
        return Some(attempt.bytes);
    }
    drop(attempt);
    // A sidecar may have only one thread, which also sends its heartbeats.
    block_in_place(|| {
        // Measured first, because a buffer that doubles needs up to three times its content.
        let len = run(Vec::new(), 0, limit).len;
        (len <= limit).then(|| run(Vec::with_capacity(len), limit, limit).bytes)
    })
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
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_a_huge_body_is_encoded() {
        let encode = |out: &mut BodyWriter| {
            if out.write_all(&vec![7; limits::RESPONSE_MEASURED + 1]).is_ok() {
                let (sender, receiver) = mpsc::channel();
                tokio::spawn(async move { sender.send(()) });
                receiver.recv_timeout(Duration::from_secs(30)).unwrap();
            }
        };
        tokio::spawn(async move { encode_body(encode) }).await.unwrap();
    }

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
