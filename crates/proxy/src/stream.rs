//! A connection of the proxy: TCP, TLS or a unix socket.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::{TcpStream, UnixStream, tcp, unix};
use tokio_rustls::TlsStream;

/// A connection to a client or an instance.
pub(super) enum Stream {
    Tcp(TcpStream),
    Unix(UnixStream),
    Tls(Box<TlsStream<TcpStream>>),
}

/// The receiving direction of a [`Stream`]. Two futures of one task use the two directions.
pub(super) enum ReadHalf<'s> {
    Tcp(tcp::ReadHalf<'s>),
    Unix(unix::ReadHalf<'s>),
    Tls(tokio::io::ReadHalf<&'s mut TlsStream<TcpStream>>),
}

/// The sending direction of a [`Stream`].
pub(super) enum WriteHalf<'s> {
    Tcp(tcp::WriteHalf<'s>),
    Unix(unix::WriteHalf<'s>),
    Tls(tokio::io::WriteHalf<&'s mut TlsStream<TcpStream>>),
}

impl Stream {
    pub(super) fn split(&mut self) -> (ReadHalf<'_>, WriteHalf<'_>) {
        match self {
            Stream::Tcp(stream) => {
                let (read, write) = stream.split();
                (ReadHalf::Tcp(read), WriteHalf::Tcp(write))
            }
            Stream::Unix(stream) => {
                let (read, write) = stream.split();
                (ReadHalf::Unix(read), WriteHalf::Unix(write))
            }
            Stream::Tls(stream) => {
                let (read, write) = tokio::io::split(&mut **stream);
                (ReadHalf::Tls(read), WriteHalf::Tls(write))
            }
        }
    }

    /// Writes all bytes to the connection. TLS would keep some of them until the next write.
    pub(super) async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes).await?;
        self.flush().await
    }

    /// Makes the connection end with a reset, which no client mistakes for an orderly close. Over
    /// TLS, a missing `close_notify` has the same meaning. A unix socket has no reset.
    pub(super) fn reset_at_end(&self) {
        if let Stream::Tcp(stream) = self {
            // Without the option the client sees an orderly close.
            let _ = stream.set_zero_linger();
        }
    }

    /// Returns whether an idle connection can be reused. It cannot if the other end has closed it,
    /// or has sent data without a request. No system call is made if nothing has arrived.
    pub(super) fn is_reusable(&mut self) -> bool {
        let mut byte = [0];
        let mut cx = Context::from_waker(Waker::noop());
        Pin::new(self).poll_read(&mut cx, &mut ReadBuf::new(&mut byte)).is_pending()
    }
}

impl WriteHalf<'_> {
    /// Writes all bytes to the connection. TLS would keep some of them until the next write.
    pub(super) async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes).await?;
        self.flush().await
    }

    /// See [`Stream::reset_at_end`].
    pub(super) fn reset_at_end(&self) {
        if let WriteHalf::Tcp(half) = self {
            let _ = half.as_ref().set_zero_linger();
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Tcp(stream) => Pin::new(stream).poll_read(cx, buf),
            Stream::Unix(stream) => Pin::new(stream).poll_read(cx, buf),
            Stream::Tls(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncRead for ReadHalf<'_> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            ReadHalf::Tcp(half) => Pin::new(half).poll_read(cx, buf),
            ReadHalf::Unix(half) => Pin::new(half).poll_read(cx, buf),
            ReadHalf::Tls(half) => Pin::new(half).poll_read(cx, buf),
        }
    }
}

/// Passes every method of `AsyncWrite` on to the variant's own.
macro_rules! write_through {
    ($name:ident) => {
        fn poll_write(
            self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            buf: &[u8],
        ) -> Poll<io::Result<usize>> {
            match self.get_mut() {
                $name::Tcp(inner) => Pin::new(inner).poll_write(cx, buf),
                $name::Unix(inner) => Pin::new(inner).poll_write(cx, buf),
                $name::Tls(inner) => Pin::new(inner).poll_write(cx, buf),
            }
        }

        fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            match self.get_mut() {
                $name::Tcp(inner) => Pin::new(inner).poll_flush(cx),
                $name::Unix(inner) => Pin::new(inner).poll_flush(cx),
                $name::Tls(inner) => Pin::new(inner).poll_flush(cx),
            }
        }

        fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            match self.get_mut() {
                $name::Tcp(inner) => Pin::new(inner).poll_shutdown(cx),
                $name::Unix(inner) => Pin::new(inner).poll_shutdown(cx),
                $name::Tls(inner) => Pin::new(inner).poll_shutdown(cx),
            }
        }

        fn poll_write_vectored(
            self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            bufs: &[io::IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            match self.get_mut() {
                $name::Tcp(inner) => Pin::new(inner).poll_write_vectored(cx, bufs),
                $name::Unix(inner) => Pin::new(inner).poll_write_vectored(cx, bufs),
                $name::Tls(inner) => Pin::new(inner).poll_write_vectored(cx, bufs),
            }
        }

        fn is_write_vectored(&self) -> bool {
            match self {
                $name::Tcp(inner) => inner.is_write_vectored(),
                $name::Unix(inner) => inner.is_write_vectored(),
                $name::Tls(inner) => inner.is_write_vectored(),
            }
        }
    };
}

impl AsyncWrite for Stream {
    write_through!(Stream);
}

impl AsyncWrite for WriteHalf<'_> {
    write_through!(WriteHalf);
}
