//! Accepts connections of other agents and serves their calls.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::coop::unconstrained;
use tokio::time::{interval, sleep};

use remora_lifecycle::{Shutdown, Tasks, absorb_self_wakes};
use remora_model::limits;
use remora_net::{Connection, PeerListener};

use crate::auth::handshakes::HandshakeSlot;
use crate::auth::tls::{PeerTls, is_not_known_yet};
use crate::clock::ClockExchange;
use crate::frame::{self, Frame, Kind, OpenConnection, Reader, Writer};
use crate::stream::StreamSender;
use crate::{BareService, CloseHandler, Handler, NotHandled, PeerCaller, RpcChannel, Streamer};

/// The handler of a channel: for calls, for a stream, or for a connection without frames.
#[derive(Clone)]
pub enum Service {
    Calls(Handler),
    /// Calls, with a handler for the end of each connection.
    WatchedCalls(Handler, CloseHandler),
    Stream(Streamer),
    /// A connection without frames has no way to refuse a request that is already on its way. So
    /// it is refused at its hello while the function returns false.
    Bare(BareService, Arc<dyn Fn() -> bool + Send + Sync>),
}

/// Accepts connections of peers until the shutdown begins. Open streams are then closed. Callers
/// receive a `Leave`: calls that they have sent are answered, and later ones refused, for as long
/// as `limits::PEER_PARTING`.
pub fn serve(
    mut arrivals: Box<dyn PeerListener>,
    peer_tls: &PeerTls,
    services: BTreeMap<RpcChannel, Service>,
    tasks: &Tasks,
    shutdown: &Shutdown,
) {
    let (peer_tls, services) = (peer_tls.clone(), Arc::new(services));
    let (spawner, stop) = (tasks.clone(), shutdown.clone());
    let permits = Arc::new(Semaphore::new(limits::PEER_CONNECTIONS));
    tasks.spawn("peer accept", async move {
        let accept = async {
            loop {
                let Ok(permit) = permits.clone().acquire_owned().await else { return };
                let (stream, from) = match arrivals.accept().await {
                    Ok(accepted) => accepted,
                    Err(error) => {
                        // Usually the process is out of file descriptors: wait until some are
                        // closed.
                        tracing::warn!(%error, "cannot accept a connection from a peer");
                        sleep(limits::ACCEPT_PAUSE).await;
                        continue;
                    }
                };
                let handshake = peer_tls.handshake(from.ip());
                let (peer_tls, services, stop) = (peer_tls.clone(), services.clone(), stop.clone());
                let open = limits::PEER_CONNECTIONS - permits.available_permits();
                spawner.spawn("peer connection", async move {
                    connection(stream, &peer_tls, (from, open), (handshake, &services), &stop)
                        .await;
                    drop(permit);
                });
            }
        };
        stop.or(accept).await;
    });
}

