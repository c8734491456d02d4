//! A multiplexed connection to a peer.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::{Instant, interval, timeout};

use remora_lifecycle::{Backoff, Shutdown};
use remora_model::CallError;
use remora_net::PeerNetwork;
use remora_text::errors::reason;

use crate::RpcChannel;
use crate::auth::tls::PeerTls;
use crate::clock::ClockExchange;
use crate::frame::{self, Frame, Kind, OpenConnection, Reader, Writer};

/// A connection without calls for this long is closed.
const UNUSED: Duration = Duration::from_secs(60);
const BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(300));
/// Most calls that are combined into one write.
const BATCH: usize = 256;

/// The state of a call: queued, written or abandoned. The first transition out of `QUEUED` decides
/// whether the call may have reached the peer.
#[derive(Debug, Default)]
pub(crate) struct CallState(AtomicU8);

const QUEUED: u8 = 0;
const WRITTEN: u8 = 1;
const ABANDONED: u8 = 2;

impl CallState {
    fn leave(&self, to: u8) -> bool {
        self.0.compare_exchange(QUEUED, to, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    /// Gives up the call. Returns true if it was not written and never will be.
    pub fn abandon(&self) -> bool {
        self.leave(ABANDONED)
    }
}

/// A request in a connection's queue, with the channel for its response.
pub(crate) struct Call {
    pub body: Bytes,
    pub stage: Arc<CallState>,
    pub reply: oneshot::Sender<Result<Bytes, CallError>>,
    /// Held until the answer arrives, which limits the calls in flight.
    pub permit: OwnedSemaphorePermit,
}

impl Call {
    fn fail(self, why: &str) {
        // The caller may have stopped waiting.
        let _ = self.reply.send(Err(CallError::NotSent(why.to_owned())));
    }
}

struct PendingCall {
    reply: oneshot::Sender<Result<Bytes, CallError>>,
    _permit: OwnedSemaphorePermit,
}

/// Sends the calls in the queue until it is closed, or has been unused for a while.
pub(crate) async fn run(
    network: Arc<dyn PeerNetwork>,
    peer_tls: PeerTls,
    addr: SocketAddr,
    channel: RpcChannel,
    mut queue: mpsc::Receiver<Call>,
) {
    let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
    let mut down: Option<(Instant, String)> = None;
    while let Ok(Some(call)) = timeout(UNUSED, queue.recv()).await {
        if let Some((until, why)) = &down
            && Instant::now() < *until
        {
            call.fail(why);
            continue;
        }
        match frame::connect(&*network, &peer_tls, addr, channel).await {
            Ok(open) => {
                backoff.reset();
                down = None;
                exchange_calls(open, call, &mut queue).await;
            }
            Err(error) => {
                let why = format!("cannot reach the agent at {addr}: {}", reason(&error));
                call.fail(&why);
                while let Ok(call) = queue.try_recv() {
                    call.fail(&why);
                }
                down = Some((Instant::now() + backoff.next_delay(), why));
            }
        }
    }
    // Calls that were queued in the meantime were never written.
    queue.close();
    while let Ok(call) = queue.try_recv() {
        call.fail(&format!("the connection to {addr} was just closed"));
    }
}

#[derive(Default)]
struct PendingCalls(Mutex<BTreeMap<u64, PendingCall>>);

/// Writes calls and reads answers until either fails, the peer sends a `Leave`, or the queue is
/// closed or unused.
async fn exchange_calls(open: OpenConnection, first: Call, queue: &mut mpsc::Receiver<Call>) {
    let OpenConnection { caller, guard, mut reader, mut writer, clock, .. } = open;
    let addr = caller.addr;
    let pending = PendingCalls::default();
    let leave = Shutdown::default();
    let talk = async {
        tokio::select! {
            ended = write_calls(&mut writer, first, queue, &pending, &leave, clock.clone()) => ended?,
            ended = read_responses(&mut reader, &pending, &leave, &clock) => ended?,
        }
        // Calls that were written before a `Leave` arrived or the queue was closed are answered or
        // refused.
        while !pending.0.lock().is_empty() {
            let Some(frame) = reader.next().await? else { break };
            take(frame, &pending, &leave)?;
        }
        Ok(())
    };
    let ended = tokio::select! {
        ended = talk => ended,
        error = guard.revoked() => Err(error),
    };
    let why = match ended {
        Ok(()) => format!("the agent at {addr} closed the connection"),
        Err(error) => format!("the connection to the agent at {addr} broke: {error}"),
    };
    tracing::debug!(%addr, why, "a connection between agents was closed");
    for (_, pending_call) in std::mem::take(&mut *pending.0.lock()) {
        let _ = pending_call.reply.send(Err(CallError::Lost(why.clone())));
    }
}

async fn write_calls(
    writer: &mut Writer,
    first: Call,
    queue: &mut mpsc::Receiver<Call>,
    pending: &PendingCalls,
    leave: &Shutdown,
    mut clock: ClockExchange,
) -> io::Result<()> {
    let mut batch = vec![first];
    let mut next = 1;
    let mut last_call = Instant::now();
    let mut last_sweep = last_call;
    let mut ping = interval(frame::PING);
    loop {
        if !batch.is_empty() {
            last_call = Instant::now();
        }
        for call in batch.drain(..) {
            if !call.stage.leave(WRITTEN) {
                continue;
            }
            let pending_call = PendingCall { reply: call.reply, _permit: call.permit };
            pending.0.lock().insert(next, pending_call);
            writer.put(&Frame::new(Kind::Request, next, call.body)).await?;
            next += 1;
        }
        clock.put_if_due(writer).await?;
        writer.flush().await?;
        ping.reset();
        if last_sweep.elapsed() >= frame::PING {
            // Calls whose callers gave up need no answer.
            pending.0.lock().retain(|_, pending_call| !pending_call.reply.is_closed());
            last_sweep = Instant::now();
        }
        tokio::select! {
            biased;
            () = leave.begun() => return Ok(()),
            taken = queue.recv_many(&mut batch, BATCH) => if taken == 0 {
                return Ok(());
            },
            _ = ping.tick() => {
                if last_call.elapsed() > UNUSED && pending.0.lock().is_empty() {
                    return Ok(());
                }
                writer.put(&Frame::new(Kind::Ping, 0, Bytes::new())).await?;
            }
        }
    }
}

async fn read_responses(
    reader: &mut Reader,
    pending: &PendingCalls,
    leave: &Shutdown,
    clock: &ClockExchange,
) -> io::Result<()> {
    while let Some(frame) = reader.next().await? {
        if frame.kind == Kind::Ping {
            clock.record(&frame);
        }
        take(frame, pending, leave)?;
    }
    Ok(())
}

fn take(frame: Frame, pending: &PendingCalls, leave: &Shutdown) -> io::Result<()> {
    let answer = match frame.kind {
        Kind::Answer => Ok(frame.body),
        Kind::Refused => Err(CallError::NotSent(String::from_utf8_lossy(&frame.body).into_owned())),
        Kind::Ping => return Ok(()),
        Kind::Leave => {
            leave.begin();
            return Ok(());
        }
        _ => return Err(io::ErrorKind::InvalidData.into()),
    };
    if let Some(pending_call) = pending.0.lock().remove(&frame.id) {
        // The caller may have stopped waiting.
        let _ = pending_call.reply.send(answer);
    }
    Ok(())
}
