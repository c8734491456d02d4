//! HTTP listeners: TCP, TLS and Unix sockets.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

use remora_net::{Connection, ListenAddr, OwnListener, Privilege, SocketStore, is_loopback};
use remora_tls::{AcceptError, ClientName, ServerTls};

/// A listener of one of three kinds: plain TCP, TLS or a unix socket.
pub enum HttpListener {
    Plain(TcpListener),
    Secure(TcpListener, ServerTls),
    Unix(UnixSocketListener),
}

/// Marks a request that came through the agent's control socket.
#[derive(Debug, Clone, Copy)]
pub struct ControlSocket;

/// A listening unix socket. Its file is removed when this is dropped.
pub struct UnixSocketListener {
    listener: UnixListener,
    path: PathBuf,
    store: Option<SocketStore>,
    _own: Arc<OwnListener>,
}

impl UnixSocketListener {
    pub fn new(listener: UnixListener, path: PathBuf) -> UnixSocketListener {
        let _own = ListenAddr::Unix(path.clone()).register(Privilege::Credentials);
        UnixSocketListener { listener, path, store: None, _own }
    }

    /// Has the socket kept for the next process. Its file stays for as long as the store has it.
    pub fn keep_in(&mut self, store: &SocketStore) {
        store.keep(&[&self.listener]);
        self.store = Some(store.clone());
    }

    pub async fn accept(&self) -> io::Result<UnixStream> {
        Ok(self.listener.accept().await?.0)
    }
}

impl Drop for UnixSocketListener {
    fn drop(&mut self) {
        let addr = ListenAddr::Unix(self.path.clone());
        if !self.store.as_ref().is_some_and(|store| store.keeps(&addr)) {
            // If this fails, the next agent removes the file.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// An accepted connection, before any TLS handshake.
pub(crate) enum IncomingConnection {
    Plain(TcpStream),
    Secure(TcpStream, ServerTls),
    Unix(UnixStream),
}

/// A connection after its TLS handshake, if it has one.
pub(crate) struct Established {
    pub(crate) stream: Connection,
    /// The client's name, if its certificate has one.
    pub(crate) name: Option<ClientName>,
    /// Completes once the client's certificate is revoked.
    pub(crate) revoked: Option<BoxFuture<'static, ()>>,
}

impl HttpListener {
    pub(crate) async fn accept(&self) -> io::Result<IncomingConnection> {
        Ok(match self {
            HttpListener::Plain(listener) => IncomingConnection::Plain(accept_tcp(listener).await?),
            HttpListener::Secure(listener, tls) => {
                IncomingConnection::Secure(accept_tcp(listener).await?, tls.clone())
            }
            HttpListener::Unix(socket) => IncomingConnection::Unix(socket.accept().await?),
        })
    }
}

impl IncomingConnection {
    /// Returns the client's address, or `unix`.
    pub(crate) fn client(&self) -> String {
        match self {
            IncomingConnection::Plain(tcp) | IncomingConnection::Secure(tcp, _) => {
                tcp.peer_addr().map_or_else(|error| error.to_string(), |addr| addr.to_string())
            }
            IncomingConnection::Unix(_) => "unix".to_owned(),
        }
    }

    /// Returns whether the client runs on this host. Both ends count, because a service mesh passes
    /// on remote connections from a loopback address to the pod's.
    pub(crate) fn is_local(&self) -> bool {
        match self {
            IncomingConnection::Plain(tcp) | IncomingConnection::Secure(tcp, _) => {
                tcp.peer_addr().is_ok_and(is_loopback) && tcp.local_addr().is_ok_and(is_loopback)
            }
            IncomingConnection::Unix(_) => true,
        }
    }

    /// Performs the TLS handshake, if there is one.
    pub(crate) async fn handshake(self) -> Result<Established, AcceptError> {
        let stream: Connection = match self {
            IncomingConnection::Plain(stream) => Box::new(stream),
            IncomingConnection::Unix(stream) => Box::new(stream),
            IncomingConnection::Secure(stream, tls) => {
                let revocations = tls.watch_revocations();
                let (stream, name) = tls.accept(stream).await?;
                let revoked = revocations.until_revoked(&stream).map(|revoked| revoked.boxed());
                return Ok(Established { stream: Box::new(stream), name, revoked });
            }
        };
        Ok(Established { stream, name: None, revoked: None })
    }
}

async fn accept_tcp(listener: &TcpListener) -> io::Result<TcpStream> {
    let (stream, _) = listener.accept().await?;
    // Responses are small and complete. If this fails the peer is gone, which the first read
    // reports.
    let _ = stream.set_nodelay(true);
    let keepalive = socket2::TcpKeepalive::new().with_time(Duration::from_secs(60));
    let _ = socket2::SockRef::from(&stream).set_tcp_keepalive(&keepalive);
    Ok(stream)
}