/// `open` is the number of connections from all peers.
async fn connection(
    stream: Connection,
    peer_tls: &PeerTls,
    (from, open): (SocketAddr, usize),
    (handshake, services): (HandshakeSlot, &BTreeMap<RpcChannel, Service>),
    stop: &Shutdown,
) {
    let offers = |channel| match services.get(&channel) {
        Some(Service::Bare(_, is_open)) => is_open(),
        service => service.is_some(),
    };
    // Boxed, so that its memory is freed before the connection is served.
    let accepting = Box::pin(frame::accept(stream, peer_tls, from, offers));
    let Some(accepted) = stop.or(handshake.run(accepting)).await else { return };
    let Some(accepted) = accepted else {
        tracing::debug!(%from, "handshake evicted: too many at once");
        return;
    };
    let OpenConnection { caller, channel, guard, reader, writer, clock } = match accepted {
        Ok(accepted) => accepted,
        // A client that only checks whether the port is open sends nothing.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return,
        Err(error) if is_not_known_yet(&error) => {
            tracing::debug!(%from, %error, "peer does not accept this agent's certificate yet; it will reconnect");
            return;
        }
        Err(error) => {
            if peer_tls.is_new(from.ip(), &error) {
                tracing::warn!(%from, %error, "connection to the agents' port rejected");
            }
            return;
        }
    };
    let is_edge = caller.peer.is_some_and(|peer| peer.role == remora_model::Role::Edge);
    if is_edge && !remora_lifecycle::memory::budget().admits_edge(open) {
        // It continues with another source.
        tracing::debug!(%from, "no memory for further edges");
        return;
    }
    // Connections without a certificate have few permits, and each holds its own until it ends.
    let unauthenticated_permit =
        caller.peer.is_none().then(|| peer_tls.admit_unauthenticated(from.ip()));
    if let Some(None) = unauthenticated_permit {
        tracing::debug!(%from, "too many connections without a certificate");
        return;
    }
    let served = async {
        match services.get(&channel) {
            Some(Service::Calls(handler) | Service::WatchedCalls(handler, _)) => {
                let answering = pin!(answer_calls(caller, reader, writer, handler, stop, &clock));
                absorb_self_wakes(answering).await
            }
            Some(Service::Stream(streamer)) => {
                let pushed = push_stream(caller, reader, writer, streamer);
                stop.or(pushed).await.unwrap_or(Ok(()))
            }
            Some(Service::Bare(service, _)) => {
                service(caller, frame::bare(reader, writer)).await;
                Ok(())
            }
            None => Ok(()),
        }
    };
    let grace_period = async {
        stop.begun().await;
        sleep(limits::PEER_SHUTDOWN).await;
    };
    let ended = tokio::select! {
        ended = served => ended,
        error = guard.revoked() => Err(error),
        () = grace_period => Ok(()),
        () = admission_timeout(&caller) => Ok(()),
    };
    match ended {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            if peer_tls.is_new(from.ip(), &error) {
                tracing::warn!(%from, purpose = ?channel, %error, "malformed message from a peer: connection closed");
            }
        }
        Err(error) => tracing::debug!(%from, purpose = ?channel, %error, "peer connection broke"),
        Ok(()) => {}
    }
    if let Some(Service::WatchedCalls(_, closed)) = services.get(&channel) {
        stop.or(closed(caller)).await;
    }
}

/// Waits until a peer without a certificate has been connected for as long as it may.
async fn admission_timeout(caller: &PeerCaller) {
    match caller.peer {
        Some(_) => pending().await,
        None => sleep(limits::PEER_UNAUTHENTICATED_TIMEOUT).await,
    }
}

async fn answer_calls(
    caller: PeerCaller,
    reader: Reader,
    writer: Writer,
    handler: &Handler,
    stop: &Shutdown,
    clock: &ClockExchange,
) -> io::Result<()> {
    // The calls in flight bound this channel: each call has a permit until its answer is written. A
    // peer without a certificate has one call in flight at a time.
    let most = if caller.peer.is_some() { limits::PEER_IN_FLIGHT } else { 1 };
    let permits = Arc::new(Semaphore::new(most));
    let (answers, queue) = mpsc::unbounded_channel();
    // Once this agent stops, the caller closes the connection: a call in flight to a closed
    // connection would be lost.
    tokio::select! {
        ended = handle_calls(caller, reader, (handler, stop), &permits, answers, clock) => ended,
        ended = write_answers(writer, queue, stop, clock.clone()) => ended,
    }
}

struct Answer {
    frame: Frame,
    _permit: OwnedSemaphorePermit,
}

