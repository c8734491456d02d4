//! Forwards datagrams. Those of one client go to the same instance, through a socket of their own,
//! until both are silent for a while.
//!
//! One task per listener sends the datagrams of all clients, in the order of their arrival. It
//! never waits for an instance: if a datagram cannot be sent at once, only its client waits. The
//! replies of each session have a task of their own.

mod queue;
mod search;
mod session;
mod session_table;
mod socket;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::net::UdpSocket;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, timeout_at};

use self::queue::{Datagram, Inbox, WaitingClients};
use self::search::{Route, Search};
use self::session::Session;
use self::session_table::{AttachError, SessionTable};
use self::socket::{DatagramSocket, Flow};
use super::Listener;
use crate::upstream::metrics::DropReason;

/// Sends, searches for an instance and waits for a socket that one datagram may cause in all.
const MAX_STEPS: u8 = 8;
/// The time in which a closed listener still forwards what it has received. It is short, because
/// the port cannot be bound again meanwhile.
const CLOSE_GRACE: Duration = Duration::from_millis(500);

/// What a waiting client waits for.
type Wait = BoxFuture<'static, (Flow, Wakeup)>;

enum Wakeup {
    /// The socket of the client's session has room again.
    Writable,
    Searched(Result<Box<Route>, DropReason>),
}

enum Event {
    Received(Datagram),
    Woken(Flow, Wakeup),
    SessionEnded,
}

struct Forwarder {
    listener: Listener,
    inbox: Inbox,
    sessions: SessionTable,
    waiting: WaitingClients,
    /// One for each client in `waiting`.
    waits: FuturesUnordered<Wait>,
}

/// Prepares the socket at once, and returns the task that serves it until the listener is closed.
pub(crate) fn run(listener: Listener, socket: UdpSocket) -> impl Future<Output = ()> + Send {
    // A rate needs a sample from before the first drop.
    for reason in DropReason::ALL {
        listener.upstream.load().meter.dropped(reason, 0);
    }
    let socket = Arc::new(DatagramSocket::listen(socket));
    let forwarder = Forwarder {
        inbox: Inbox::new(socket.clone(), listener.upstream.clone()),
        sessions: SessionTable::new(socket),
        waiting: WaitingClients::default(),
        waits: FuturesUnordered::new(),
        listener,
    };
    forwarder.run()
}

impl Forwarder {
    async fn run(mut self) {
        let closing = self.listener.closing.clone();
        while let Some(event) = closing.or(self.next_event()).await {
            self.handle(event).await;
        }
        self.inbox.fill();
        let deadline = Instant::now() + CLOSE_GRACE;
        while !(self.inbox.is_empty() && self.waits.is_empty()) && Instant::now() < deadline {
            if let Ok(event) = timeout_at(deadline, self.next_event()).await {
                self.handle(event).await;
            }
        }
        self.count_dropped(DropReason::Closed, self.inbox.len() + self.waiting.datagram_count());
        if self.listener.upstream.load().stopping.has_begun() {
            // The next process cannot receive the replies to what this one has sent.
            let ended = async { while self.sessions.remove_ended().await.is_some() {} };
            let _ = timeout_at(deadline, ended).await;
        }
        self.sessions.close_all().await;
    }

    /// Cancel safe. New datagrams come last, so a client whose instance can be picked at once has
    /// its session before the next datagram is looked at.
    async fn next_event(&mut self) -> Event {
        tokio::select! {
            biased;
            Some(_) = self.sessions.remove_ended() => Event::SessionEnded,
            Some((flow, wakeup)) = self.waits.next() => Event::Woken(flow, wakeup),
            datagram = self.inbox.receive() => Event::Received(datagram),
        }
    }

    async fn handle(&mut self, event: Event) {
        match event {
            Event::Received(datagram) => self.accept(datagram),
            Event::Woken(flow, wakeup) => self.resume(flow, wakeup).await,
            Event::SessionEnded => {}
        }
    }

