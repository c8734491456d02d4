//! Load generator for gRPC and HTTP/1.1, with one request in flight on each connection.
//!
//! It shares the cores with the servers that it measures, so it uses no HTTP library: a request is
//! encoded once, and only its key and stream id change. h2load can send only one fixed body.
//!
//! `scripts/bench` runs it as `kv_load ADDRESS CONNECTIONS KEYS EXPECTED FILE [GRPC_PATH]`. `FILE`
//! holds an HTTP/1.1 request, or the protobuf message for `GRPC_PATH`. Each `########` in it is
//! replaced by a number below `KEYS`, and each `~~~~~~~~` by random bytes. A response is an error unless its body contains `EXPECTED`.
//!
//! Each line of standard input starts a run: `seconds N` or `requests N`. The reply is one line:
//! successful requests, errors, seconds, and the percentiles 50, 99 and 99.9 of latency in seconds.

use std::error::Error;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use rustix::buffer::spare_capacity;
use rustix::event::{Timespec, epoll};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const PLACEHOLDER: &[u8] = b"########";
const RANDOM: &[u8] = b"~~~~~~~~";
const MAX_KEYS: u64 = 100_000_000;
/// A prime above `MAX_KEYS`, so that its multiples visit every key once, in scattered order.
const STRIDE: u64 = 2_654_435_761;
/// A run fails if no connection makes progress for this long.
const TIMEOUT: Timespec = Timespec { tv_sec: 15, tv_nsec: 0 };

fn main() -> Result<()> {
    // Cargo adds flags of its own. As a test, it passes nothing else.
    let arguments: Vec<String> = std::env::args().skip(1).filter(|a| !a.starts_with('-')).collect();
    let [address, connections, keys, expected, file, grpc_path @ ..] = arguments.as_slice() else {
        println!("usage: kv_load ADDRESS CONNECTIONS KEYS EXPECTED FILE [GRPC_PATH]");
        return Ok(());
    };
    let template = Template::new(std::fs::read(file)?, keys.parse()?)?;
    let mut load = Load::new(template, expected.as_bytes())?;
    for _ in 0..connections.parse()? {
        load.connect(address, grpc_path.first())?;
    }
    for line in io::stdin().lines() {
        let limit = match line?.split_once(' ') {
            Some(("seconds", seconds)) => Limit::Time(Duration::from_secs_f64(seconds.parse()?)),
            Some(("requests", count)) => Limit::Requests(count.parse()?),
            _ => return Err("expected `seconds N` or `requests N`".into()),
        };
        load.run(limit)?.print();
    }
    Ok(())
}

#[derive(Clone, Copy)]
enum Limit {
    Time(Duration),
    Requests(usize),
}

impl Limit {
    fn allows(self, sent: usize, elapsed: Duration) -> bool {
        match self {
            Self::Time(max) => elapsed < max,
            Self::Requests(max) => sent < max,
        }
    }
}

#[derive(Default)]
struct Tally {
    latencies: Vec<Duration>,
    errors: usize,
    elapsed: Duration,
}

impl Tally {
    fn record(&mut self, response: Response, expected: &[u8], latency: Duration) {
        if response.ok && find(response.body, expected).is_some() {
            self.latencies.push(latency);
            return;
        }
        if self.errors == 0 {
            eprintln!("kv_load: first bad response: {}", response.body.escape_ascii());
        }
        self.errors += 1;
    }

    fn print(mut self) {
        self.latencies.sort_unstable();
        let count = self.latencies.len();
        let [p50, p99, p999] = [500, 990, 999].map(|permille| {
            self.latencies.get(count * permille / 1000).map_or(0.0, Duration::as_secs_f64)
        });
        println!("{count} {} {} {p50} {p99} {p999}", self.errors, self.elapsed.as_secs_f64());
    }
}

/// A request, and the places of the key's number and of random bytes in it.
struct Template {
    bytes: Vec<u8>,
    places: Vec<usize>,
    random_places: Vec<usize>,
    keys: u64,
    key: u64,
}

