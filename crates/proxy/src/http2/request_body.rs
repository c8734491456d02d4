//! The body of a request to an instance, buffered so that a retry can send it again.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::stream_body::{BoxError, ReceivedBody};
use crate::idle_timeout::IdleTimeout;

/// Size limit of the buffer for retries, in bytes. Few gRPC messages are larger.
const MAX_REPLAY_BYTES: usize = 64 * 1024;
/// Time limit for draining the rest of a body that no instance reads.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// A client's request body. The part that was read is buffered until the response begins.
#[derive(Clone)]
pub(super) struct Upload(Arc<Mutex<State>>);

struct State {
    /// None only during the drop.
    client: Option<ReceivedBody>,
    /// The buffer for retries. None: the body cannot be sent again.
    kept: Option<Vec<Part>>,
    kept_bytes: usize,
    /// The number of the attempt that may read.
    attempt: usize,
}

#[derive(Clone)]
enum Part {
    Data(Bytes),
    Trailers(HeaderMap),
}

impl Part {
    fn len(&self) -> usize {
        match self {
            Part::Data(data) => data.len(),
            Part::Trailers(_) => 0,
        }
    }

    fn into_frame(self) -> Frame<Bytes> {
        match self {
            Part::Data(data) => Frame::data(data),
            Part::Trailers(trailers) => Frame::trailers(trailers),
        }
    }
}

impl Upload {
    pub(super) fn new(client: ReceivedBody) -> Upload {
        let client = Some(client);
        let state = State { client, kept: Some(Vec::new()), kept_bytes: 0, attempt: 0 };
        Upload(Arc::new(Mutex::new(state)))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Returns whether the next attempt gets the body from its beginning.
    pub(super) fn can_restart(&self) -> bool {
        self.state().kept.is_some()
    }

    /// Drops the buffer for retries, because the response has begun.
    pub(super) fn release(&self) {
        self.state().kept = None;
    }
}

impl State {
    fn keep(&mut self, frame: &Frame<Bytes>) {
        let Some(kept) = &mut self.kept else { return };
        let part = match (frame.data_ref(), frame.trailers_ref()) {
            (Some(data), _) => Part::Data(data.clone()),
            (None, Some(trailers)) => Part::Trailers(trailers.clone()),
            (None, None) => return,
        };
        self.kept_bytes += part.len();
        if self.kept_bytes > MAX_REPLAY_BYTES {
            self.kept = None;
        } else {
            kept.push(part);
        }
    }
}

impl Drop for State {
    /// Drains the rest of a body that no instance reads. Otherwise its stream would be reset, and
    /// some clients, such as curl 7.88, would lose the response.
    fn drop(&mut self) {
        if let Some(mut client) = self.client.take().filter(|client| !client.is_end_stream())
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(timeout(DRAIN_TIMEOUT, async move {
                while let Some(Ok(_)) = client.frame().await {}
            }));
        }
    }
}

/// The body of one attempt.
pub(super) struct RequestBody {
    /// None: the request has no body.
    upload: Option<Upload>,
    attempt: usize,
    /// The parts that earlier attempts have read, which are sent first.
    read: VecDeque<Part>,
    /// Its last frame counts as a sign of progress.
    activity: Arc<IdleTimeout>,
}

impl RequestBody {
    /// Begins an attempt, and ends the one before.
    pub(super) fn new(upload: Option<&Upload>, activity: Arc<IdleTimeout>) -> RequestBody {
        let (attempt, read) = match upload {
            Some(upload) => {
                let mut state = upload.state();
                state.attempt += 1;
                (state.attempt, state.kept.iter().flatten().cloned().collect())
            }
            None => Default::default(),
        };
        RequestBody { upload: upload.cloned(), attempt, read, activity }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let RequestBody { upload, attempt, read, activity } = self.get_mut();
        let Some(upload) = upload else { return Poll::Ready(None) };
        if let Some(part) = read.pop_front() {
            return Poll::Ready(Some(Ok(part.into_frame())));
        }
        let mut state = upload.state();
        if state.attempt != *attempt {
            return Poll::Ready(Some(Err("another instance gets the request".into())));
        }
        let Some(client) = &mut state.client else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(client).poll_frame(cx));
        activity.touch();
        if let Some(Ok(frame)) = &frame {
            state.keep(frame);
        }
        Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        let has_ended =
            |upload: &Upload| upload.state().client.as_ref().is_none_or(Body::is_end_stream);
        self.read.is_empty() && self.upload.as_ref().is_none_or(has_ended)
    }

    fn size_hint(&self) -> SizeHint {
        let Some(upload) = &self.upload else { return SizeHint::with_exact(0) };
        let read = self.read.iter().map(|part| part.len() as u64).sum::<u64>();
        let rest = upload.state().client.as_ref().map(Body::size_hint).unwrap_or_default();
        let mut hint = SizeHint::new();
        hint.set_lower(read + rest.lower());
        if let Some(upper) = rest.upper() {
            hint.set_upper(read + upper);
        }
        hint
    }
}
