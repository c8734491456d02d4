//! DNS over UDP: one task per worker and address.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::net::UdpSocket;

use remora_cluster::OwnToken;
use remora_lifecycle::TaskContext;
use remora_net::is_loopback;

use super::DnsContext;
use super::forward::ClientQuery;
use super::rate_limit::RateLimit;
use super::responder::{Channel, Responder, ResponseKind, StateAge};
use super::udp_recv_batch::{ReceivedDatagram, RecvBatch};
use super::udp_send_batch::{self, Datagram, SendBatch};

/// The largest UDP payload of an answer on loopback, as in Consul.
const MAX_LOOPBACK_PAYLOAD: usize = 65_467;
/// Largest UDP payload that passes the internet without fragments (DNS flag day 2020).
const MAX_REMOTE_PAYLOAD: usize = 1232;

/// Batches that a worker answers before it yields: some milliseconds.
const BATCHES: usize = 16;

struct Worker {
    front: DnsContext,
    socket: Arc<UdpSocket>,
    responder: Responder,
    rng: SmallRng,
    rate_limit: RateLimit,
    responses: SendBatch,
    started: Instant,
}

pub async fn serve(front: DnsContext, socket: UdpSocket, context: TaskContext) {
    let mut batch = match RecvBatch::new(&socket) {
        Ok(batch) => batch,
        Err(error) => return tracing::error!(%error, "dns: socket failed"),
    };
    let mut worker = Worker {
        responder: Responder::new(front.zone.clone()),
        rate_limit: RateLimit::new(front.rate_limit, rand::random()),
        front,
        responses: SendBatch::new(&socket),
        socket: Arc::new(socket),
        rng: SmallRng::seed_from_u64(rand::random()),
        started: Instant::now(),
    };
    while let Some(ready) = context.shutdown.or(worker.socket.readable()).await {
        match ready.and_then(|()| worker.answer_batches(&mut batch, &context)) {
            Ok(Backlog::Nothing) => {}
            Ok(Backlog::MaybePending) => tokio::task::yield_now().await,
            // Errors of the socket itself are temporary, such as ICMP errors of an unreachable
            // client.
            Err(error) => tracing::debug!(%error, "dns: cannot receive datagrams"),
        }
    }
}

/// The state of the socket's receive queue when a worker stops reading.
#[derive(PartialEq, Eq)]
enum Backlog {
    Nothing,
    MaybePending,
}

impl Worker {
    /// Answers batches until the socket is empty or other tasks should run.
    fn answer_batches(
        &mut self,
        batch: &mut RecvBatch,
        context: &TaskContext,
    ) -> io::Result<Backlog> {
        for _ in 0..BATCHES {
            match batch.receive(&self.socket) {
                Ok(count) => self.answer_batch(batch, count, context),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Ok(Backlog::Nothing);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(Backlog::MaybePending)
    }

    /// Answers a batch of queries from one state.
    fn answer_batch(&mut self, batch: &RecvBatch, count: usize, context: &TaskContext) {
        let state = self.front.cluster.snapshot();
        let state_age = self.front.state_age(&state);
        self.responder.set_caller(&state, || self.front.cluster.own_token_caller(OwnToken::Dns));
        let now = self.started.elapsed();
        for (datagram, packet) in (0..count).filter_map(|nth| batch.get(nth)) {
            let local = is_loopback(datagram.from);
            if local || self.rate_limit.admit(datagram.from.ip(), now) {
                let most = if local { MAX_LOOPBACK_PAYLOAD } else { MAX_REMOTE_PAYLOAD };
                self.answer(packet, datagram, Channel::Udp { most }, state_age, context);
            } else {
                self.front.counts.limited.inc();
                if Responder::write_truncated(packet, self.responses.buffer()) {
                    self.responses.queue(datagram.from, datagram.to);
                }
            }
        }
        self.responses.send(&self.socket);
        let taken = self.started.elapsed().saturating_sub(now);
        self.front.counts.responses.observe(taken.as_secs_f64());
    }

    fn answer(
        &mut self,
        packet: &[u8],
        datagram: ReceivedDatagram,
        channel: Channel,
        state_age: StateAge<'_>,
        context: &TaskContext,
    ) {
        let out = self.responses.buffer();
        let kind = self.responder.answer(packet, state_age, channel, &mut self.rng, out);
        self.front.counts.count(kind);
        match kind {
            ResponseKind::Silent => {}
            ResponseKind::Answered { .. } => self.responses.queue(datagram.from, datagram.to),
            ResponseKind::Forward { .. } => self.forward(packet, datagram, channel, true, context),
            ResponseKind::Outside { .. } => self.forward(packet, datagram, channel, false, context),
        }
    }

    /// Forwards the query in a separate task, so that names of ours never wait for it.
    fn forward(
        &mut self,
        packet: &[u8],
        datagram: ReceivedDatagram,
        channel: Channel,
        foreign: bool,
        context: &TaskContext,
    ) {
        let (forwarder, socket) = (self.front.forwarder.clone(), self.socket.clone());
        let (packet, shutdown) = (packet.to_vec(), context.shutdown.clone());
        let (ours, forwards) =
            (self.responses.buffer().clone(), self.front.counts.forwards.clone());
        context.tasks.spawn("dns forward", async move {
            let asked = ClientQuery { packet: &packet, from: datagram.from, channel };
            let answer = async {
                let begun = Instant::now();
                let answer = match foreign {
                    true => forwarder.forward(asked, ours).await,
                    false => forwarder.complete(asked, ours).await,
                };
                forwards.observe(begun.elapsed().as_secs_f64());
                answer
            };
            if let Some(bytes) = shutdown.or(answer).await {
                udp_send_batch::send(
                    &socket,
                    &[&Datagram { to: datagram.from, from: datagram.to, bytes }],
                );
            }
        });
    }
}
