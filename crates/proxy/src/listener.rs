//! Accepts connections of an upstream, up to its limit.

pub(crate) mod accept;
mod http1;
mod http2;
pub(crate) mod services;
pub(crate) mod udp;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::FutureExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Semaphore;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use remora_lifecycle::{Shutdown, TaskContext};
use remora_model::limits;
use remora_telemetry::Tracer;

use crate::config::{Protocol, UpstreamConfig};
use crate::router::tcp;
use crate::transport::socket::Socket;
use crate::upstream::Upstream;
use accept::{Accepted, ListeningSocket};
use services::ServiceUpstreams;

/// The pause after an error of accept, which is nearly always a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The time for requests to end when the agent stops, before all connections are closed.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(1500);
/// The time for connection tasks to end after that. The agent waits for the sum of both times.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(400);

/// The wait for the first bytes of a refused client. A client of HTTP/2 sends them at once, so a
/// silent one counts as a client of HTTP/1.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(1);

const TOO_MANY_HEAD: &str = "HTTP/1.1 503 Service Unavailable\r\ncontent-type: text/plain\r\n\
    content-length: 40\r\nconnection: close\r\n\r\n";
const TOO_MANY_BODY: &str = "remora: too many connections, try later\n";

/// A listener and its current upstream. A reload may replace the upstream.
#[derive(Clone)]
pub(crate) struct Listener {
    pub upstream: Arc<ArcSwap<Upstream>>,
    /// The upstreams of all services, if each request names its own.
    pub services: Arc<ServiceUpstreams>,
    /// Begins when no more clients are accepted: when the agent stops, or when the config has no
    /// upstream at this address any more.
    pub closing: Shutdown,
    pub tracer: Tracer,
    refused: Arc<Semaphore>,
}

impl Listener {
    pub(crate) fn new(
        upstream: Arc<Upstream>,
        services: ServiceUpstreams,
        closing: Shutdown,
        tracer: Tracer,
    ) -> Listener {
        let refused = Arc::new(Semaphore::new(limits::PROXY_REFUSED));
        let upstream = Arc::new(ArcSwap::new(upstream));
        Listener { upstream, services: Arc::new(services), closing, tracer, refused }
    }

    /// Runs until the listener is closed and its last client has disconnected.
    pub(crate) async fn run(self, socket: ListeningSocket, context: TaskContext) {
        let mut clients = JoinSet::new();
        let mut sweep = interval(services::SWEEP_INTERVAL);
        sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                () = self.closing.begun() => break,
                Some(ended) = clients.join_next() => log_panic(&ended),
                _ = sweep.tick() => self.services.stop_idle(),
                accepted = socket.accept() => match accepted {
                    Ok(client) => self.serve_client(client, &mut clients, &context),
                    Err(error) => {
                        let service = &self.upstream.load().label;
                        tracing::warn!(%service, %error, "cannot accept");
                        sleep(ACCEPT_PAUSE).await;
                    }
                },
            }
        }
        // The kernel resets connections that are not yet accepted when the socket is closed.
        while let Some(Ok(client)) = socket.accept().now_or_never() {
            self.serve_client(client, &mut clients, &context);
        }
        drop(socket);
        let upstream = self.upstream.load_full();
        let mut ended = pin!(async {
            while let Some(ended) = clients.join_next().await {
                log_panic(&ended);
            }
        });
        tokio::select! {
            () = &mut ended => return,
            () = sleep(upstream.config.timeouts.drain) => {}
            () = async {
                context.shutdown.begun().await;
                sleep(SHUTDOWN_GRACE).await;
            } => {}
        }
        upstream.cutoff.begin();
        let _ = timeout(CLOSE_TIMEOUT, ended).await;
    }

    fn serve_client(&self, client: Accepted, clients: &mut JoinSet<()>, context: &TaskContext) {
        let upstream = self.upstream.load_full();
        if clients.len() >= upstream.config.connections {
            upstream.meter.refused.inc();
            upstream.meter.limited(upstream.now());
            self.refuse(upstream, client, context);
            return;
        }
        let open = upstream.meter.open();
        let listener = self.clone();
        // Large futures are boxed: the task would otherwise keep their size while it is idle.
        clients.spawn(async move {
            let most = upstream.config.timeouts.head;
            let prepared = Box::pin(timeout(most, client.prepare(&upstream.config))).await;
            let (stream, addr) = match prepared {
                Ok(Ok(prepared)) => prepared,
                Ok(Err(error)) => {
                    let service = &upstream.label;
                    tracing::warn!(%service, %error, "client rejected");
                    return;
                }
                Err(_) => return,
            };
            match upstream.config.protocol {
                Protocol::Tcp | Protocol::Udp => {
                    Box::pin(tcp::serve(&upstream, stream, &addr)).await
                }
                Protocol::Http => {
                    drop(upstream);
                    http1::serve(&listener, stream, addr).await;
                }
            }
            drop(open);
        });
    }

    /// Rejects a client with a reset, unless it can get an HTTP response cheaply: without a TLS
    /// handshake, and while not too many clients are being rejected at once.
    fn refuse(&self, upstream: Arc<Upstream>, client: Accepted, context: &TaskContext) {
        if upstream.config.protocol == Protocol::Http
            && client.tls.is_none()
            && let Ok(permit) = self.refused.clone().try_acquire_owned()
        {
            let shutdown = context.shutdown.clone();
            context.tasks.spawn("refused client", async move {
                let _ = shutdown.or(refuse_http(client, &upstream.config)).await;
                drop(permit);
            });
        } else {
            client.stream.reset_at_end();
        }
    }
}

/// Rejects a client of HTTP/2 with a reset, and one of HTTP/1 with 503. The latter's data is read
/// until it has received the response.
async fn refuse_http(client: Accepted, config: &UpstreamConfig) {
    let most = config.timeouts.head;
    let Ok(Ok((mut stream, _))) = timeout(most, client.prepare(config)).await else { return };
    let mut begin = [0_u8; 4];
    let _ = timeout(FIRST_BYTES_TIMEOUT, stream.read_exact(&mut begin)).await;
    let body = match &begin[..] {
        http2::PREFACE_BEGIN => return stream.reset_at_end(),
        b"HEAD" => "",
        _ => TOO_MANY_BODY,
    };
    let response = format!("{TOO_MANY_HEAD}{body}");
    if stream.write_all(response.as_bytes()).await.is_ok() {
        Socket::new(stream).close(most).await;
    }
}

fn log_panic(ended: &Result<(), JoinError>) {
    if let Err(error) = ended
        && error.is_panic()
    {
        tracing::error!(%error, "connection handler panicked");
    }
}
