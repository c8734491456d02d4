//! The client or the instance of a request over HTTP/1.

use std::task::{Context, Poll, ready};

use bytes::Bytes;

use remora_model::limits;

use crate::message::body::{Body, Framing};
use crate::message::head::Response;
use crate::message::{Break, Client, Frame, Peer};
use crate::transport::socket::Socket;

pub(crate) struct Http1Peer {
    pub socket: Socket,
    /// The rest of the peer's body.
    pub incoming: Body,
    /// The framing of the rest of the body that the peer gets.
    pub outgoing: Framing,
    /// The connection may carry another request.
    pub keep_alive: bool,
    /// The body that the peer gets is complete, and only a close tells it so.
    must_close: bool,
}

impl Http1Peer {
    pub(crate) fn new(socket: Socket) -> Http1Peer {
        Http1Peer {
            socket,
            incoming: Body::EMPTY,
            outgoing: Framing::Length(0),
            keep_alive: false,
            must_close: false,
        }
    }

    fn push_chunk(&mut self, frame: Frame) {
        let (data, suffix): (_, &[u8]) = match frame {
            // An empty chunk would end the body.
            Frame::Data(data) if data.is_empty() => return,
            Frame::Data(data) => (data, b"\r\n"),
            Frame::Last(data) if !data.is_empty() => (data, b"\r\n0\r\n\r\n"),
            Frame::Last(_) => return self.socket.queue(b"0\r\n\r\n"),
            Frame::Trailers(fields) => {
                self.socket.queue(b"0\r\n");
                return self.socket.queue_data(fields.into_text().into(), b"\r\n");
            }
        };
        self.socket.queue(format!("{:x}\r\n", data.len()).as_bytes());
        self.socket.queue_data(data, suffix);
    }
}

impl Peer for Http1Peer {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Result<Frame, Break>> {
        loop {
            let decoded = self.incoming.decode(&mut self.socket.input);
            let malformed = |_| Break::Malformed("a chunk of its body is malformed");
            if let Some(frame) = decoded.map_err(malformed)? {
                return Poll::Ready(Ok(frame));
            }
            match ready!(self.socket.poll_fill(cx)) {
                Err(Break::Closed) if self.incoming == Body::UntilClose => {
                    self.incoming = Body::EMPTY;
                }
                result => result?,
            }
        }
    }

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Break>> {
        if self.socket.is_full() { self.socket.poll_flush(cx) } else { Poll::Ready(Ok(())) }
    }

    fn push(&mut self, frame: Frame) -> Result<(), Break> {
        if self.outgoing == Framing::Chunked {
            self.push_chunk(frame);
            return Ok(());
        }
        let is_end = frame.is_end();
        let mut data = match frame {
            Frame::Data(data) | Frame::Last(data) => data,
            // Only chunks can carry trailers (RFC 9110, section 6.5.1).
            Frame::Trailers(_) => Bytes::new(),
        };
        if let Framing::Length(left) = &mut self.outgoing {
            // Bytes beyond the length would be taken for the next message.
            data.truncate(usize::try_from(*left).unwrap_or(usize::MAX));
            *left -= data.len() as u64;
            if is_end && *left > 0 {
                return Err(Break::Malformed("the body is shorter than its Content-Length"));
            }
        } else {
            self.must_close = is_end;
        }
        self.socket.queue_data(data, b"");
        Ok(())
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Break>> {
        ready!(self.socket.poll_flush(cx))?;
        if self.must_close {
            ready!(self.poll_shutdown(cx));
            self.must_close = false;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<Break> {
        // What arrives is the next request, or the beginning of another protocol.
        while self.incoming.is_complete() && self.socket.input.len() < limits::HTTP_HEADERS {
            match ready!(self.socket.poll_fill(cx)) {
                Ok(()) => {}
                // The close comes after requests that have not been forwarded yet.
                Err(Break::Closed) if !self.socket.input.trim_ascii().is_empty() => break,
                Err(cause) => return Poll::Ready(cause),
            }
        }
        self.socket.failure().map_or(Poll::Pending, Poll::Ready)
    }

    fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.keep_alive = false;
        self.socket.poll_shutdown(cx)
    }
}

impl Client for Http1Peer {
    fn push_head(&mut self, response: Response) -> Result<(), Break> {
        if response.is_final() {
            self.outgoing = response.framing;
            self.keep_alive = response.keep_alive;
        }
        self.socket.queue_owned(response.head.into_text());
        Ok(())
    }
}
