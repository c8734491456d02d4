//! An HTTP/2 connection to an instance, which requests share. A task of its own opens and runs it,
//! so that a cancelled request interrupts neither.

mod keepalive;
mod traffic;

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use h2::client::{self, ResponseFuture, SendRequest};
use h2::{Ping, PingPong, SendStream};
use parking_lot::Mutex;
use socket2::{SockRef, Socket};
use tokio::sync::SetOnce;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tokio_util::io::InspectReader;

use remora_http::{Http2Limits, batch_writes};

use super::Upstream;
use super::endpoint::EndpointTarget;
use super::route::Route;
use super::versions::Versions;
use crate::message::Break;
use crate::policy::Outcome;
use crate::transport::connect::{Alpn, ClientAddr, ConnectError};
use crate::transport::dark_host::{HostWatch, retransmissions};
use crate::transport::stream::Stream;
use keepalive::{Action, Keepalive, TICK};
use traffic::{FrameCounter, Traffic};

/// Most requests at a time on one connection. An instance may allow fewer.
const MAX_STREAMS: usize = 100;
const NO_ANSWER: &str = "it does not answer HTTP/2 pings";

pub(crate) struct Http2Connection {
    sender: SetOnce<Result<SendRequest<Bytes>, Opening>>,
    traffic: Arc<Traffic>,
    /// The number of requests when the pool last looked, and since when it is unchanged.
    last_use: Mutex<(u64, Instant)>,
}

/// The result of opening a connection.
#[derive(Clone)]
pub(crate) enum Opening {
    Ready,
    /// The instance supports only HTTP/1.
    NotHttp2,
    Failed(ConnectError),
}

/// The right to one stream of a connection.
pub(crate) struct Lease {
    sender: SendRequest<Bytes>,
    traffic: Arc<Traffic>,
}