impl Template {
    fn new(bytes: Vec<u8>, keys: u64) -> Result<Self> {
        if !(1..=MAX_KEYS).contains(&keys) {
            return Err(format!("KEYS must be from 1 to {MAX_KEYS}").into());
        }
        let places = (0..bytes.len()).filter(|&at| bytes[at..].starts_with(PLACEHOLDER)).collect();
        let mut random_places: Vec<usize> =
            (0..bytes.len()).filter(|&at| bytes[at..].starts_with(RANDOM)).collect();
        random_places.dedup_by(|at, kept| *at < *kept + RANDOM.len());
        Ok(Self { bytes, places, random_places, keys, key: 0 })
    }

    fn next_request(&mut self) -> &[u8] {
        self.key = (self.key + STRIDE) % self.keys;
        for &place in &self.places {
            let mut rest = self.key;
            for digit in self.bytes[place..][..PLACEHOLDER.len()].iter_mut().rev() {
                *digit = b'0' + (rest % 10) as u8;
                rest /= 10;
            }
        }
        for &place in &self.random_places {
            rand::fill(&mut self.bytes[place..][..RANDOM.len()]);
        }
        &self.bytes
    }
}

struct Load {
    poller: OwnedFd,
    connections: Vec<Connection>,
    template: Template,
    expected: Vec<u8>,
}

impl Load {
    fn new(template: Template, expected: &[u8]) -> Result<Self> {
        let poller = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        Ok(Self { poller, connections: Vec::new(), template, expected: expected.to_vec() })
    }

    fn connect(&mut self, address: &str, grpc_path: Option<&String>) -> Result<()> {
        let socket = TcpStream::connect(address)?;
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        let token = epoll::EventData::new_u64(self.connections.len() as u64);
        epoll::add(&self.poller, &socket, token, epoll::EventFlags::IN)?;
        let mut output = Vec::new();
        let protocol: Box<dyn Protocol> = match grpc_path {
            Some(path) => Box::new(grpc::Client::new(address, path, &mut output)?),
            None => Box::new(http1::Client::default()),
        };
        self.connections.push(Connection {
            socket,
            token,
            protocol,
            input: Vec::new(),
            output,
            interest: epoll::EventFlags::IN,
            sent_at: None,
        });
        Ok(())
    }

    /// Returns when every request has its response, so that the servers' work for them is counted.
    fn run(&mut self, limit: Limit) -> Result<Tally> {
        let start = Instant::now();
        let mut tally = Tally::default();
        let mut sent = 0;
        for connection in &mut self.connections {
            if limit.allows(sent, Duration::ZERO) {
                connection.send(self.template.next_request(), Instant::now())?;
                sent += 1;
            }
            connection.flush(&self.poller)?;
        }
        let mut events = Vec::with_capacity(self.connections.len());
        let mut buffer = vec![0; 64 * 1024];
        while tally.latencies.len() + tally.errors < sent {
            if epoll::wait(&self.poller, spare_capacity(&mut events), Some(&TIMEOUT))? == 0 {
                return Err("a request timed out".into());
            }
            for event in events.drain(..) {
                let connection = &mut self.connections[{ event.data }.u64() as usize];
                connection.read(&mut buffer)?;
                let Connection { protocol, input, output, sent_at, .. } = connection;
                if let Some(response) = protocol.receive(input, output)? {
                    let now = Instant::now();
                    let sent_at = sent_at.take().ok_or("a response without a request")?;
                    tally.record(response, &self.expected, now - sent_at);
                    if limit.allows(sent, now - start) {
                        connection.send(self.template.next_request(), now)?;
                        sent += 1;
                    }
                }
                connection.flush(&self.poller)?;
            }
        }
        tally.elapsed = start.elapsed();
        Ok(tally)
    }
}

struct Connection {
    socket: TcpStream,
    token: epoll::EventData,
    protocol: Box<dyn Protocol>,
    input: Vec<u8>,
    output: Vec<u8>,
    interest: epoll::EventFlags,
    sent_at: Option<Instant>,
}

impl Connection {
    fn send(&mut self, request: &[u8], now: Instant) -> Result<()> {
        self.sent_at = Some(now);
        self.protocol.send(request, &mut self.output)
    }

