//! The limits of all HTTP/2 connections.
//!
//! h2 has defaults against abuse that close a whole connection, and that ordinary clients reach:
//!
//! * It charges up to [`FRAME_CHARGE`] bytes for each unread DATA frame, against half of the
//!   connection's window. etcd's Go client renews each lease in a frame of a few bytes, and all at once.
//! * It counts the streams that were reset before they were accepted. After a pause of this agent, a
//!   client may have cancelled all of its calls.
//! * It counts the streams that it has reset itself, which includes late frames of cancelled ones.

use remora_lifecycle::memory::{self, Class};
use remora_model::limits::{self, HTTP2_STREAMS};

/// What h2 charges for an unread DATA frame without a payload.
const FRAME_CHARGE: u64 = 256;
/// The payload of the smallest frames that clients send in bulk: a gRPC message with one short field.
const SMALL_FRAME: u64 = 7;

/// What one end of a connection lets the other one send.
#[derive(Debug, Clone, Copy)]
pub struct Http2Limits {
    /// The flow-control window of one stream, in bytes.
    pub stream_window: u32,
    pub connection_window: u32,
    /// The size of the headers or the trailers of one message.
    pub header_bytes: u32,
}

impl Http2Limits {
    /// A client of the APIs. Its connection's window also bounds what it can make the agent buffer.
    /// With less for a stream, a large write would time out on a long link.
    pub const API: Http2Limits = Http2Limits {
        stream_window: 1024 * 1024,
        connection_window: limits::HTTP2_API_WINDOW,
        header_bytes: limits::HTTP_HEADERS as u32,
    };

    /// The server's end of an edge's tunnel. The windows of all streams fit into that of the
    /// connection, so stalled requests cannot use it up.
    pub const TUNNEL: Http2Limits = Http2Limits {
        stream_window: limits::TUNNEL_STREAM_WINDOW,
        connection_window: limits::TUNNEL_STREAM_WINDOW * HTTP2_STREAMS,
        // HTTP/2 counts more bytes for the same head, and the edge adds a token.
        header_bytes: 2 * limits::HTTP_HEADERS as u32,
    };

    /// A client of an upstream. A thousand stalled streams do not block the others.
    pub const PROXY_CLIENT: Http2Limits = Http2Limits {
        stream_window: 256 * 1024,
        connection_window: 1024 * 256 * 1024,
        header_bytes: limits::HTTP_HEADERS as u32,
    };

    /// An instance of an upstream.
    pub const PROXY_INSTANCE: Http2Limits =
        Http2Limits { header_bytes: limits::PROXY_HTTP2_HEADERS, ..Http2Limits::PROXY_CLIENT };

    /// Returns the edge's end of a tunnel. A server can fill all windows before any response is read, as
    /// when thousands of blocking queries wake, so together they must fit into the memory for streams.
    /// Stalled clients do not hold them: responses are read ahead, and events are given up.
    pub(crate) fn tunnel_client() -> Http2Limits {
        let memory = u32::try_from(Class::Streams.pool().max()).unwrap_or(u32::MAX);
        let connection_window = Http2Limits::TUNNEL.connection_window.min(memory);
        Http2Limits { connection_window, ..Http2Limits::TUNNEL }
    }

    /// Returns a budget for unread frames that only flow control and the agent's memory limit. A frame
    /// costs about what h2 charges, and a closed connection is better than a killed agent. hyper cannot
    /// pass the budget to h2.
    fn frame_budget(self) -> usize {
        let budget = u64::from(self.connection_window) / SMALL_FRAME * FRAME_CHARGE;
        usize::try_from(budget).unwrap_or(usize::MAX).min(memory::budget().limit() / 4)
    }

    pub fn h2_server(self) -> h2::server::Builder {
        let mut builder = h2::server::Builder::new();
        builder
            .initial_window_size(self.stream_window)
            .initial_connection_window_size(self.connection_window)
            .max_header_list_size(self.header_bytes)
            .data_frame_budget(self.frame_budget())
            .max_concurrent_streams(HTTP2_STREAMS)
            .max_pending_accept_reset_streams(HTTP2_STREAMS as usize)
            .max_local_error_reset_streams(None);
        builder
    }

    pub fn h2_client(self) -> h2::client::Builder {
        let mut builder = h2::client::Builder::new();
        builder
            .initial_window_size(self.stream_window)
            .initial_connection_window_size(self.connection_window)
            .max_header_list_size(self.header_bytes)
            .data_frame_budget(self.frame_budget())
            .enable_push(false)
            .max_local_error_reset_streams(None);
        builder
    }