async fn handle_calls(
    caller: PeerCaller,
    mut reader: Reader,
    (handler, stop): (&Handler, &Shutdown),
    permits: &Arc<Semaphore>,
    answers: mpsc::UnboundedSender<Answer>,
    clock: &ClockExchange,
) -> io::Result<()> {
    let mut running = FuturesUnordered::new();
    // Bytes of the requests in progress: several large ones must not pile up.
    let mut bytes = 0;
    loop {
        let (full, heavy) = (permits.available_permits() == 0, bytes >= limits::PEER_FRAME);
        let frame = tokio::select! {
            Some((length, answer)) = running.next(), if !running.is_empty() => {
                bytes -= length;
                let _ = answers.send(answer);
                continue;
            }
            frame = reader.next(), if !full && !heavy => frame?,
            // An answer releases its permit once it is written.
            permit = permits.acquire(), if full => {
                drop(permit);
                continue;
            }
        };
        let Some(frame) = frame else { return Ok(()) };
        match frame.kind {
            Kind::Ping => {
                clock.record(&frame);
                continue;
            }
            Kind::Request => {}
            kind => return Err(io::Error::new(io::ErrorKind::InvalidData, format!("{kind:?}"))),
        }
        let Ok(permit) = permits.clone().acquire_owned().await else { return Ok(()) };
        let (id, length) = (frame.id, frame.body.len());
        if stop.has_begun() {
            let refused = Err(NotHandled("the agent is stopping".to_owned()));
            let _ = answers.send(Answer { frame: answer(id, refused), _permit: permit });
            continue;
        }
        let mut handled = handler(caller, frame.body);
        // Calls must start in order. `unconstrained`, because a task that has used up tokio's
        // budget would get a pending result at its next operation, and this call would start after
        // later ones.
        match futures::poll!(unconstrained(&mut handled)) {
            Poll::Ready(result) => {
                let _ = answers.send(Answer { frame: answer(id, result), _permit: permit });
            }
            Poll::Pending => {
                bytes += length;
                running.push(async move {
                    let frame = answer(id, handled.await);
                    (length, Answer { frame, _permit: permit })
                });
            }
        }
    }
}

fn answer(id: u64, result: Result<Bytes, NotHandled>) -> Frame {
    match result {
        Ok(body) if frame::fits(&body) => Frame::new(Kind::Answer, id, body),
        Ok(body) => {
            // The call was handled, so it must not be reported as refused. The caller gets an empty
            // answer.
            tracing::error!(bytes = body.len(), "response to a peer is too long");
            Frame::new(Kind::Answer, id, Bytes::new())
        }
        Err(NotHandled(why)) => Frame::new(Kind::Refused, id, why.into()),
    }
}

async fn write_answers(
    mut writer: Writer,
    mut queue: mpsc::UnboundedReceiver<Answer>,
    stop: &Shutdown,
    mut clock: ClockExchange,
) -> io::Result<()> {
    const BATCH: usize = 256;
    let mut batch = Vec::new();
    let mut ping = interval(frame::PING);
    let mut left = false;
    loop {
        tokio::select! {
            () = stop.begun(), if !left => {
                left = true;
                writer.put(&Frame::new(Kind::Leave, 0, Bytes::new())).await?;
            }
            taken = queue.recv_many(&mut batch, BATCH) => if taken == 0 {
                return Ok(());
            },
            _ = ping.tick() => writer.put(&Frame::new(Kind::Ping, 0, Bytes::new())).await?,
        }
        for answer in &batch {
            writer.put(&answer.frame).await?;
        }
        clock.put_if_due(&mut writer).await?;
        writer.flush().await?;
        batch.clear();
        ping.reset();
    }
}

async fn push_stream(
    caller: PeerCaller,
    mut reader: Reader,
    writer: Writer,
    streamer: &Streamer,
) -> io::Result<()> {
    let Some(first) = reader.next().await? else { return Ok(()) };
    if first.kind != Kind::Request {
        return Err(io::ErrorKind::InvalidData.into());
    }
    streamer(caller, first.body, StreamSender::new(writer)).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use remora_model::{NodeId, Role};

    use super::*;
    use crate::Peer;

    #[tokio::test(start_paused = true)]
    async fn unauthenticated_connections_time_out() {
        let stays = async |peer, time| {
            let caller = PeerCaller { peer, addr: ([127, 0, 0, 1], 1).into(), binding: [0; 32] };
            tokio::time::timeout(time, admission_timeout(&caller)).await.is_err()
        };
        assert!(stays(None, limits::JOIN_TIMEOUT).await);
        assert!(!stays(None, limits::JOIN_TIMEOUT * 2).await);
        let member = Some(Peer { id: NodeId(1), role: Role::Edge });
        assert!(stays(member, limits::JOIN_TIMEOUT * 100).await);
    }
}
