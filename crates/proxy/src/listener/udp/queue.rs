//! The two queues of a listener: datagrams that were just received, and those whose client waits.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::task::coop::consume_budget;

use remora_model::limits;

use super::socket::{DatagramSocket, Flow, Received};
use crate::upstream::Upstream;
use crate::upstream::metrics::DropReason;

/// The bytes that a waiting client is charged for the future that it waits on.
const WAIT_SIZE: usize = 4096;
/// Slots that an empty queue keeps after a burst.
const IDLE_CAPACITY: usize = 64;

/// A datagram of a client.
pub(super) struct Datagram {
    pub flow: Flow,
    pub payload: Vec<u8>,
    /// How often its delivery was tried.
    pub steps: u8,
}

impl Datagram {
    /// Returns the bytes that it takes in a queue. They are never zero.
    fn size(&self) -> usize {
        size_of::<Datagram>() + self.payload.len()
    }
}

/// Datagrams in the order of their arrival.
#[derive(Default)]
pub(super) struct Queue {
    datagrams: VecDeque<Datagram>,
    bytes: usize,
}

impl Queue {
    fn push(&mut self, datagram: Datagram) {
        self.bytes += datagram.size();
        self.datagrams.push_back(datagram);
    }

    pub(super) fn front_mut(&mut self) -> Option<&mut Datagram> {
        self.datagrams.front_mut()
    }

    pub(super) fn pop(&mut self) -> Option<Datagram> {
        let datagram = self.datagrams.pop_front()?;
        self.bytes -= datagram.size();
        if self.datagrams.is_empty() {
            self.datagrams.shrink_to(IDLE_CAPACITY);
        }
        Some(datagram)
    }
}

/// Reads ahead from the listener's socket. Forwarding a datagram takes longer than a client needs
/// to send one, and on many hosts the kernel's buffer cannot hold more than a few hundred.
pub(super) struct Inbox {
    socket: Arc<DatagramSocket>,
    upstream: Arc<ArcSwap<Upstream>>,
    queue: Queue,
}

impl Inbox {
    pub(super) fn new(socket: Arc<DatagramSocket>, upstream: Arc<ArcSwap<Upstream>>) -> Inbox {
        Inbox { socket, upstream, queue: Queue::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.queue.datagrams.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.datagrams.is_empty()
    }

    /// Returns the oldest datagram. Cancel safe.
    pub(super) async fn receive(&mut self) -> Datagram {
        loop {
            consume_budget().await;
            if self.is_empty() {
                match self.socket.receive().await {
                    Ok(received) => self.push(received),
                    Err(error) => tracing::debug!(%error, "cannot receive a datagram"),
                }
            }
            self.fill();
            if let Some(datagram) = self.queue.pop() {
                return datagram;
            }
        }
    }

    /// Reads until the socket is empty or the queue is full. The rest stays with the kernel.
    pub(super) fn fill(&mut self) {
        while self.queue.bytes < limits::PROXY_UDP_QUEUE
            && let Ok(received) = self.socket.try_receive()
        {
            self.push(received);
        }
    }

    fn push(&mut self, received: Received) {
        let Received { payload, source, local, overflowed } = received;
        if overflowed > 0 {
            self.upstream.load().meter.dropped(DropReason::Overflow, overflowed);
        }
        if let Some(client) = source {
            self.queue.push(Datagram { flow: Flow { client, local }, payload, steps: 0 });
        }
    }
}

/// The datagrams of clients that wait for an instance, or for room in their session's socket.
#[derive(Default)]
pub(super) struct WaitingClients {
    queues: HashMap<Flow, Queue>,
    /// The sum over all queues.
    bytes: usize,
}

impl WaitingClients {
    pub(super) fn contains(&self, flow: Flow) -> bool {
        self.queues.contains_key(&flow)
    }

    pub(super) fn datagram_count(&self) -> usize {
        self.queues.values().map(|queue| queue.datagrams.len()).sum()
    }

    /// Queues a datagram, or returns false. A client may have no more than remains free, so that
    /// one that waits for long leaves room for others.
    pub(super) fn try_push(&mut self, datagram: Datagram) -> bool {
        let used = self.bytes + self.queues.len() * WAIT_SIZE;
        let own = self.queues.get(&datagram.flow).map_or(WAIT_SIZE, |queue| queue.bytes);
        if own + datagram.size() > limits::PROXY_UDP_QUEUE.saturating_sub(used) {
            return false;
        }
        self.bytes += datagram.size();
        self.queues.entry(datagram.flow).or_default().push(datagram);
        true
    }

    /// Removes a client, and returns its datagrams.
    pub(super) fn take(&mut self, flow: Flow) -> Queue {
        let queue = self.queues.remove(&flow).unwrap_or_default();
        self.bytes -= queue.bytes;
        queue
    }

    /// Restores what is left of a queue from [`WaitingClients::take`].
    pub(super) fn put_back(&mut self, flow: Flow, queue: Queue) {
        self.bytes += queue.bytes;
        self.queues.insert(flow, queue);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn datagram(port: u16, length: usize) -> Datagram {
        let flow = Flow { client: ([127, 0, 0, 1], port).into(), local: None };
        Datagram { flow, payload: vec![0; length], steps: 0 }
    }

    #[test]
    fn one_client_leaves_room_for_others() {
        let mut waiting = WaitingClients::default();
        let count = (0..1000).filter(|_| waiting.try_push(datagram(1, 60_000))).count();
        let half = limits::PROXY_UDP_QUEUE / 2 / datagram(1, 60_000).size();
        assert!((half..=half + 1).contains(&count), "{count}");
        assert!(waiting.try_push(datagram(2, 60_000)));
    }

    #[test]
    fn empty_datagrams_of_many_clients_fill_the_queue_until_they_are_taken() {
        let mut waiting = WaitingClients::default();
        let count = (1..=10_000).filter(|port| waiting.try_push(datagram(*port, 0))).count();
        assert_eq!(count, limits::PROXY_UDP_QUEUE / (WAIT_SIZE + size_of::<Datagram>()));
        waiting.take(datagram(1, 0).flow);
        assert!(waiting.try_push(datagram(10_000, 0)));
    }
}