    pub(crate) fn hyper_server<E>(self, executor: E) -> hyper::server::conn::http2::Builder<E> {
        let mut builder = hyper::server::conn::http2::Builder::new(executor);
        builder
            .initial_stream_window_size(self.stream_window)
            .initial_connection_window_size(self.connection_window)
            .max_header_list_size(self.header_bytes)
            .max_concurrent_streams(HTTP2_STREAMS)
            .max_pending_accept_reset_streams(HTTP2_STREAMS as usize)
            .max_local_error_reset_streams(None)
            // Otherwise each stream of a client with large windows takes 400 KB into the backlog.
            .max_send_buf_size(limits::RESPONSE_CHUNK);
        builder
    }

    pub(crate) fn hyper_client<E: Clone>(
        self,
        executor: E,
    ) -> hyper::client::conn::http2::Builder<E> {
        let mut builder = hyper::client::conn::http2::Builder::new(executor);
        builder
            .initial_stream_window_size(self.stream_window)
            .initial_connection_window_size(self.connection_window)
            .max_header_list_size(self.header_bytes)
            .initial_max_send_streams(HTTP2_STREAMS as usize)
            .max_pending_accept_reset_streams(HTTP2_STREAMS as usize)
            .max_local_error_reset_streams(None);
        builder
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use bytes::Bytes;
    use h2::SendStream;
    use hyper::body::Incoming;
    use hyper::service::service_fn;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::io::{DuplexStream, duplex};

    use super::*;

    /// The renewals of this many leases.
    const MAX_BURST: u64 = 30_000;

    /// Fills the windows of some streams with small frames that nobody reads, and then pings.
    async fn survives_burst(io: DuplexStream, limits: Http2Limits, streams: u32) -> bool {
        let (mut client, mut connection) = h2::client::handshake(io).await.unwrap();
        let mut pings = connection.ping_pong().unwrap();
        tokio::spawn(connection);
        let mut open = Vec::new();
        for _ in 0..streams {
            let request = http::Request::post("http://agent/").body(()).unwrap();
            let Ok((response, mut stream)) = client.send_request(request, false) else {
                return false;
            };
            for _ in 0..MAX_BURST.min(u64::from(limits.stream_window) / SMALL_FRAME) {
                if !send_small_frame(&mut stream).await {
                    return false;
                }
            }
            open.push((response, stream));
        }
        // The first ping may overtake the last frames.
        pings.ping(h2::Ping::opaque()).await.is_ok() && pings.ping(h2::Ping::opaque()).await.is_ok()
    }

    async fn send_small_frame(stream: &mut SendStream<Bytes>) -> bool {
        let frame = Bytes::from_static(&[0; SMALL_FRAME as usize]);
        stream.reserve_capacity(frame.len());
        while stream.capacity() < frame.len() {
            if !matches!(poll_fn(|cx| stream.poll_capacity(cx)).await, Some(Ok(_))) {
                return false;
            }
        }
        stream.send_data(frame, false).is_ok()
    }

    #[tokio::test]
    async fn a_burst_of_small_frames_closes_no_connection_of_hyper() {
        for (limits, streams) in [(Http2Limits::API, 1), (Http2Limits::TUNNEL, 4)] {
            let (client, server) = duplex(1 << 16);
            let stall = service_fn(async |request: http::Request<Incoming>| {
                std::future::pending::<()>().await;
                Ok::<_, h2::Error>(http::Response::new(request.into_body()))
            });
            let builder = limits.hyper_server(TokioExecutor::new());
            tokio::spawn(builder.serve_connection(TokioIo::new(server), stall));
            assert!(survives_burst(client, limits, streams).await, "{limits:?}");
        }
    }

    #[tokio::test]
    async fn many_stalled_uploads_of_small_frames_close_no_connection_of_the_proxy() {
        // A sixteenth of the real windows, because each frame takes time.
        let limits = Http2Limits {
            stream_window: Http2Limits::PROXY_CLIENT.stream_window / 16,
            connection_window: Http2Limits::PROXY_CLIENT.connection_window / 16,
            ..Http2Limits::PROXY_CLIENT
        };
        let (client, server) = duplex(1 << 16);
        tokio::spawn(async move {
            let mut connection = limits.h2_server().handshake::<_, Bytes>(server).await.unwrap();
            let mut stalled = Vec::new();
            while let Some(Ok(request)) = connection.accept().await {
                stalled.push(request);
            }
        });
        assert!(survives_burst(client, limits, 20).await);
    }
}