    /// Reads once. If more has arrived, epoll reports the socket again.
    fn read(&mut self, buffer: &mut [u8]) -> Result<()> {
        match self.socket.read(buffer) {
            Ok(0) => return Err("the server closed a connection".into()),
            Ok(length) => self.input.extend_from_slice(&buffer[..length]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn flush(&mut self, poller: &OwnedFd) -> Result<()> {
        if !self.output.is_empty() {
            match self.socket.write(&self.output) {
                Ok(length) => drop(self.output.drain(..length)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error.into()),
            }
        }
        let mut interest = epoll::EventFlags::IN;
        interest.set(epoll::EventFlags::OUT, !self.output.is_empty());
        if interest != self.interest {
            epoll::modify(poller, &self.socket, self.token, interest)?;
            self.interest = interest;
        }
        Ok(())
    }
}

struct Response<'a> {
    ok: bool,
    body: &'a [u8],
}

trait Protocol {
    fn send(&mut self, request: &[u8], output: &mut Vec<u8>) -> Result<()>;

    /// Removes what it has parsed from `input`, and returns the response once it is complete.
    fn receive(
        &mut self,
        input: &mut Vec<u8>,
        output: &mut Vec<u8>,
    ) -> Result<Option<Response<'_>>>;
}

fn find(text: &[u8], part: &[u8]) -> Option<usize> {
    let Some(first) = part.first() else { return Some(0) };
    text.windows(part.len()).position(|window| window[0] == *first && window == part)
}

mod http1 {
    use super::{Protocol, Response, Result, find};

    #[derive(Default)]
    pub struct Client {
        body: Vec<u8>,
    }

    impl Protocol for Client {
        fn send(&mut self, request: &[u8], output: &mut Vec<u8>) -> Result<()> {
            output.extend_from_slice(request);
            Ok(())
        }

        fn receive(
            &mut self,
            input: &mut Vec<u8>,
            _: &mut Vec<u8>,
        ) -> Result<Option<Response<'_>>> {
            let Some(end) = find(input, b"\r\n\r\n") else { return Ok(None) };
            let (head, rest) = input.split_at(end + 4);
            self.body.clear();
            let length = match content_length(head)? {
                Some(length) => rest.get(..length).map(|body| {
                    self.body.extend_from_slice(body);
                    length
                }),
                None => read_chunks(rest, &mut self.body)?,
            };
            let Some(length) = length else { return Ok(None) };
            let ok = head.starts_with(b"HTTP/1.1 200");
            input.drain(..end + 4 + length);
            Ok(Some(Response { ok, body: &self.body }))
        }
    }

    fn content_length(head: &[u8]) -> Result<Option<usize>> {
        for line in str::from_utf8(head)?.lines() {
            if let Some((name, value)) = line.split_at_checked("content-length:".len())
                && name.eq_ignore_ascii_case("content-length:")
            {
                return Ok(Some(value.trim().parse()?));
            }
        }
        Ok(None)
    }

    /// Returns the length of the chunks and trailers, if they are complete.
    fn read_chunks(input: &[u8], body: &mut Vec<u8>) -> Result<Option<usize>> {
        let mut at = 0;
        while let Some(digits) = input.get(at..).and_then(|rest| find(rest, b"\r\n")) {
            let length = usize::from_str_radix(str::from_utf8(&input[at..][..digits])?, 16)?;
            at += digits;
            if length == 0 {
                return Ok(find(&input[at..], b"\r\n\r\n").map(|end| at + end + 4));
            }
            let Some(chunk) = input[at + 2..].get(..length) else { break };
            body.extend_from_slice(chunk);
            at += 2 + length + 2;
        }
        Ok(None)
    }
}

/// Unary calls over HTTP/2 (RFC 9113). Response headers are not decoded: a call that fails has no
/// message, and every response of etcd's API has a non-empty one.
mod grpc {
    use super::{Protocol, Response, Result};

    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const RST_STREAM: u8 = 3;
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    const GOAWAY: u8 = 7;
    const WINDOW_UPDATE: u8 = 8;

    const END_STREAM: u8 = 1;
    const ACK: u8 = 1;
    const END_HEADERS: u8 = 4;
    const PADDED: u8 = 8;

