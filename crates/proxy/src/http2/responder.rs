//! The responses to one request of a client: any number of interim ones, then the final one.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, SendStream};
use http::{HeaderMap, Response, StatusCode};
use parking_lot::{Mutex, MutexGuard};

use super::remove_hop_by_hop;

/// Sends the responses to one request. Clones respond to the same request.
#[derive(Clone)]
pub(super) struct Responder(Arc<Mutex<Option<SendResponse<Bytes>>>>);

impl Responder {
    pub(super) fn new(client: SendResponse<Bytes>) -> Responder {
        Responder(Arc::new(Mutex::new(Some(client))))
    }

    /// Locks the stream to the client, which is none once the final response has begun.
    fn client(&self) -> MutexGuard<'_, Option<SendResponse<Bytes>>> {
        self.0.lock()
    }

    /// Sends an interim response, such as `103 Early Hints`, unless the final one has begun.
    pub(super) fn inform(&self, status: StatusCode, headers: &HeaderMap) {
        let mut response = Response::new(());
        *response.status_mut() = status;
        *response.headers_mut() = headers.clone();
        remove_hop_by_hop(response.headers_mut());
        if let Some(client) = self.client().as_mut()
            && let Err(error) = client.send_informational(response)
        {
            tracing::debug!(%error, "cannot pass on an interim response");
        }
    }

    /// Begins the final response. None: the client has gone, or the response is malformed.
    pub(super) fn respond(&self, head: Response<()>, is_end: bool) -> Option<SendStream<Bytes>> {
        let mut client = self.client().take()?;
        match client.send_response(head, is_end) {
            Ok(body) => Some(body),
            Err(error) => {
                tracing::debug!(%error, "cannot respond");
                client.send_reset(Reason::INTERNAL_ERROR);
                None
            }
        }
    }

    /// Returns once the client has cancelled the request, or is gone.
    pub(super) async fn cancelled(&self) {
        poll_fn(|cx| match self.client().as_mut() {
            Some(client) => client.poll_reset(cx).map(drop),
            None => Poll::Pending,
        })
        .await;
    }
}
