//! DNS over TCP.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use remora_cluster::OwnToken;
use remora_lifecycle::{Backoff, Shutdown, TaskContext};
use remora_model::limits;
use remora_net::{SourceLimit, SourcePermit, is_loopback};

use super::forward::ClientQuery;
use super::responder::{Channel, Responder, ResponseKind};
use super::{DnsContext, or_stopped};

/// How long a stopping agent still reads queries. A client sends its first right after it connects.
const LAST_QUERY_GRACE: Duration = Duration::from_millis(50);

/// State shared by all connections of a listener.
struct TcpConnections {
    front: DnsContext,
    answering: Mutex<(Responder, SmallRng)>,
    /// Open connections by source.
    sources: SourceLimit,
}

pub async fn serve(front: DnsContext, listener: TcpListener, context: TaskContext) {
    let responder = Responder::new(front.zone.clone());
    let rng = SmallRng::seed_from_u64(rand::random());
    let answering = Mutex::new((responder, rng));
    let sources = SourceLimit::new(limits::DNS_CONNECTIONS);
    let shared = Arc::new(TcpConnections { front, answering, sources });
    let connections = Arc::new(Semaphore::new(limits::DNS_CONNECTIONS));
    let mut backoff = Backoff::new(limits::ACCEPT_RETRY.0, limits::ACCEPT_RETRY.1);
    loop {
        let accepted = context.shutdown.or(async {
            // When all slots are taken, a new connection waits for one. Idle connections are closed
            // and free theirs.
            let permit = connections.clone().acquire_owned().await;
            (permit, listener.accept().await)
        });
        let Some((Ok(permit), accepted)) = accepted.await else { return };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "dns: cannot accept a connection");
                sleep(backoff.next_delay()).await;
                continue;
            }
        };
        backoff.reset();
        let Some(slot) = ConnectionSlot::take(&shared, from) else {
            shared.front.counts.limited.inc();
            continue;
        };
        let shutdown = context.shutdown.clone();
        context.tasks.spawn("dns connection", async move {
            let serving = slot.shared.serve_connection(stream, from, &shutdown);
            if let Some(Err(error)) = or_stopped(&shutdown, serving).await {
                tracing::debug!(%error, "dns: connection failed");
            }
            drop((slot, permit));
        });
    }
}

/// An open connection, counted in the metrics and for its source.
struct ConnectionSlot {
    shared: Arc<TcpConnections>,
    _permit: SourcePermit,
}

impl ConnectionSlot {
    /// Returns none if this source has too many connections. Loopback may have them all.
    fn take(shared: &Arc<TcpConnections>, from: SocketAddr) -> Option<ConnectionSlot> {
        let most = if is_loopback(from) { usize::MAX } else { limits::DNS_CONNECTIONS_PER_SOURCE };
        let permit = shared.sources.acquire(from.ip(), most)?;
        shared.front.counts.connections.inc();
        Some(ConnectionSlot { shared: shared.clone(), _permit: permit })
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.shared.front.counts.connections.dec();
    }
}

type Reader = BufReader<OwnedReadHalf>;
type Writer = BufWriter<OwnedWriteHalf>;
/// Answers to this connection for which other servers are asked.
type ForwardedAnswers<'d> = FuturesUnordered<BoxFuture<'d, Vec<u8>>>;

impl TcpConnections {
    /// Answers names of ours in the order of the queries, and forwarded ones when the response
    /// arrives (RFC 7766, 6.2.1.1). A slow server delays no other answer.
    async fn serve_connection(
        &self,
        stream: TcpStream,
        from: SocketAddr,
        shutdown: &Shutdown,
    ) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let (reader, writer) = stream.into_split();
        let mut writer = BufWriter::new(writer);
        let mut forwarded = ForwardedAnswers::new();
        let mut reading = Box::pin(read_message(BufReader::new(reader)));
        let mut closing = pin!(shutdown.begun().then(|()| sleep(LAST_QUERY_GRACE)));
        loop {
            let room = forwarded.len() < limits::DNS_PIPELINE;
            tokio::select! {
                () = &mut closing => break,
                Some(answer) = forwarded.next(), if !forwarded.is_empty() => {
                    write(&mut writer, &answer).await?;
                    flush(&mut writer).await?;
                }
                read = &mut reading, if room => {
                    let Some((reader, packet)) = read? else { break };
                    let (kind, ours) = loop {
                        match self.answer(&packet) {
                            Some(answer) => break answer,
                            None => self.front.started().await,
                        }
                    };
                    match kind {
                        ResponseKind::Silent => break,
                        ResponseKind::Answered { .. } => write(&mut writer, &ours).await?,
                        ResponseKind::Forward { .. } | ResponseKind::Outside { .. } => {
                            forwarded.push(Box::pin(async move {
                                let channel = Channel::Tcp;
                                let query = ClientQuery { packet: &packet, from, channel };
                                self.front.forward(kind, query, ours).await
                            }));
                        }
                    }
                    // Answers to queries that arrived together are sent together.
                    if !has_message(&reader) {
                        flush(&mut writer).await?;
                    }
                    reading.set(read_message(reader));
                }
            }
        }
        while let Some(answer) = forwarded.next().await {
            write(&mut writer, &answer).await?;
        }
        flush(&mut writer).await
    }

    /// Returns none if the query has to wait for the first catalog.
    fn answer(&self, packet: &[u8]) -> Option<(ResponseKind, Vec<u8>)> {
        let begun = Instant::now();
        let state = self.front.cluster.lookup_snapshot();
        let state_age = self.front.state_age(&state);
        let mut out = Vec::new();
        let mut answering = self.answering.lock();
        let (responder, rng) = &mut *answering;
        responder.set_caller(&state, || self.front.cluster.own_token_caller(OwnToken::Dns));
        let kind = responder.answer(packet, state_age, Channel::Tcp, rng, &mut out);
        if self.front.must_wait(kind, state_age) {
            return None;
        }
        self.front.counts.count(kind);
        self.front.counts.responses.observe(begun.elapsed().as_secs_f64());
        Some((kind, out))
    }
}

/// Returns none if the client has closed the connection, or didn't send a whole query in time.
async fn read_message(mut reader: Reader) -> io::Result<Option<(Reader, Vec<u8>)>> {
    let read = async {
        let len = usize::from(reader.read_u16().await?);
        if len > limits::DNS_QUERY {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the query is too long"));
        }
        let mut packet = vec![0; len];
        reader.read_exact(&mut packet).await?;
        Ok(packet)
    };
    match timeout(limits::DNS_IDLE, read).await {
        Ok(Ok(packet)) => Ok(Some((reader, packet))),
        Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        Ok(Err(error)) => Err(error),
        Err(_) => Ok(None),
    }
}

/// Returns whether a whole query is in the buffer.
fn has_message(reader: &Reader) -> bool {
    match reader.buffer() {
        [high, low, rest @ ..] => rest.len() >= usize::from(u16::from_be_bytes([*high, *low])),
        _ => false,
    }
}

async fn write(writer: &mut Writer, answer: &[u8]) -> io::Result<()> {
    let len = u16::try_from(answer.len()).map_err(io::Error::other)?;
    let written = async {
        writer.write_u16(len).await?;
        writer.write_all(answer).await
    };
    timeout(limits::DNS_IDLE, written).await?
}

async fn flush(writer: &mut Writer) -> io::Result<()> {
    timeout(limits::DNS_IDLE, writer.flush()).await?
}
