//! The client or the instance of a request over HTTP/2: one stream.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::client::ResponseFuture;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};

use super::convert;
use super::unread::Unread;
use crate::message::failure::Failure;
use crate::message::head::{Head, Request, Response, ResponseContext, Trailers};
use crate::message::{Break, Client, Frame, Peer};
use crate::upstream::Upstream;
use crate::upstream::http2::Lease;

const UNSENDABLE: Break = Break::Malformed("HTTP/2 cannot carry its header fields");

pub(crate) struct Http2Peer {
    sending: Sending,
    receiving: Receiving,
    /// Data that was read ahead. It still takes its part of the stream's window.
    unread: Unread,
    /// The frame that waits for the peer's flow-control window.
    queued: Option<Frame>,
    /// Counts the stream to an instance until it has ended.
    lease: Option<Lease>,
}

enum Sending {
    /// A client has not got its final response yet.
    Head(SendResponse<Bytes>),
    Body(SendStream<Bytes>),
    /// The connection to the instance had ended before the stream was opened.
    Unopened,
}

enum Receiving {
    /// An instance has not sent its final response yet.
    Head(ResponseFuture),
    Body(RecvStream),
    Failed(Break),
}

impl Http2Peer {
    fn new(sending: Sending, receiving: Receiving, lease: Option<Lease>) -> Http2Peer {
        Http2Peer { sending, receiving, unread: Unread::default(), queued: None, lease }
    }

    pub(crate) fn of_client(body: RecvStream, responder: SendResponse<Bytes>) -> Http2Peer {
        Http2Peer::new(Sending::Head(responder), Receiving::Body(body), None)
    }

    /// Opens a stream with the head of the request.
    pub(crate) fn of_instance(
        mut lease: Lease,
        head: &Head,
        request: &Request,
        upstream: &Upstream,
    ) -> Result<Http2Peer, Failure> {
        let head = convert::to_request(head, request, upstream)?;
        let (sending, receiving) = match lease.send(head, !request.has_body, request.client.is_grpc)
        {
            Ok((response, body)) => (Sending::Body(body), Receiving::Head(response)),
            Err(error) => (Sending::Unopened, Receiving::Failed(Break::Failed(error.to_string()))),
        };
        Ok(Http2Peer::new(sending, receiving, Some(lease)))
    }

    pub(crate) fn is_open(&self) -> bool {
        !matches!(self.sending, Sending::Unopened)
    }

    /// Returns whether frames of the peer's body are still to be read.
    pub(crate) fn has_frames(&self) -> bool {
        !self.unread.is_empty()
            || matches!(&self.receiving, Receiving::Body(body) if !body.is_end_stream())
    }

    pub(crate) fn reset(&mut self, code: Reason) {
        match &mut self.sending {
            Sending::Head(responder) => responder.send_reset(code),
            Sending::Body(stream) => stream.send_reset(code),
            Sending::Unopened => {}
        }
    }

    /// Waits until the peer's window has room for all that was sent, or the stream has ended.
    pub(crate) fn poll_window(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Sending::Body(stream) = &mut self.sending else { return Poll::Ready(()) };
        stream.reserve_capacity(1);
        while stream.capacity() == 0 && matches!(ready!(stream.poll_capacity(cx)), Some(Ok(_))) {}
        Poll::Ready(())
    }

    /// Reads the head of an instance's next response, which may be an interim one.
    pub(crate) fn poll_response(
        &mut self,
        cx: &mut Context<'_>,
        context: ResponseContext<'_>,
    ) -> Poll<Result<Response, Break>> {
        let Receiving::Head(response) = &mut self.receiving else {
            return Poll::Ready(Err(self.failure()));
        };
        if let Some(interim) = ready!(response.poll_informational(cx)) {
            let (head, ()) = interim?.into_parts();
            if head.status == http::StatusCode::SWITCHING_PROTOCOLS {
                return Poll::Ready(Err(Break::Malformed("HTTP/2 has no status 101")));
            }
            return Poll::Ready(convert::from_response(&head, false, context));
        }
        let (head, body) = ready!(Pin::new(response).poll(cx))?.into_parts();
        self.receiving = Receiving::Body(body);
        Poll::Ready(convert::from_response(&head, self.has_frames(), context))
    }

    fn failure(&self) -> Break {
        match &self.receiving {
            Receiving::Failed(cause) => cause.clone(),
            Receiving::Head(_) | Receiving::Body(_) => Break::StreamReset(Reason::STREAM_CLOSED),
        }
    }

