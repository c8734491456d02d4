//! The body of a forwarded write.

use std::future::ready;
use std::sync::Arc;
use std::task::Poll;

use axum::body::{Body, Bytes};
use futures::future::lazy;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryFutureExt as _};
use http::Request;
use http::header::CONTENT_LENGTH;
use http_body::{Body as _, Frame};
use http_body_util::StreamBody;
use parking_lot::Mutex;

use remora_http::{BodyError, Buffered, ReadAhead, Streamed, collect, pieces};
use remora_model::limits;

type Chunks = BoxStream<'static, Result<Bytes, BodyError>>;

/// A body that is read before it is forwarded: a stopping server does not wait for a slow client,
/// and a request that it refuses has to be sent again.
pub struct ForwardedBody(Content);

enum Content {
    Whole(Bytes),
    Upload(Buffered),
    /// Too large to keep. The first attempt that reads it takes it.
    Streamed {
        chunks: Arc<Mutex<Option<Chunks>>>,
        len: Option<u64>,
    },
}

impl ForwardedBody {
    /// Buffers a body of at most `max` bytes, or `server_max`, which is awaited only for a larger
    /// one. A body above both is streamed, so that the server refuses it early and in its own words.
    pub(crate) async fn read(
        body: Body,
        mut max: usize,
        server_max: impl Future<Output = Option<usize>>,
    ) -> Result<ForwardedBody, BodyError> {
        let announced = body.size_hint().exact();
        let mut server_max = Some(Box::pin(server_max));
        let mut chunks = body.into_data_stream();
        let mut received = 0;
        let mut is_too_large = false;
        let frames = stream::poll_fn(|cx| {
            let len = announced.unwrap_or(received);
            if len > max as u64
                && let Some(query) = &mut server_max
            {
                max = max.max(std::task::ready!(query.as_mut().poll(cx)).unwrap_or_default());
                server_max = None;
            }
            is_too_large = len > max as u64;
            if is_too_large {
                return Poll::Ready(None);
            }
            chunks.poll_next_unpin(cx).map_ok(|chunk| {
                received += chunk.len() as u64;
                Frame::data(chunk)
            })
        });
        let buffered =
            collect(StreamBody::new(frames), usize::MAX, limits::HTTP_BODY_TIMEOUT).await?;
        if !is_too_large {
            return Ok(buffered.into());
        }
        let rest = pieces(chunks, limits::HTTP_BODY_TIMEOUT);
        Ok(Self::streamed(stream::once(ready(Ok(buffered))).chain(rest).boxed(), announced))
    }

    /// Buffers a body that has no limit, as far as [`ReadAhead`] has room. The caller has
    /// authorized its request.
    pub async fn read_upload(body: Body) -> Result<ForwardedBody, BodyError> {
        let read = ReadAhead::read_backup(pieces(body, limits::HTTP_BODY_TIMEOUT).boxed()).await?;
        if read.rest.is_some() {
            return Ok(Self::streamed(read.into_stream(), None));
        }
        Ok(ForwardedBody(Content::Upload(read.buffered)))
    }

    fn streamed(chunks: Chunks, len: Option<u64>) -> ForwardedBody {
        ForwardedBody(Content::Streamed { chunks: Arc::new(Mutex::new(Some(chunks))), len })
    }

    /// Returns the request of one attempt, with this body.
    pub fn attach<B>(&self, mut request: Request<B>) -> Request<Body> {
        let body = match &self.0 {
            Content::Whole(bytes) => bytes.clone().into(),
            Content::Upload(buffered) => Body::from_stream(buffered.clone().into_stream()),
            Content::Streamed { chunks, len } => {
                request.extensions_mut().insert(Streamed);
                if let Some(len) = *len {
                    request.headers_mut().insert(CONTENT_LENGTH, len.into());
                }
                let chunks = chunks.clone();
                let consumed = BodyError::Broken("an earlier attempt has consumed it".to_owned());
                let taken = lazy(move |_| chunks.lock().take().ok_or(consumed));
                Body::from_stream(taken.try_flatten_stream())
            }
        };
        request.map(|_| body)
    }
}

impl From<Bytes> for ForwardedBody {
    fn from(bytes: Bytes) -> ForwardedBody {
        ForwardedBody(Content::Whole(bytes))
    }
}

#[cfg(test)]
mod tests {
    use axum::body::to_bytes;

    use super::*;

    fn chunked() -> Body {
        Body::from_stream(stream::iter(["ab", "cd", "e"].map(Ok::<_, axum::Error>)))
    }

    #[tokio::test]
    async fn an_attempt_gets_the_whole_body_or_an_error() {
        for (body, max, server_max, is_repeatable) in [
            (Body::from("abcde"), 5, None, true),
            (chunked(), 5, Some(1), true),
            (Body::from("abcde"), 4, Some(5), true),
            (chunked(), 1, Some(5), true),
            (Body::from("abcde"), 4, None, false),
            (chunked(), 1, Some(3), false),
        ] {
            let has_len = body.size_hint().exact().is_some();
            let body = ForwardedBody::read(body, max, ready(server_max)).await.unwrap();
            let [unsent, first, second] = [(); 3].map(|()| body.attach(Request::new(())));
            assert_eq!(unsent.headers().contains_key(CONTENT_LENGTH), has_len && !is_repeatable);
            assert_eq!(unsent.extensions().get::<Streamed>().is_none(), is_repeatable);
            assert_eq!(to_bytes(first.into_body(), 5).await.unwrap(), "abcde");
            let repeated = to_bytes(second.into_body(), 5).await.ok();
            assert_eq!(repeated, is_repeatable.then(|| "abcde".into()), "{max}");
        }
    }
}