impl Lease {
    pub(crate) fn send(
        &mut self,
        head: http::Request<()>,
        is_end: bool,
        is_grpc: bool,
    ) -> Result<(ResponseFuture, SendStream<Bytes>), h2::Error> {
        self.traffic.requests.fetch_add(1, Ordering::Relaxed);
        self.traffic.has_grpc.fetch_or(is_grpc, Ordering::Relaxed);
        self.sender.send_request(head, is_end)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.traffic.open_streams.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Http2Connection {
    /// Starts to open a connection. Its task ends after the connection is dropped and its last
    /// stream has ended.
    pub(crate) fn open(route: Route<'_>, is_grpc: bool) -> Arc<Http2Connection> {
        let connection = Arc::new(Http2Connection {
            sender: SetOnce::new(),
            traffic: Arc::default(),
            last_use: Mutex::new((0, Instant::now())),
        });
        connection.traffic.has_grpc.store(is_grpc, Ordering::Relaxed);
        let opener = Opener {
            upstream: route.upstream.clone(),
            target: route.target.clone(),
            client: *route.client,
            traffic: connection.traffic.clone(),
            is_grpc,
        };
        let shared = connection.clone();
        tokio::spawn(async move {
            let (sender, driver) = match Box::pin(opener.open()).await {
                Ok((sender, driver)) => (Ok(sender), Some(driver)),
                Err(opening) => (Err(opening), None),
            };
            // Only this task sets it.
            let _ = shared.sender.set(sender);
            drop(shared);
            if let Some(mut driver) = driver {
                batch_writes(pin!(poll_fn(|cx| driver.poll(cx))), || true).await;
            }
        });
        connection
    }

    pub(crate) async fn opened(&self) -> Opening {
        self.sender.wait().await.as_ref().err().cloned().unwrap_or(Opening::Ready)
    }

    pub(crate) fn is_opening(&self) -> bool {
        !self.sender.initialized()
    }

    /// Returns a handle if the connection is open and takes new streams.
    fn sender(&self) -> Option<SendRequest<Bytes>> {
        let mut sender = self.sender.get()?.as_ref().ok()?.clone();
        let ready = sender.poll_ready(&mut Context::from_waker(Waker::noop()));
        (!matches!(ready, Poll::Ready(Err(_)))).then_some(sender)
    }

    pub(crate) fn is_closed(&self) -> bool {
        !self.is_opening() && self.sender().is_none()
    }

    /// Reserves a stream, if the connection has room for one.
    pub(crate) fn lease(&self) -> Option<Lease> {
        let streams = &self.traffic.open_streams;
        if streams.load(Ordering::Relaxed) >= MAX_STREAMS {
            return None;
        }
        let sender = self.sender()?;
        let max = sender.current_max_send_streams().clamp(1, MAX_STREAMS);
        let reserve = |open| (open < max).then_some(open + 1);
        streams.try_update(Ordering::Relaxed, Ordering::Relaxed, reserve).ok()?;
        Some(Lease { sender, traffic: self.traffic.clone() })
    }

    /// Returns whether earlier calls have found the connection unused for this long.
    pub(crate) fn is_unused(&self, time: Duration) -> bool {
        let sample = self.traffic.sample();
        let mut last_use = self.last_use.lock();
        if self.is_opening() || sample.has_streams || sample.requests != last_use.0 {
            *last_use = (sample.requests, Instant::now());
        }
        last_use.1.elapsed() >= time
    }
}

struct Opener {
    upstream: Arc<Upstream>,
    target: Arc<EndpointTarget>,
    client: ClientAddr,
    traffic: Arc<Traffic>,
    is_grpc: bool,
}

impl Opener {
    /// Connects, and waits for the instance's SETTINGS. Records what that shows about its versions.
    async fn open(self) -> Result<(SendRequest<Bytes>, Driver), Opening> {
        let opened = self.handshake().await;
        let has_answered = self.traffic.bytes.load(Ordering::Relaxed) > 0;
        let mut versions = self.target.versions.lock();
        match &opened {
            Ok(_) if matches!(*versions, Versions::Http2Only | Versions::Http2Assumed) => {}
            Ok(_) => *versions = Versions::Http2,
            Err(Opening::NotHttp2) if has_answered => *versions = Versions::Http1Only,
            Err(Opening::NotHttp2) => *versions = Versions::Http1Assumed,
            _ => {}
        }
        opened
    }

    async fn handshake(&self) -> Result<(SendRequest<Bytes>, Driver), Opening> {
        let Opener { upstream, target, client, traffic, is_grpc } = self;
        let stream = upstream.connect(target, client, Alpn::Http2OrHttp1).await;
        let stream = stream.map_err(Opening::Failed)?;
        let versions = *target.versions.lock();
        let is_known = matches!(versions, Versions::Http2 | Versions::Http2Only);
        let mut is_expected = is_known || (*is_grpc && versions != Versions::Http1Only);
        if let Stream::Tls(tls) = &stream {
            match tls.get_ref().1.alpn_protocol() {
                Some(b"h2") => is_expected = true,
                // A server without ALPN may still expect HTTP/2.
                None if is_expected => {}
                _ => return Err(Opening::NotHttp2),
            }
        }
        // An instance of HTTP/1 whose workers are busy answers late, which is no fault.
        if let Ok((sender, mut driver)) = Driver::start(stream, self, is_expected).await {
            let has_settings = poll_fn(|cx| {
                let poll = driver.poll(cx);
                let has_settings = traffic.has_settings.load(Ordering::Relaxed);
                if has_settings { Poll::Ready(true) } else { poll.map(|()| false) }
            });
            if has_settings.await {
                return Ok((sender, driver));
            }
        }
        if !is_expected || traffic.bytes.load(Ordering::Relaxed) > 0 {
            return Err(Opening::NotHttp2);
        }
        let reason = "it does not answer the preface of HTTP/2";
        if is_known {
            upstream.record_unreachable(target, reason);
        } else {
            upstream.record_no_response(target, Duration::ZERO, Outcome::Bad);
        }
        Err(Opening::Failed(ConnectError::unreachable(reason.to_owned())))
    }
}

/// Runs a connection, and probes the instance while it is silent.
struct Driver {
    /// None once the connection has ended.
    connection: Option<client::Connection<remora_net::Connection>>,
    /// A second descriptor of a TCP connection, because h2 hides the first.
    socket: Option<Socket>,
    host_watch: HostWatch,
    pings: Option<PingPong>,
    keepalive: Keepalive,
    ticks: Interval,
    traffic: Arc<Traffic>,
    /// Weak, because the target's pool keeps this connection open.
    upstream: Weak<Upstream>,
    target: Weak<EndpointTarget>,
}

impl Driver {
    async fn start(
        stream: Stream,
        opener: &Opener,
        is_expected: bool,
    ) -> Result<(SendRequest<Bytes>, Driver), Break> {
        let socket = stream.tcp().and_then(|stream| SockRef::from(stream).try_clone().ok());
        let mut counter = FrameCounter::new(opener.traffic.clone());
        let stream: remora_net::Connection =
            Box::new(InspectReader::new(stream, move |bytes: &[u8]| counter.received(bytes)));
        let (sender, mut connection) =
            Http2Limits::PROXY_INSTANCE.h2_client().handshake(stream).await?;
        let mut ticks = interval_at(Instant::now() + TICK, TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let driver = Driver {
            pings: connection.ping_pong(),
            connection: Some(connection),
            socket,
            host_watch: HostWatch::default(),
            keepalive: Keepalive::new(opener.upstream.config.timeouts.response, is_expected),
            ticks,
            traffic: opener.traffic.clone(),
            upstream: Arc::downgrade(&opener.upstream),
            target: Arc::downgrade(&opener.target),
        };
        Ok((sender, driver))
    }

    /// Returns once the connection has ended. Its open streams then fail.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while let Some(connection) = &mut self.connection {
            if Pin::new(connection).poll(cx).is_ready() {
                self.connection = None;
            } else if self.ticks.poll_tick(cx).is_pending() {
                return Poll::Pending;
            } else if let Some(action) = self.keepalive.tick(self.traffic.sample()) {
                self.act(action, cx);
            } else if self.keepalive.has_unanswered_request() {
                self.check_host();
            }
        }
        self.socket = None;
        Poll::Ready(())
    }

    /// Closes the connection if the instance's host has gone dark.
    fn check_host(&mut self) {
        if let Some(socket) = &self.socket
            && let Some((upstream, target)) = self.upstream.upgrade().zip(self.target.upgrade())
            && self
                .host_watch
                .is_dark(retransmissions(socket), || upstream.has_working_peer(&target))
        {
            // Otherwise the kernel would still deliver the requests after their failure.
            let _ = socket.set_linger(Some(Duration::ZERO));
            self.connection = None;
        }
    }

    fn act(&mut self, action: Action, cx: &mut Context<'_>) {
        let instance = self.upstream.upgrade().zip(self.target.upgrade());
        // Sending fails only while an earlier probe is unanswered, which then serves as this one.
        match (action, &mut self.pings, &mut self.connection, instance) {
            (Action::SendPing, Some(pings), ..) => {
                let _ = pings.poll_pong(cx);
                let _ = pings.send_ping(Ping::opaque());
            }
            (Action::SendSettings, _, Some(connection), _) => {
                let _ =
                    connection.set_initial_window_size(Http2Limits::PROXY_INSTANCE.stream_window);
            }
            (Action::Eject, .., Some((upstream, target))) => upstream.eject(&target, NO_ANSWER),
            (Action::Readmit, .., Some((upstream, target))) => {
                upstream.record_outcome(&target, Outcome::Open);
            }
            (Action::Close, _, connection, _) => *connection = None,
            _ => {}
        }
    }
}
