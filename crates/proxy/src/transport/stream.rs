//! A connection of the proxy: TCP, TLS or a unix socket.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;
use tokio_rustls::TlsStream;

/// The longest time that a reset waits for a slow peer to take the bytes before it.
pub(crate) const RESET_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection to a client or an instance.
pub(crate) enum Stream {
    Tcp(TcpStream),
    Unix(UnixStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Stream {
    pub(crate) fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Stream::Tcp(stream) => Some(stream),
            Stream::Tls(stream) => Some(stream.get_ref().0),
            Stream::Unix(_) => None,
        }
    }

    /// Makes the connection end with a reset, which no peer mistakes for an orderly close. A unix
    /// socket has no reset.
    pub(crate) fn reset_at_end(&self) {
        if let Some(stream) = self.tcp() {
            // This fails only if the connection has ended already.
            let _ = stream.set_zero_linger();
        }
    }

    /// Resets the connection once the kernel has sent what was written. A reset discards unsent
    /// bytes, which the peer would have received over a direct connection.
    pub(crate) async fn reset(self) {
        self.reset_at_end();
        let Some(stream) = self.tcp() else { return };
        // With this limit, the socket is writable only while nothing is unsent.
        if SockRef::from(stream).set_tcp_notsent_lowat(1).is_ok() {
            let sent = stream.async_io(Interest::WRITABLE, || {
                let mut sockets = [PollFd::new(stream, PollFlags::OUT)];
                match poll(&mut sockets, Some(&Timespec::default()))? {
                    0 => Err(io::ErrorKind::WouldBlock.into()),
                    _ => Ok(()),
                }
            });
            let _ = timeout(RESET_TIMEOUT, sent).await;
        }
    }

    /// Returns whether the peer resets the connection within this time.
    pub(crate) async fn is_reset_within(&self, time: Duration) -> bool {
        let Some(stream) = self.tcp() else { return false };
        let _ = timeout(time, stream.ready(Interest::ERROR)).await;
        self.has_failed()
    }

    /// Returns whether the connection was reset or has timed out. A read does not show that after a close.
    pub(crate) fn has_failed(&self) -> bool {
        self.tcp().is_some_and(|stream| matches!(stream.take_error(), Ok(Some(_))))
    }

    /// Returns whether an idle connection can be reused. It cannot if the other end has closed it,
    /// or has sent data without a request. No system call is made if nothing has arrived.
    pub(crate) fn is_reusable(&mut self) -> bool {
        let mut byte = [0];
        let mut cx = Context::from_waker(Waker::noop());
        Pin::new(self).poll_read(&mut cx, &mut ReadBuf::new(&mut byte)).is_pending()
    }
}

/// Evaluates `$call` for the stream of whichever variant, without a trait object's indirect call.
macro_rules! dispatch {
    ($stream:expr, $inner:ident => $call:expr) => {
        match $stream {
            Stream::Tcp($inner) => $call,
            Stream::Unix($inner) => $call,
            Stream::Tls($inner) => $call,
        }
    };
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        dispatch!(self.get_mut(), inner => Pin::new(inner).poll_read(cx, buf))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        dispatch!(self.get_mut(), inner => Pin::new(inner).poll_write(cx, buf))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        dispatch!(self.get_mut(), inner => Pin::new(inner).poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        dispatch!(self.get_mut(), inner => Pin::new(inner).poll_shutdown(cx))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        dispatch!(self.get_mut(), inner => Pin::new(inner).poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        dispatch!(self, inner => inner.is_write_vectored())
    }
}
