//! The body of a forwarded write.

use std::future::ready;
use std::sync::Arc;
use std::task::Poll;

use axum::body::{Body, BodyDataStream, Bytes};
use futures::future::lazy;
use futures::{StreamExt as _, TryFutureExt as _, stream};
use http::Request;
use http::header::CONTENT_LENGTH;
use http_body::{Body as _, Frame};
use http_body_util::StreamBody;
use parking_lot::Mutex;

use remora_http::{BodyError, collect};
use remora_model::limits;

/// A body that is read before it is forwarded: a stopping server does not wait for a slow client,
/// and a request that it refuses has to be sent again.
pub struct ForwardedBody {
    buffered: Bytes,
    /// The rest of a body that is too large to keep. The first attempt that reads it takes it.
    unread: Option<Arc<Mutex<Option<BodyDataStream>>>>,
    announced_len: Option<u64>,
}

impl ForwardedBody {
    /// Buffers a body of at most `max` bytes. A larger one is streamed, because only the server
    /// knows whether it is too large.
    pub async fn read(body: Body, max: usize) -> Result<ForwardedBody, BodyError> {
        let announced_len = body.size_hint().exact();
        let mut is_too_large = announced_len.is_some_and(|len| len > max as u64);
        let mut chunks = body.into_data_stream();
        let mut len = 0;
        let frames = stream::poll_fn(|cx| {
            if is_too_large {
                return Poll::Ready(None);
            }
            chunks.poll_next_unpin(cx).map_ok(|chunk| {
                len += chunk.len();
                is_too_large = len > max;
                Frame::data(chunk)
            })
        });
        let buffered =
            collect(StreamBody::new(frames), usize::MAX, limits::HTTP_BODY_TIMEOUT).await?;
        let unread = is_too_large.then(|| Arc::new(Mutex::new(Some(chunks))));
        Ok(ForwardedBody { buffered, unread, announced_len })
    }

    /// Returns the request of one attempt, with this body.
    pub fn attach<B>(&self, mut request: Request<B>) -> Request<Body> {
        let buffered = self.buffered.clone();
        let Some(unread) = self.unread.clone() else { return request.map(|_| buffered.into()) };
        if let Some(len) = self.announced_len {
            request.headers_mut().insert(CONTENT_LENGTH, len.into());
        }
        let chunks = lazy(move |_| match unread.lock().take() {
            Some(rest) => Ok(stream::once(ready(Ok(buffered))).chain(rest)),
            None => Err(axum::Error::new("an earlier attempt has consumed the body")),
        });
        request.map(|_| Body::from_stream(chunks.try_flatten_stream()))
    }
}

impl From<Bytes> for ForwardedBody {
    fn from(buffered: Bytes) -> ForwardedBody {
        ForwardedBody { buffered, unread: None, announced_len: None }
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
        for (body, max, buffered, is_repeatable) in [
            (Body::from("abcde"), 5, "abcde", true),
            (chunked(), 5, "abcde", true),
            (Body::from("abcde"), 4, "", false),
            (chunked(), 2, "abcd", false),
        ] {
            let body = ForwardedBody::read(body, max).await.unwrap();
            assert_eq!(body.buffered, buffered);
            let [unsent, first, second] = [(); 3].map(|()| body.attach(Request::new(())));
            assert_eq!(unsent.headers().contains_key(CONTENT_LENGTH), buffered.is_empty());
            assert_eq!(unsent.into_body().size_hint().exact().is_some(), is_repeatable);
            assert_eq!(to_bytes(first.into_body(), 5).await.unwrap(), "abcde");
            let repeated = to_bytes(second.into_body(), 5).await.ok();
            assert_eq!(repeated, is_repeatable.then(|| "abcde".into()), "{max}");
        }
    }
}
