//! Reads a request body within a size and a time limit.

mod budget;
pub(crate) mod in_progress;

use std::sync::LazyLock;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::stream::{self, Stream};
use http_body::Body;
use http_body_util::BodyExt;
use tokio::time::timeout;

use remora_lifecycle::memory::Class;

use budget::BodyBudget;

/// Shared by all listeners, because they share the memory of the process.
static BUDGET: LazyLock<BodyBudget> =
    LazyLock::new(|| BodyBudget::new(Class::IncompleteBodies.pool()));

/// Why a request body could not be read.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// `len` is the announced length, or what had arrived when the limit was exceeded.
    #[error("the body has {len} bytes or more, at most {max} are allowed")]
    TooLarge { len: u64, max: usize },
    #[error(transparent)]
    Slow(Cutoff),
    #[error("the body broke off: {0}")]
    Broken(String),
    #[error("too many large requests are in progress on this agent (at most {0} bytes): try again")]
    Busy(usize),
}

impl From<std::io::Error> for BodyError {
    fn from(error: std::io::Error) -> BodyError {
        BodyError::Broken(error.to_string())
    }
}

/// Why the agent stopped waiting for a body.
#[derive(Debug, thiserror::Error)]
pub enum Cutoff {
    #[error("the body did not arrive within {0:?}")]
    Timeout(Duration),
    #[error(
        "incomplete request bodies exceed their memory on this agent (at most {0} bytes), and this is the oldest"
    )]
    Memory(usize),
}

/// Returns the whole body. Fails if it has more than `max` bytes or takes longer than `within`,
/// or if it is large and does not fit beside the other requests in progress.
pub async fn collect<B>(body: B, max: usize, within: Duration) -> Result<Bytes, BodyError>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: std::fmt::Display,
{
    if body.is_end_stream() {
        return Ok(Bytes::new());
    }
    let announced = body.size_hint().lower();
    if announced > max as u64 {
        return Err(BodyError::TooLarge { len: announced, max });
    }
    let gathered = timeout(within, gather(body, max)).await;
    let whole = gathered.map_err(|_| BodyError::Slow(Cutoff::Timeout(within)))??;
    in_progress::admit(&whole)?;
    Ok(whole)
}

/// Streams the body. Each chunk may take as long as `stall_timeout`.
pub fn pieces<B>(body: B, stall_timeout: Duration) -> impl Stream<Item = Result<Bytes, BodyError>>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: std::fmt::Display,
{
    stream::unfold(Some(body), move |body| async move {
        let mut body = body?;
        match timeout(stall_timeout, body.frame()).await {
            Ok(None) => None,
            Ok(Some(Ok(frame))) => Some((Ok(frame.into_data().unwrap_or_default()), Some(body))),
            Ok(Some(Err(error))) => Some((Err(BodyError::Broken(error.to_string())), None)),
            Err(_) => Some((Err(BodyError::Slow(Cutoff::Timeout(stall_timeout))), None)),
        }
    })
}

async fn gather<B>(mut body: B, max: usize) -> Result<Bytes, BodyError>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: std::fmt::Display,
{
    let mut first = Bytes::new();
    let mut rest = BytesMut::new();
    let mut reservation = BUDGET.reservation();
    while !body.is_end_stream() {
        reservation.grow_to(first.len() + rest.capacity());
        let frame = tokio::select! {
            biased;
            () = reservation.evicted() => {
                return Err(BodyError::Slow(Cutoff::Memory(Class::IncompleteBodies.pool().max())));
            }
            frame = body.frame() => frame,
        };
        let Some(frame) = frame else { break };
        let frame = frame.map_err(|error| BodyError::Broken(error.to_string()))?;
        let Ok(data) = frame.into_data() else { continue };
        let len = first.len() + rest.len() + data.len();
        if len > max {
            return Err(BodyError::TooLarge { len: len as u64, max });
        }
        // Most bodies are one frame, which needs no copy.
        if first.is_empty() && rest.is_empty() {
            first = data;
        } else {
            if rest.is_empty() {
                rest.extend_from_slice(&std::mem::take(&mut first));
            }
            rest.extend_from_slice(&data);
        }
    }
    Ok(if rest.is_empty() { first } else { rest.freeze() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::StreamExt as _;
    use http_body::Frame;
    use http_body_util::{Full, StreamBody};

    const LONG: Duration = Duration::from_secs(5);

    fn chunks(parts: &'static [&'static str]) -> impl Body<Data = Bytes, Error = String> + Unpin {
        let parts = parts.iter().map(|part| Ok(Frame::data(Bytes::from_static(part.as_bytes()))));
        StreamBody::new(stream::iter(parts))
    }

    #[tokio::test(start_paused = true)]
    async fn bodies_are_collected_up_to_their_limit() {
        let whole = collect(chunks(&["ab", "", "c", "de"]), 5, LONG).await;
        assert_eq!(whole.ok(), Some(Bytes::from_static(b"abcde")));
        let over = collect(chunks(&["ab", "c", "de"]), 4, LONG).await;
        assert!(matches!(over, Err(BodyError::TooLarge { len: 5, max: 4 })), "{over:?}");
        let announced = collect(Full::new(Bytes::from_static(b"abcde")), 4, LONG).await;
        assert!(matches!(announced, Err(BodyError::TooLarge { len: 5, max: 4 })));
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_stalls_is_given_up() {
        let stalled = StreamBody::new(stream::pending::<Result<Frame<Bytes>, String>>());
        let outcome = collect(stalled, 10, LONG).await;
        assert!(matches!(outcome, Err(BodyError::Slow(Cutoff::Timeout(LONG)))), "{outcome:?}");
        let first = stream::iter([Ok(Frame::data(Bytes::from_static(b"a")))]);
        let then = stream::pending::<Result<Frame<Bytes>, String>>();
        let came: Vec<_> = pieces(StreamBody::new(first.chain(then)), LONG).collect().await;
        assert!(matches!(&came[..], [Ok(_), Err(BodyError::Slow(_))]), "{came:?}");
    }
}
