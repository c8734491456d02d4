//! Encodes a response body. A large one takes its memory from a budget before that is allocated, so the
//! number of threads that encode at once does not matter.

use std::io::{self, Write};

use remora_lifecycle::block_in_place;
use remora_lifecycle::memory::{self, Class, Reservation};
use remora_model::limits;

use super::{LARGE, MEDIUM, REFUSAL, UNRESERVED, budget_of, max_response_size, turns};

/// Why the response to a read is not built.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum NoMemory {
    #[error("the response is too large: this agent's memory allows at most {max} bytes")]
    TooLarge { max: usize },
    #[error("{REFUSAL}")]
    Busy,
}

/// Takes the memory for a response of this size until it is built. A small one needs none.
pub fn reserve_response(len: usize) -> Result<Option<Reservation>, NoMemory> {
    reserve_in(budget_of(len), len)
}

/// The same for what a response is built from. That has another budget than the largest responses,
/// which fit only if theirs is empty.
pub fn reserve_rows(len: usize) -> Result<Option<Reservation>, NoMemory> {
    reserve_in(&MEDIUM, len)
}

/// The same for a response that is built from copies of this many rows of the state.
pub fn reserve_copies(rows: usize) -> Result<Option<Reservation>, NoMemory> {
    /// An instance with its check, and its strings.
    const ROW: usize = 768;
    reserve_rows(rows * ROW)
}

fn reserve_in(budget: &super::ResponseBudget, len: usize) -> Result<Option<Reservation>, NoMemory> {
    (len > UNRESERVED).then(|| budget.reserve_to_build(len).ok_or(NoMemory::Busy)).transpose()
}

/// Collects up to `max` bytes, and only counts those beyond. Writing fails beyond `limit`.
pub struct BodyWriter {
    bytes: Vec<u8>,
    len: usize,
    max: usize,
    limit: usize,
    /// What both bounds become, if there is memory for that when the body reaches them.
    extension: Option<usize>,
    _memory: Option<Reservation>,
}

/// Returns what `encode` writes, for a response that cannot be refused. `encode` should stop at the
/// writer's first error.
pub fn encode_body(encode: impl Fn(&mut BodyWriter)) -> Vec<u8> {
    encode_small(limits::RESPONSE_MEASURED, &encode).unwrap_or_else(|| {
        block_in_place(|| {
            let len = measure(usize::MAX, &encode);
            let _memory = Class::LargeResponses.pool().reserve(len);
            encode_measured(len, &encode)
        })
    })
}

/// Like [`encode_body`], for the response to a read. It allocates no large body that does not fit.
pub fn encode_read(encode: impl Fn(&mut BodyWriter)) -> Result<Vec<u8>, NoMemory> {
    encode_read_within(max_response_size(), &encode)
}

fn encode_read_within(max: usize, encode: Encode<'_>) -> Result<Vec<u8>, NoMemory> {
    if let Some(body) = encode_small(max.min(limits::RESPONSE_MEASURED), encode) {
        return Ok(body);
    }
    if !turns::try_take() {
        return Err(NoMemory::Busy);
    }
    // A sidecar may have only one thread, which also sends its heartbeats.
    block_in_place(|| {
        // A refusal must be cheap, or under overload no time is left for the responses in progress.
        let room = max.min(LARGE.room_to_build().max(limits::RESPONSE_MEDIUM));
        match measure(room, encode) {
            len if len <= room => reserve_response(len).map(|_memory| encode_measured(len, encode)),
            _ if room < max => Err(NoMemory::Busy),
            _ => Err(NoMemory::TooLarge { max }),
        }
    })
}

type Encode<'a> = &'a dyn Fn(&mut BodyWriter);

/// Encodes a body in one pass. Returns `None` if it exceeds `max`, or the memory that is spare.
fn encode_small(max: usize, encode: Encode<'_>) -> Option<Vec<u8>> {
    let first = max.min(UNRESERVED);
    let mut writer = BodyWriter::new(256, first, first);
    writer.extension = Some(max);
    encode(&mut writer);
    (writer.len <= writer.max).then_some(writer.bytes)
}

/// Returns the length of a body, or any length beyond `limit`. A buffer that doubles would need up to
/// three times its content.
fn measure(limit: usize, encode: Encode<'_>) -> usize {
    let mut writer = BodyWriter::new(0, 0, limit);
    encode(&mut writer);
    writer.len
}

fn encode_measured(len: usize, encode: Encode<'_>) -> Vec<u8> {
    let mut writer = BodyWriter::new(len, usize::MAX, usize::MAX);
    encode(&mut writer);
    writer.bytes
}

impl BodyWriter {
    fn new(capacity: usize, max: usize, limit: usize) -> BodyWriter {
        let bytes = Vec::with_capacity(capacity);
        BodyWriter { bytes, len: 0, max, limit, extension: None, _memory: None }
    }

    #[inline]
    pub fn put(&mut self, bytes: &[u8]) {
        self.len += bytes.len();
        if self.len <= self.max || self.extension.is_some() && self.extend() {
            self.bytes.extend_from_slice(bytes);
        }
    }

    /// Returns whether the bounds have been raised far enough.
    #[cold]
    fn extend(&mut self) -> bool {
        if let Some(max) = self.extension.take()
            && let Some(reservation) = Class::LargeResponses.pool().try_reserve(2 * max)
            && memory::budget().has_room_for(Class::LargeResponses.pool().used())
        {
            (self.max, self.limit, self._memory) = (max, max, Some(reservation));
        }
        self.len <= self.max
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
    fn a_read_is_refused_before_its_body_is_allocated() {
        let content = vec![7; limits::RESPONSE_MEASURED + 1];
        let encode = |out: &mut BodyWriter| {
            out.put(&content);
            assert!(out.bytes.capacity() < content.len() || LARGE.spare() < max_response_size());
        };
        let max = content.len() - 1;
        assert_eq!(encode_read_within(max, &encode), Err(NoMemory::TooLarge { max }));
        assert!(encode_read_within(max + 1, &encode).unwrap() == content);
        let _others = Class::LargeResponses.pool().reserve(max_response_size());
        assert_eq!(encode_read(encode), Err(NoMemory::Busy));
        assert!(encode_read(|out| out.put(&content[..limits::RESPONSE_MEDIUM])).is_ok());
        assert!(encode_body(|out| out.put(&content)) == content);
    }

    #[test]
    fn a_read_is_complete_or_refused_at_every_limit() {
        let encode = |out: &mut BodyWriter| [b"ab", b"cd"].iter().for_each(|it| out.put(*it));
        for max in 0..6 {
            let expected =
                if max < 4 { Err(NoMemory::TooLarge { max }) } else { Ok(b"abcd".into()) };
            assert_eq!(encode_read_within(max, &encode), expected);
        }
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
