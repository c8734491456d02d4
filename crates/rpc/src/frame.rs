//! Frames between agents, after TLS and a hello.
//!
//! A frame is `length u32, kind u8, id u64, body`, little-endian. The length does not include
//! itself.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf, split};
use tokio::time::timeout;

use remora_model::limits;
use remora_net::{Connection, PeerNetwork, Rewind};

use crate::auth::connections::ConnectionGuard;
use crate::auth::tls::{ChannelRefused, PeerTls, describe_tls_error};
use crate::clock::ClockExchange;
use crate::{PeerCaller, RpcChannel};

const MAGIC: &[u8; 8] = b"rmrpeer\0";
const VERSION: u16 = 1;
const LENGTH: usize = 4;
/// Kind and id.
const HEAD: usize = 9;
/// Length of a hello, including its body. A longer first frame is invalid.
const HELLO: usize = HEAD + MAGIC.len() + 3;
/// Frames up to this length are combined into one write.
const MAX_COALESCED: usize = 64 * 1024;
/// The size of each of a connection's buffers, unless a frame needs more. A server has two
/// connections for each edge. Larger reads would save no system call, because TLS has its own buffer.
const BUFFER: usize = 2 * 1024;
/// Each side sends a ping once it has sent nothing for this long. That is longer than the default
/// interval of an edge's heartbeats, so that an idle edge needs no pings besides.
pub(crate) const PING: Duration = Duration::from_secs(2);
/// A peer that sends nothing for this long is considered dead.
pub(crate) const SILENCE: Duration = Duration::from_secs(4);

/// The type of a frame, with its code on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Hello = 1,
    HelloAck = 2,
    Request = 3,
    Answer = 4,
    /// The request with this id was not handled; the body says why.
    Refused = 5,
    Ping = 6,
    Push = 7,
    /// The peer is stopping. It refuses later requests.
    Leave = 8,
}

impl Kind {
    fn of(code: u8) -> Option<Kind> {
        use Kind::{Answer, Hello, HelloAck, Leave, Ping, Push, Refused, Request};
        [Hello, HelloAck, Request, Answer, Refused, Ping, Push, Leave]
            .into_iter()
            .find(|kind| *kind as u8 == code)
    }
}

/// One message on a connection between agents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Frame {
    pub kind: Kind,
    /// Matches an answer to its request. In other frames it is 0, or the sender's time (`clock`).
    pub id: u64,
    pub body: Bytes,
}

impl Frame {
    pub fn new(kind: Kind, id: u64, body: Bytes) -> Frame {
        Frame { kind, id, body }
    }
}