    /// Returns why the stream takes no more frames.
    fn refusal(&mut self, cx: &mut Context<'_>) -> Break {
        match self.poll_closed(cx) {
            Poll::Ready(cause) => cause,
            Poll::Pending => self.failure(),
        }
    }
}

impl Peer for Http2Peer {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Result<Frame, Break>> {
        let Receiving::Body(body) = &mut self.receiving else {
            return Poll::Ready(Err(self.failure()));
        };
        let data = match self.unread.pop() {
            None => ready!(body.poll_data(cx)).transpose()?,
            data => data,
        };
        let frame = match data {
            Some(data) => {
                // The peer may send as much again: the reader takes one piece at a time.
                let _ = body.flow_control().release_capacity(data.len());
                if self.has_frames() { Frame::Data(data) } else { Frame::Last(data) }
            }
            None => match ready!(body.poll_trailers(cx))? {
                Some(trailers) => Frame::Trailers(Trailers::from_http2(trailers)),
                None => Frame::Last(Bytes::new()),
            },
        };
        Poll::Ready(Ok(frame))
    }

    /// h2 keeps each unread frame apart, and closes the whole connection if small ones take too much
    /// memory. Joined, they take little more than the stream's window.
    fn read_ahead(&mut self, cx: &mut Context<'_>) {
        let Receiving::Body(body) = &mut self.receiving else { return };
        // h2 reports the end of the data, or an error, again at the next call.
        while let Poll::Ready(Some(Ok(data))) = body.poll_data(cx) {
            self.unread.push(data);
        }
    }

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Break>> {
        self.poll_flush(cx)
    }

    fn push(&mut self, frame: Frame) -> Result<(), Break> {
        // Peers count empty frames as abuse.
        if frame.is_end() || frame.size() > 0 {
            self.queued = Some(frame);
        }
        Ok(())
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Break>> {
        let Some(mut frame) = self.queued.take() else { return Poll::Ready(Ok(())) };
        let Sending::Body(stream) = &mut self.sending else {
            return Poll::Ready(Err(self.failure()));
        };
        while let Frame::Data(data) | Frame::Last(data) = &mut frame
            && !data.is_empty()
        {
            // Data beyond an instance's window would keep the stream open after the end of its lease.
            // Towards a client, `send_data` reserves the rest.
            let size = if self.lease.is_some() { data.len() } else { 1 };
            let Some(capacity) = reserve(stream, cx, size) else {
                self.queued = Some(frame);
                return self.poll_closed(cx).map(Err);
            };
            if capacity >= size {
                break;
            }
            if stream.send_data(data.split_to(capacity), false).is_err() {
                return Poll::Ready(Err(self.refusal(cx)));
            }
        }
        let sent = match frame {
            Frame::Data(data) => stream.send_data(data, false),
            Frame::Last(data) => stream.send_data(data, true),
            Frame::Trailers(fields) => stream.send_trailers(fields.into_map().ok_or(UNSENDABLE)?),
        };
        Poll::Ready(sent.map_err(|_| self.refusal(cx)))
    }

    fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<Break> {
        let reset = match &mut self.sending {
            Sending::Head(responder) => responder.poll_reset(cx),
            Sending::Body(stream) => stream.poll_reset(cx),
            Sending::Unopened => return Poll::Ready(self.failure()),
        };
        reset.map(|reset| reset.map_or_else(Break::from, Break::StreamReset))
    }

    fn poll_shutdown(&mut self, _: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }
}

impl Client for Http2Peer {
    fn push_head(&mut self, response: Response) -> Result<(), Break> {
        let is_final = response.is_final();
        let is_end = !response.has_body;
        let head = convert::to_response(response).ok_or(UNSENDABLE)?;
        let Sending::Head(responder) = &mut self.sending else { return Err(self.failure()) };
        if is_final {
            self.sending = Sending::Body(responder.send_response(head, is_end)?);
        } else {
            responder.send_informational(head)?;
        }
        Ok(())
    }
}

/// Reserves `size` bytes of the window, and returns how many the peer takes. If it takes none, the
/// task is woken when that changes.
fn reserve(stream: &mut SendStream<Bytes>, cx: &mut Context<'_>, size: usize) -> Option<usize> {
    stream.reserve_capacity(size);
    loop {
        match stream.capacity() {
            0 if matches!(stream.poll_capacity(cx), Poll::Ready(Some(Ok(_)))) => {}
            0 => return None,
            capacity => return Some(capacity),
        }
    }
}
