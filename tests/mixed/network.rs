//! The network between the two agents of this test: pipes in memory, so that the clock can pause.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::io::duplex;
use tokio::sync::mpsc;

use remora_net::{BindError, Connection, PeerListener, PeerNetwork, ResolveError};

/// Bytes in flight that the receiver has not read yet.
const WINDOW: usize = 64 << 10;

type Incoming = (Connection, SocketAddr);

/// A network in memory.
#[derive(Clone, Default)]
pub struct Pipes {
    listeners: Arc<Mutex<BTreeMap<SocketAddr, mpsc::UnboundedSender<Incoming>>>>,
    is_cut: Option<Arc<dyn Fn() -> bool + Send + Sync>>,
}

impl Pipes {
    /// Returns the same network for an agent whose new connections are refused while `is_cut`.
    pub fn cut_when(&self, is_cut: impl Fn() -> bool + Send + Sync + 'static) -> Pipes {
        Pipes { is_cut: Some(Arc::new(is_cut)), ..self.clone() }
    }
}

struct Listener {
    addr: SocketAddr,
    queue: mpsc::UnboundedReceiver<Incoming>,
}

impl PeerNetwork for Pipes {
    fn connect(&self, to: SocketAddr) -> BoxFuture<'static, io::Result<Connection>> {
        let (near, far) = duplex(WINDOW);
        let arriving: Incoming = (Box::new(far), SocketAddr::from(([127, 0, 0, 1], 1)));
        let is_cut = self.is_cut.as_ref().is_some_and(|is_cut| is_cut());
        let listener = self.listeners.lock().unwrap().get(&to).filter(|_| !is_cut).cloned();
        let is_sent = listener.is_some_and(|queue| queue.send(arriving).is_ok());
        let connected = match is_sent {
            true => Ok(Box::new(near) as Connection),
            false => Err(io::ErrorKind::ConnectionRefused.into()),
        };
        async move { connected }.boxed()
    }

    fn listen(&self, _: &str, addr: SocketAddr) -> Result<Box<dyn PeerListener>, BindError> {
        let (sender, queue) = mpsc::unbounded_channel();
        self.listeners.lock().unwrap().insert(addr, sender);
        Ok(Box::new(Listener { addr, queue }))
    }

    fn resolve(&self, name: &str) -> BoxFuture<'static, Result<Vec<SocketAddr>, ResolveError>> {
        let addr = name.parse().unwrap();
        async move { Ok(vec![addr]) }.boxed()
    }
}

impl PeerListener for Listener {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.addr)
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>> {
        async move { self.queue.recv().await.ok_or_else(|| io::ErrorKind::NotConnected.into()) }
            .boxed()
    }
}