    const HEADER_TABLE_SIZE: u16 = 1;
    const INITIAL_WINDOW_SIZE: u16 = 4;
    const DEFAULT_HEADER_TABLE: u32 = 4096;
    const DEFAULT_WINDOW: usize = 65_535;
    const MAX_FRAME: usize = 16_384;
    const FRAME_HEAD: usize = 9;
    /// A flag for compression, and the length.
    const MESSAGE_HEAD: usize = 5;
    const RECEIVE_WINDOW: u32 = 1 << 30;

    /// `:method: POST` and `:scheme: http` from HPACK's static table.
    const STATIC_HEADERS: [u8; 2] = [0x83, 0x86];
    /// Those two, and the five entries that the first request adds to the dynamic table.
    const INDEXED_HEADERS: [u8; 7] = [0x83, 0x86, 0xc2, 0xc1, 0xc0, 0xbf, 0xbe];

    pub struct Client {
        headers: Vec<u8>,
        stream: u32,
        /// The part of the request that waits for flow control.
        unsent: Vec<u8>,
        connection_window: i64,
        stream_window: i64,
        initial_window: i64,
        unacknowledged: u32,
        body: Vec<u8>,
    }

    impl Client {
        pub fn new(authority: &str, path: &str, output: &mut Vec<u8>) -> Result<Self> {
            output.extend_from_slice(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
            let setting = [&INITIAL_WINDOW_SIZE.to_be_bytes()[..], &RECEIVE_WINDOW.to_be_bytes()];
            write_frame(output, SETTINGS, 0, 0, &setting.concat());
            write_frame(output, WINDOW_UPDATE, 0, 0, &RECEIVE_WINDOW.to_be_bytes());
            Ok(Self {
                headers: encode_first_headers(authority, path)?,
                stream: 0,
                unsent: Vec::new(),
                connection_window: DEFAULT_WINDOW as i64,
                stream_window: 0,
                initial_window: DEFAULT_WINDOW as i64,
                unacknowledged: 0,
                body: Vec::new(),
            })
        }

        fn send_data(&mut self, output: &mut Vec<u8>) {
            loop {
                let window = self.connection_window.min(self.stream_window).max(0);
                let length = self.unsent.len().min(MAX_FRAME).min(window as usize);
                if length == 0 {
                    return;
                }
                let flags = if length == self.unsent.len() { END_STREAM } else { 0 };
                write_frame(output, DATA, flags, self.stream, &self.unsent[..length]);
                self.unsent.drain(..length);
                self.connection_window -= length as i64;
                self.stream_window -= length as i64;
            }
        }

        /// Returns whether the frame ends the current call.
        fn handle(&mut self, frame: &Frame, output: &mut Vec<u8>) -> Result<bool> {
            let current = frame.stream == self.stream;
            match frame.kind {
                DATA => {
                    self.receive_data(frame, output)?;
                    return Ok(current && frame.has(END_STREAM));
                }
                HEADERS => return Ok(current && frame.has(END_STREAM)),
                // A server may reset a stream without an error after its complete response.
                RST_STREAM if frame.number()? != 0 || (current && !self.has_message()) => {
                    return Err(format!("RST_STREAM with code {}", frame.number()?).into());
                }
                SETTINGS if !frame.has(ACK) => {
                    self.apply_settings(frame.payload)?;
                    write_frame(output, SETTINGS, ACK, 0, &[]);
                }
                PING if !frame.has(ACK) => write_frame(output, PING, ACK, 0, frame.payload),
                GOAWAY => return Err(format!("GOAWAY: {}", frame.payload.escape_ascii()).into()),
                WINDOW_UPDATE if frame.stream == 0 => self.connection_window += frame.number()?,
                WINDOW_UPDATE if current => self.stream_window += frame.number()?,
                _ => {}
            }
            Ok(false)
        }

        fn receive_data(&mut self, frame: &Frame, output: &mut Vec<u8>) -> Result<()> {
            let mut data = frame.payload;
            if frame.has(PADDED) {
                let (padding, rest) = data.split_first().ok_or("bad padding")?;
                data =
                    &rest[..rest.len().checked_sub(usize::from(*padding)).ok_or("bad padding")?];
            }
            self.body.extend_from_slice(data);
            self.unacknowledged += frame.payload.len() as u32;
            if self.unacknowledged > RECEIVE_WINDOW / 2 {
                write_frame(output, WINDOW_UPDATE, 0, 0, &self.unacknowledged.to_be_bytes());
                self.unacknowledged = 0;
            }
            Ok(())
        }

        fn apply_settings(&mut self, payload: &[u8]) -> Result<()> {
            for &[high, low, ref value @ ..] in payload.as_chunks::<6>().0 {
                let value = u32::from_be_bytes(*value);
                match u16::from_be_bytes([high, low]) {
                    HEADER_TABLE_SIZE if value < DEFAULT_HEADER_TABLE => {
                        return Err("the server shrinks the header table".into());
                    }
                    INITIAL_WINDOW_SIZE => {
                        self.stream_window += i64::from(value) - self.initial_window;
                        self.initial_window = value.into();
                    }
                    _ => {}
                }
            }
            Ok(())
        }

        fn has_message(&self) -> bool {
            let Some(([0, length @ ..], message)) = self.body.split_first_chunk::<MESSAGE_HEAD>()
            else {
                return false;
            };
            !message.is_empty() && message.len() == u32::from_be_bytes(*length) as usize
        }
    }