    /// Sends a new datagram, or queues it behind those of its client that wait.
    fn accept(&mut self, mut datagram: Datagram) {
        // Each round would be a new client, and evict a real one.
        if self.sessions.is_own(datagram.flow) {
            self.count_dropped(DropReason::Loop, 1);
            return;
        }
        let mut wait = None;
        if !self.waiting.contains(datagram.flow) {
            wait = self.send(&mut datagram, None);
            if wait.is_none() {
                return;
            }
        }
        if self.waiting.try_push(datagram) {
            self.waits.extend(wait);
        } else {
            self.count_dropped(DropReason::QueueFull, 1);
        }
    }

    /// Continues with a client whose wait is over.
    async fn resume(&mut self, flow: Flow, wakeup: Wakeup) {
        let refusal = match wakeup {
            Wakeup::Writable => None,
            Wakeup::Searched(Ok(route)) => match self.sessions.attach(*route).await {
                Ok(()) => None,
                Err(AttachError::NoSocket) => Some(DropReason::NoSocket),
                Err(AttachError::Unreachable(search)) => {
                    self.waits.push(wait_for_route(*search));
                    return;
                }
            },
            Wakeup::Searched(Err(DropReason::NoSocket)) => {
                let has_evicted = self.sessions.evict().await;
                (!has_evicted).then_some(DropReason::NoSocket)
            }
            Wakeup::Searched(Err(reason)) => Some(reason),
        };
        let mut queue = self.waiting.take(flow);
        while let Some(datagram) = queue.front_mut() {
            if let Some(wait) = self.send(datagram, refusal) {
                self.waiting.put_back(flow, queue);
                self.waits.push(wait);
                return;
            }
            queue.pop();
            // The queue may take longer to send than the kernel's buffer takes to fill.
            self.inbox.fill();
            consume_budget().await;
        }
    }

    /// Sends or drops a datagram, or returns what it has to wait for. `refusal`: why the client has
    /// just failed to get a new session. It then keeps the one that it has.
    fn send(&self, datagram: &mut Datagram, refusal: Option<DropReason>) -> Option<Wait> {
        let upstream = self.listener.upstream.load();
        let flow = datagram.flow;
        let mut reason = DropReason::SendFailed;
        while datagram.steps < MAX_STEPS {
            datagram.steps += 1;
            let session = self.sessions.get(flow);
            let session = session.filter(|session| session.serves(&upstream) && session.touch());
            // Only once, or a datagram would never find a session that is young enough.
            let is_aged = |session: &Session| datagram.steps == 1 && session.is_aged(&upstream);
            let session = match (session, refusal) {
                (Some(session), Some(_)) => session,
                (Some(session), None) if !session.should_move(&upstream) && !is_aged(session) => {
                    session
                }
                (None, Some(refusal)) => {
                    reason = refusal;
                    break;
                }
                (session, None) => {
                    let attempts = session.and_then(|session| session.take_attempts(&upstream));
                    let search = Search::new(Arc::clone(&upstream), flow, attempts);
                    return Some(wait_for_route(search));
                }
            };
            match session.send(&datagram.payload) {
                Ok(()) => return None,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Some(wait_until_writable(session.clone()));
                }
                // The error mostly concerns an earlier datagram. This one has not been sent.
                Err(error) => reason = session.record_error(&error),
            }
        }
        upstream.meter.dropped(reason, 1);
        None
    }

    fn count_dropped(&self, reason: DropReason, count: usize) {
        self.listener.upstream.load().meter.dropped(reason, count);
    }
}

fn wait_for_route(search: Search) -> Wait {
    let flow = search.flow;
    search.run().map(move |result| (flow, Wakeup::Searched(result.map(Box::new)))).boxed()
}

fn wait_until_writable(session: Arc<Session>) -> Wait {
    Box::pin(async move {
        session.writable().await;
        (session.flow, Wakeup::Writable)
    })
}
