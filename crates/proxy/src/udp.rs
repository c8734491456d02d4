//! Forwards datagrams. Those of one client go to the same instance until both are silent for a
//! while.

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use tokio::net::UdpSocket;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::task::JoinSet;

use remora_model::Endpoint;

use super::connect::addresses;
use super::hash_key;
use super::idle_timeout::{IdleTimeout, Timer};
use super::listener::Listener;
use super::retry::Repeatable;
use super::upstream::{Preference, Upstream};

/// The largest datagram, in bytes.
const MAX_DATAGRAM: usize = 65_535;
/// Maximum number of queued datagrams per client. More are dropped, as the network would do.
const QUEUE_LEN: usize = 64;

/// A client, and the instance that its datagrams go to.
struct Session {
    upstream: Arc<Upstream>,
    client: SocketAddr,
    /// The socket of the listener, through which responses go back.
    listener: Arc<UdpSocket>,
    datagrams: Receiver<Vec<u8>>,
}

/// Runs until the listener is closed.
pub(super) async fn run(listener: Listener, socket: UdpSocket) {
    let socket = Arc::new(socket);
    let mut clients: HashMap<SocketAddr, Sender<Vec<u8>>> = HashMap::new();
    let mut sessions = JoinSet::new();
    let mut datagram = vec![0; MAX_DATAGRAM];
    loop {
        let received = tokio::select! {
            () = listener.closing.begun() => return,
            Some(_) = sessions.join_next() => {
                clients.retain(|_, session| !session.is_closed());
                continue;
            }
            received = socket.recv_from(&mut datagram) => received,
        };
        // An error concerns an earlier response whose client has closed its socket.
        let Ok((length, client)) = received else { continue };
        let mut datagram = datagram.get(..length).unwrap_or_default().to_vec();
        if let Some(session) = clients.get(&client) {
            match session.try_send(datagram) {
                Ok(()) | Err(TrySendError::Full(_)) => continue,
                Err(TrySendError::Closed(unsent)) => datagram = unsent,
            }
        }
        let upstream = listener.upstream.load_full();
        if sessions.len() >= upstream.config.connections {
            upstream.meter.refused.inc();
            continue;
        }
        let (sender, datagrams) = mpsc::channel(QUEUE_LEN);
        // The channel is new, so it has room.
        let _ = sender.try_send(datagram);
        clients.insert(client, sender);
        let session = Session { upstream, client, listener: socket.clone(), datagrams };
        sessions.spawn(session.run());
    }
}

impl Session {
    async fn run(mut self) {
        let upstream = self.upstream.clone();
        let _open = upstream.meter.open();
        upstream.settled().await;
        let key = Some(hash_key::source(self.client.ip(), &upstream.via));
        let preference = Preference { key, repeatable: Repeatable::Safe };
        let (service, client) = (&upstream.label, self.client);
        let picked = match upstream.pick(&[], preference).await {
            Ok(Some(picked)) => picked,
            Ok(None) => return,
            Err(failure) => {
                tracing::debug!(%service, %client, %failure, "datagrams dropped");
                return;
            }
        };
        let target = &picked.target;
        let activity = IdleTimeout::new();
        let mut timer = Timer::new();
        tokio::select! {
            Err(error) = self.forward(&target.endpoint, &activity) => {
                tracing::debug!(%service, instance = target.address(), %error, "datagrams dropped");
                upstream.record_unreachable(target, &error.to_string());
            }
            () = timer.past(|| activity.touched() + upstream.config.timeouts.idle) => {}
            // The next datagram goes to another instance. The protocol has no connection to lose.
            () = target.removed.begun() => {}
            () = upstream.cutoff.begun() => {}
        }
    }

    /// Forwards datagrams in both directions until the instance cannot be reached.
    async fn forward(&mut self, endpoint: &Endpoint, activity: &IdleTimeout) -> io::Result<()> {
        let instance = connect(endpoint).await?;
        let mut response = vec![0; MAX_DATAGRAM];
        loop {
            tokio::select! {
                datagram = self.datagrams.recv() => {
                    // The listener keeps the other end for as long as this session runs.
                    let Some(datagram) = datagram else { return Ok(()) };
                    instance.send(&datagram).await?;
                }
                received = instance.recv(&mut response) => {
                    let response = response.get(..received?).unwrap_or_default();
                    // The client may have closed its socket, which is no fault of the instance.
                    let _ = self.listener.send_to(response, self.client).await;
                }
            }
            activity.touch();
        }
    }
}

/// Returns a socket for one client, which receives from the instance only.
async fn connect(endpoint: &Endpoint) -> io::Result<UdpSocket> {
    if endpoint.socket.is_some() {
        return Err(io::Error::other("it listens on a unix socket, which takes no datagrams"));
    }
    let addr = addresses(endpoint).await.map_err(io::Error::other)?.into_iter().next();
    let addr = addr.ok_or_else(|| io::Error::other("its host has no address"))?;
    let any = match addr {
        SocketAddr::V4(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
        SocketAddr::V6(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
    };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(addr).await?;
    Ok(socket)
}