    impl Protocol for Client {
        fn send(&mut self, request: &[u8], output: &mut Vec<u8>) -> Result<()> {
            self.stream = (self.stream + 1) | 1;
            self.stream_window = self.initial_window;
            self.body.clear();
            write_frame(output, HEADERS, END_HEADERS, self.stream, &self.headers);
            self.headers.clear();
            self.headers.extend_from_slice(&INDEXED_HEADERS);
            self.unsent.clear();
            self.unsent.push(0);
            self.unsent.extend_from_slice(&u32::try_from(request.len())?.to_be_bytes());
            self.unsent.extend_from_slice(request);
            self.send_data(output);
            Ok(())
        }

        fn receive(
            &mut self,
            input: &mut Vec<u8>,
            output: &mut Vec<u8>,
        ) -> Result<Option<Response<'_>>> {
            let mut rest = input.as_slice();
            let mut ended = false;
            while let Some(frame) = Frame::take(&mut rest) {
                ended |= self.handle(&frame, output)?;
            }
            input.drain(..input.len() - rest.len());
            self.send_data(output);
            Ok(ended.then(|| Response { ok: self.has_message(), body: &self.body }))
        }
    }

    struct Frame<'a> {
        kind: u8,
        flags: u8,
        stream: u32,
        payload: &'a [u8],
    }

    impl<'a> Frame<'a> {
        fn take(input: &mut &'a [u8]) -> Option<Self> {
            let (&[a, b, c, kind, flags, stream @ ..], rest) =
                input.split_first_chunk::<FRAME_HEAD>()?;
            let (payload, rest) =
                rest.split_at_checked(u32::from_be_bytes([0, a, b, c]) as usize)?;
            *input = rest;
            Some(Self { kind, flags, stream: u32::from_be_bytes(stream), payload })
        }

        fn has(&self, flag: u8) -> bool {
            self.flags & flag != 0
        }

        /// The increment of `WINDOW_UPDATE`, or the error code of `RST_STREAM`.
        fn number(&self) -> Result<i64> {
            Ok(u32::from_be_bytes(self.payload.try_into()?).into())
        }
    }

    fn write_frame(output: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        output.extend_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
        output.extend_from_slice(&[kind, flags]);
        output.extend_from_slice(&stream.to_be_bytes());
        output.extend_from_slice(payload);
    }

    /// Encodes literals with incremental indexing (RFC 7541, 6.2.1).
    fn encode_first_headers(authority: &str, path: &str) -> Result<Vec<u8>> {
        let mut block = STATIC_HEADERS.to_vec();
        for (name, value) in [
            (":path", path),
            (":authority", authority),
            ("content-type", "application/grpc"),
            ("user-agent", "kv_load"),
            ("te", "trailers"),
        ] {
            block.push(0x40);
            for text in [name, value] {
                if text.len() >= 127 {
                    return Err(format!("{name} is too long").into());
                }
                block.push(text.len() as u8);
                block.extend_from_slice(text.as_bytes());
            }
        }
        Ok(block)
    }
}
