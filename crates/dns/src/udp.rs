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

use super::forward::ClientQuery;
use super::rate_limit::RateLimit;
use super::responder::{Channel, Responder, ResponseKind, StateAge};
use super::udp_recv_batch::{ReceivedDatagram, RecvBatch};
use super::udp_send_batch::{self, Datagram, SendBatch};
use super::{DnsContext, or_stopped};

/// The largest UDP payload of an answer on loopback, as in Consul.
const MAX_LOOPBACK_PAYLOAD: usize = 65_467;
/// Largest UDP payload that passes the internet without fragments (DNS flag day 2020).
const MAX_REMOTE_PAYLOAD: usize = 1232;

/// Batches that a worker answers before it yields: some milliseconds.
const BATCHES: usize = 16;
/// Queries of one worker that wait for the first catalog. Further ones get SERVFAIL.
const MAX_WAITING: usize = 1024;

struct Worker {
    front: Arc<DnsContext>,
    context: TaskContext,
    socket: Arc<UdpSocket>,
    responder: Responder,
    rng: SmallRng,
    rate_limit: RateLimit,
    responses: SendBatch,
    started: Instant,
    waiting: Vec<(Vec<u8>, ReceivedDatagram, Channel)>,
}

pub async fn serve(front: DnsContext, socket: UdpSocket, context: TaskContext) {
    let mut batch = match RecvBatch::new(&socket) {
        Ok(batch) => batch,
        Err(error) => return tracing::error!(%error, "dns: socket failed"),
    };
    let mut worker = Worker {
        responder: Responder::new(front.zone.clone()),
        rate_limit: RateLimit::new(front.rate_limit, rand::random()),
        front: Arc::new(front),
        context: context.clone(),
        responses: SendBatch::new(&socket),
        socket: Arc::new(socket),
        rng: SmallRng::seed_from_u64(rand::random()),
        started: Instant::now(),
        waiting: Vec::new(),
    };
    loop {
        let ready = tokio::select! {
            biased;
            () = context.shutdown.begun() => return,
            () = worker.front.started(), if !worker.waiting.is_empty() => {
                worker.answer_waiting();
                continue;
            }
            ready = worker.socket.readable() => ready,
        };
        match ready.and_then(|()| worker.answer_batches(&mut batch)) {
            Ok(()) => tokio::task::yield_now().await,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            // Errors of the socket itself are temporary, such as ICMP errors of an unreachable
            // client.
            Err(error) => tracing::debug!(%error, "dns: cannot receive datagrams"),
        }
    }
}

impl Worker {
    /// Answers batches until other tasks should run. Returns `WouldBlock` once the socket is empty.
    fn answer_batches(&mut self, batch: &mut RecvBatch) -> io::Result<()> {
        for _ in 0..BATCHES {
            batch.receive(&self.socket)?;
            self.answer_batch(batch);
        }
        Ok(())
    }

    fn answer_waiting(&mut self) {
        let state = self.front.cluster.lookup_snapshot();
        let state_age = self.front.state_age(&state);
        self.responder.set_caller(&state, || self.front.cluster.own_token_caller(OwnToken::Dns));
        for (packet, datagram, channel) in std::mem::take(&mut self.waiting) {
            self.answer(&packet, datagram, channel, state_age);
            self.responses.send(&self.socket);
        }
    }

    /// Answers a batch of queries from one state.
    fn answer_batch(&mut self, batch: &RecvBatch) {
        let state = self.front.cluster.lookup_snapshot();
        let state_age = self.front.state_age(&state);
        self.responder.set_caller(&state, || self.front.cluster.own_token_caller(OwnToken::Dns));
        let now = self.started.elapsed();
        for (datagram, packet) in batch.datagrams() {
            let local = is_loopback(datagram.from);
            if local || self.rate_limit.admit(datagram.from.ip(), now) {
                let most = if local { MAX_LOOPBACK_PAYLOAD } else { MAX_REMOTE_PAYLOAD };
                self.answer(packet, datagram, Channel::Udp { most }, state_age);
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
    ) {
        let out = self.responses.buffer();
        let kind = self.responder.answer(packet, state_age, channel, &mut self.rng, out);
        if self.front.must_wait(kind, state_age) && self.waiting.len() < MAX_WAITING {
            return self.waiting.push((packet.to_vec(), datagram, channel));
        }
        self.front.counts.count(kind);
        match kind {
            ResponseKind::Silent => {}
            ResponseKind::Answered { .. } => self.responses.queue(datagram.from, datagram.to),
            ResponseKind::Forward { .. } | ResponseKind::Outside { .. } => {
                // In a separate task, so that names of ours never wait for it.
                let (front, socket) = (self.front.clone(), self.socket.clone());
                let (packet, shutdown) = (packet.to_vec(), self.context.shutdown.clone());
                let ours = self.responses.buffer().clone();
                self.context.tasks.spawn("dns forward", async move {
                    let asked = ClientQuery { packet: &packet, from: datagram.from, channel };
                    if let Some(bytes) =
                        or_stopped(&shutdown, front.forward(kind, asked, ours)).await
                    {
                        let response = Datagram { to: datagram.from, from: datagram.to, bytes };
                        udp_send_batch::send(&socket, &[&response]);
                    }
                });
            }
        }
    }
}