fn invalid_data(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

/// Reads frames from a connection.
pub(crate) struct Reader {
    half: ReadHalf<Connection>,
    buffer: BytesMut,
    /// Length of the longest frame that is accepted.
    most: usize,
}

impl Reader {
    /// Returns the next frame; none at the end of the stream. Cancel safe.
    pub async fn next(&mut self) -> io::Result<Option<Frame>> {
        self.next_within(SILENCE).await
    }

    /// Returns the next frame, with another timeout for a silent peer. A peer that is still sending
    /// a long frame is not silent, however slow the connection is.
    pub async fn next_within(&mut self, silence: Duration) -> io::Result<Option<Frame>> {
        loop {
            if let Some(frame) = self.parse()? {
                return Ok(Some(frame));
            }
            let read = timeout(silence, self.half.read_buf(&mut self.buffer)).await;
            let read = match read.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                // The end may lack TLS' close_notify. Every frame has its length, so a truncated
                // one is detected.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => 0,
                read => read.map_err(describe_tls_error)?,
            };
            match read {
                0 if self.buffer.is_empty() => return Ok(None),
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                _ => {}
            }
        }
    }

    fn parse(&mut self) -> io::Result<Option<Frame>> {
        let Some((length, rest)) = self.buffer.split_first_chunk::<LENGTH>() else {
            // The last frame may still be in use, and then `reserve` allocates a new buffer.
            self.buffer.reserve(BUFFER - self.buffer.len());
            return Ok(None);
        };
        let length = u32::from_le_bytes(*length) as usize;
        if length < HEAD || length > self.most {
            return Err(invalid_data(format!("invalid frame length: {length} bytes")));
        }
        if rest.len() < length {
            let missing = length - rest.len();
            self.buffer.reserve(missing);
            return Ok(None);
        }
        self.buffer.advance(LENGTH);
        let mut frame = self.buffer.split_to(length);
        if length > BUFFER {
            // The large allocation is freed with the frame. Otherwise an edge would keep that of its
            // first snapshot for as long as it is connected.
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        let code = frame.get_u8();
        let kind =
            Kind::of(code).ok_or_else(|| invalid_data(format!("unknown frame kind {code}")))?;
        let id = frame.get_u64_le();
        Ok(Some(Frame::new(kind, id, frame.freeze())))
    }
}

/// Writes frames to a connection, through a buffer.
pub(crate) struct Writer {
    half: WriteHalf<Connection>,
    buffer: BytesMut,
    /// How long a write may make no progress.
    pub stalled: Duration,
}

/// Writes in pieces, so that a peer that reads a long frame slowly causes no timeout.
async fn write_all(
    half: &mut WriteHalf<Connection>,
    mut bytes: &[u8],
    stalled: Duration,
) -> io::Result<()> {
    while !bytes.is_empty() {
        let taken = timeout(stalled, half.write(bytes)).await??;
        if taken == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        bytes.advance(taken);
    }
    Ok(())
}

impl Writer {
    /// Buffers a frame; `flush` sends it. The caller must ensure that the body is not too long.
    pub async fn put(&mut self, frame: &Frame) -> io::Result<()> {
        self.put_prefixed(&[], frame).await
    }

    /// Buffers a frame with `head` in front of its body. A long body is not copied.
    pub async fn put_prefixed(&mut self, head: &[u8], frame: &Frame) -> io::Result<()> {
        let length = head.len() + frame.body.len() + HEAD;
        self.buffer
            .put_u32_le(u32::try_from(length).map_err(|_| invalid_data("the frame is too long"))?);
        self.buffer.put_u8(frame.kind as u8);
        self.buffer.put_u64_le(frame.id);
        self.buffer.put_slice(head);
        if length > MAX_COALESCED {
            write_all(&mut self.half, &self.buffer, self.stalled).await?;
            self.buffer.clear();
            return write_all(&mut self.half, &frame.body, self.stalled).await;
        }
        self.buffer.put_slice(&frame.body);
        if self.buffer.len() > MAX_COALESCED { self.flush().await } else { Ok(()) }
    }

    pub async fn flush(&mut self) -> io::Result<()> {
        write_all(&mut self.half, &self.buffer, self.stalled).await?;
        self.buffer.clear();
        if self.buffer.capacity() > BUFFER {
            // Otherwise an edge's first snapshot would decide the size for as long as it is connected.
            self.buffer = BytesMut::new();
        }
        // TLS buffers what the socket did not accept at once.
        timeout(self.stalled, self.half.flush()).await?
    }

    pub async fn send(&mut self, frame: &Frame) -> io::Result<()> {
        self.put(frame).await?;
        self.flush().await
    }
}

/// Returns whether a body fits into a frame.
pub(crate) fn fits(body: &Bytes) -> bool {
    body.len() + HEAD <= limits::PEER_FRAME
}

pub(crate) fn halves(stream: Connection, most: usize) -> (Reader, Writer) {
    let (read, write) = split(stream);
    let reader = Reader { half: read, buffer: BytesMut::new(), most };
    // Calls have their own timeouts.
    (reader, Writer { half: write, buffer: BytesMut::new(), stalled: Duration::MAX })
}

/// Returns the connection under both halves. Bytes that have already arrived are read first.
pub(crate) fn bare(reader: Reader, writer: Writer) -> Connection {
    Box::new(Rewind::new(reader.buffer, reader.half.unsplit(writer.half)))
}

/// A connection after the hello and the welcome.
pub(crate) struct OpenConnection {
    /// The agent at the other end.
    pub caller: PeerCaller,
    pub channel: RpcChannel,
    pub guard: ConnectionGuard,
    pub reader: Reader,
    pub writer: Writer,
    pub clock: ClockExchange,
}

/// Connects, sends a hello and waits for the welcome. Only the welcome proves which agent listens
/// there, and that it has accepted this agent's certificate.
pub(crate) async fn connect(
    network: &dyn PeerNetwork,
    peer_tls: &PeerTls,
    addr: SocketAddr,
    channel: RpcChannel,
) -> io::Result<OpenConnection> {
    let connected = timeout(network.connect_timeout(addr), network.connect(addr)).await?;
    let open = async {
        let secured = peer_tls.call(connected?, addr, channel).await?;
        let caller = PeerCaller { peer: secured.peer, addr, binding: secured.binding };
        let (mut reader, mut writer) = halves(secured.stream, limits::PEER_FRAME);
        // The join channel lets both agents learn whose clock is wrong, and starts no service.
        let channel = if secured.late { RpcChannel::Join } else { channel };
        let clock = ClockExchange::new(peer_tls.authenticator(), secured.peer, channel, true);
        let mut hello = BytesMut::with_capacity(HELLO);
        hello.put_slice(MAGIC);
        hello.put_u16_le(VERSION);
        hello.put_u8(channel as u8);
        writer.send(&clock.stamp(Kind::Hello, hello.freeze())).await?;
        let reply = reader.next().await;
        if let Ok(Some(frame)) = &reply {
            clock.record(frame);
        }
        if secured.late {
            let why =
                "the peer's certificate has expired, or is not valid yet by this agent's clock";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }
        match reply? {
            Some(frame) if frame.kind == Kind::HelloAck => {
                peer_tls.succeeded(channel);
                Ok(OpenConnection { caller, channel, guard: secured.guard, reader, writer, clock })
            }
            Some(frame) if frame.kind == Kind::Refused => Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                String::from_utf8_lossy(&frame.body).into_owned(),
            )),
            Some(_) => Err(invalid_data("unexpected reply to the hello")),
            None => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    };
    let open = timeout(limits::PEER_WELCOME, open).await?;
    open.inspect_err(|error| peer_tls.failed(addr, error))
}

/// Reads the hello of an incoming connection, and sends a welcome if the channel is open to the
/// peer.
pub(crate) async fn accept(
    stream: Connection,
    peer_tls: &PeerTls,
    from: SocketAddr,
    offers: impl Fn(RpcChannel) -> bool,
) -> io::Result<OpenConnection> {
    let open = async {
        let secured = peer_tls.take(stream).await?;
        let caller = PeerCaller { peer: secured.peer, addr: from, binding: secured.binding };
        let (mut reader, mut writer) = halves(secured.stream, HELLO);
        let Some(hello) = reader.next().await? else {
            return Err(io::ErrorKind::UnexpectedEof.into());
        };
        let channel = read_hello(hello.clone())?;
        let clock = ClockExchange::new(peer_tls.authenticator(), secured.peer, channel, false);
        clock.record(&hello);
        let admitted = match peer_tls.admits(secured.peer, secured.late, channel) {
            Ok(()) if !offers(channel) => Err(ChannelRefused::NotServed(channel)),
            admitted => admitted,
        };
        if let Err(refusal) = admitted {
            let why = refusal.to_string();
            writer.send(&clock.stamp(Kind::Refused, why.clone().into())).await?;
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }
        writer.send(&clock.stamp(Kind::HelloAck, Bytes::new())).await?;
        reader.most = match secured.peer {
            Some(_) => limits::PEER_FRAME,
            None => limits::PEER_UNAUTHENTICATED_FRAME,
        };
        Ok(OpenConnection { caller, channel, guard: secured.guard, reader, writer, clock })
    };
    timeout(limits::PEER_HELLO, open).await.unwrap_or_else(|_| {
        Err(io::Error::new(io::ErrorKind::TimedOut, "the peer sent no hello in time"))
    })
}

pub(crate) fn read_hello(frame: Frame) -> io::Result<RpcChannel> {
    let mut body = frame.body;
    if frame.kind != Kind::Hello || body.len() + HEAD != HELLO || !body.starts_with(MAGIC) {
        return Err(invalid_data("the first frame is not the hello of an agent"));
    }
    body.advance(MAGIC.len());
    let version = body.get_u16_le();
    if version != VERSION {
        return Err(invalid_data(format!(
            "protocol version {version}, this agent speaks {VERSION}"
        )));
    }
    let code = body.get_u8();
    RpcChannel::of(code).ok_or_else(|| invalid_data(format!("unknown channel {code}")))
}
