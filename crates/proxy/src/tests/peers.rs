//! Clients and instances of both versions of HTTP, which a test moves step by step.
//!
//! A head is written as `GET /path` or `200`, followed by one line for each field.

use std::future::{pending, poll_fn};
use std::io;

use ::http::{HeaderMap, HeaderName, Request, Response};
use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};

use super::*;

pub(super) use Wire::{Http1, Http2};

/// The version of HTTP that a client uses, or the only one that an instance supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wire {
    Http1,
    Http2,
}

pub(super) const WIRES: [Wire; 2] = [Http1, Http2];
/// The versions of a client and of its instances.
pub(super) const PAIRS: [(Wire, Wire); 4] =
    [(Http1, Http1), (Http1, Http2), (Http2, Http1), (Http2, Http2)];

pub(super) const GRPC_CALL: &str = "POST /pkg.Service/Method\ncontent-type: application/grpc";
pub(super) const GRPC_RESPONSE: &str = "200\ncontent-type: application/grpc";

#[derive(Debug)]
pub(super) struct Head {
    /// The method and the target, or the status.
    pub line: String,
    /// The names are in lower case.
    pub fields: Vec<(String, String)>,
}

impl Head {
    /// Parses the notation of the tests, or a head of HTTP/1.1.
    fn parse(text: &str) -> Head {
        let mut lines = text.lines();
        let first = lines.next().unwrap();
        let line = match first.strip_prefix("HTTP/1.1 ") {
            Some(status) => &status[..3],
            None => first.trim_end_matches(" HTTP/1.1"),
        };
        let fields = lines.filter_map(|field| field.split_once(": "));
        let fields = fields.map(|(name, value)| (name.to_lowercase(), value.to_owned()));
        Head { line: line.to_owned(), fields: fields.collect() }
    }

    fn from_http2(line: String, headers: &HeaderMap) -> Head {
        let fields = headers.iter();
        let fields = fields
            .map(|(name, value)| (name.as_str().to_owned(), value.to_str().unwrap().to_owned()));
        Head { line, fields: fields.collect() }
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|field| field.0 == name).map(|field| field.1.as_str())
    }

    fn to_http1(&self, first_line: &str, has_body: bool) -> String {
        let mut text = format!("{first_line}\r\n");
        for (name, value) in &self.fields {
            text += &format!("{name}: {value}\r\n");
        }
        let framing = if has_body { "transfer-encoding: chunked" } else { "content-length: 0" };
        format!("{text}{framing}\r\n\r\n")
    }

    fn to_http2(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in &self.fields {
            headers.append(name.parse::<HeaderName>().unwrap(), value.parse().unwrap());
        }
        headers
    }

    /// Returns the length of the body over HTTP/1; none if it is chunked.
    fn length(&self) -> Option<usize> {
        let length = self.get("content-length").map_or(0, |length| length.parse().unwrap());
        self.get("transfer-encoding").is_none().then_some(length)
    }
}

/// How a message has ended for its receiver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum End {
    Complete,
    /// Trailers with this `grpc-status` have completed it.
    GrpcStatus(u8),
    /// The connection was closed before the end.
    Closed,
    Reset,
    StreamReset(Reason),
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> End {
        if error.kind() == io::ErrorKind::UnexpectedEof { End::Closed } else { End::Reset }
    }
}

impl From<h2::Error> for End {
    fn from(error: h2::Error) -> End {
        error.reason().map_or(End::Closed, End::StreamReset)
    }
}

/// One end of a request. It sends one body and receives the other.
pub(super) enum Link {
    /// Sends chunks. `unread`: the bytes left of the incoming body; none if more chunks follow.
    Http1 {
        stream: TcpStream,
        unread: Option<usize>,
    },
    Http2(Http2Stream),
}

#[derive(Default)]
pub(super) struct Http2Stream {
    /// Set for a client that waits for its response.
    response: Option<ResponseFuture>,
    /// Set for an instance.
    responder: Option<SendResponse<Bytes>>,
    outgoing: Option<SendStream<Bytes>>,
    incoming: Option<RecvStream>,
}

impl Link {
    /// Sends a piece of the body. An empty one ends the body.
    pub(super) async fn write(&mut self, data: &str) {
        match self {
            Link::Http1 { stream, .. } => {
                let chunk = format!("{:x}\r\n{data}\r\n", data.len());
                stream.write_all(chunk.as_bytes()).await.unwrap();
            }
            Link::Http2(stream) => {
                let frame = Bytes::copy_from_slice(data.as_bytes());
                stream.outgoing.as_mut().unwrap().send_data(frame, data.is_empty()).unwrap();
            }
        }
    }

    /// Sends the last piece of the body.
    pub(super) async fn finish(&mut self, data: &str) {
        if !data.is_empty() {
            self.write(data).await;
        }
        self.write("").await;
    }

    /// Sends a piece of the body, and waits until the other end has it.
    pub(super) async fn pass(&mut self, data: &str, receiver: &mut Link) {
        self.write(data).await;
        assert_eq!(soon(receiver.read()).await, Ok(data.to_owned()));
    }

    /// Returns the rest of the incoming body, and how it ends.
    pub(super) async fn read_to_end(&mut self) -> (String, End) {
        let mut body = String::new();
        loop {
            match soon(self.read()).await {
                Ok(data) => body.push_str(&data),
                Err(end) => return (body, end),
            }
        }
    }

    async fn read(&mut self) -> Result<String, End> {
        match self {
            Link::Http1 { stream, unread } => read_http1(stream, unread).await,
            Link::Http2(stream) => read_http2(stream.incoming.as_mut().unwrap()).await,
        }
    }

    /// Waits until an instance that has not responded yet learns that its client is gone.
    pub(super) async fn abandoned(&mut self) -> End {
        match self {
            Link::Http1 { stream, .. } => soon(stream.read_u8()).await.unwrap_err().into(),
            Link::Http2(stream) => {
                let responder = stream.responder.as_mut().unwrap();
                let reset = soon(poll_fn(|cx| responder.poll_reset(cx))).await;
                reset.map_or(End::Closed, End::StreamReset)
            }
        }
    }

    /// Resets the connection of HTTP/1, or the stream of HTTP/2 with this code.
    pub(super) fn reset(self, code: Reason) {
        match self {
            Link::Http1 { stream, .. } => stream.set_zero_linger().unwrap(),
            Link::Http2(stream) => match stream.outgoing {
                Some(mut outgoing) => outgoing.send_reset(code),
                None => stream.responder.unwrap().send_reset(code),
            },
        }
    }
}

async fn read_http1(stream: &mut TcpStream, unread: &mut Option<usize>) -> Result<String, End> {
    let size = match *unread {
        Some(length) => length,
        None => usize::from_str_radix(&read_line(stream).await?, 16).unwrap(),
    };
    let mut data = vec![0; size];
    stream.read_exact(&mut data).await?;
    if unread.is_none() {
        assert_eq!(read_line(stream).await?, "");
    }
    if unread.is_some() || size == 0 {
        *unread = Some(0);
    }
    if size == 0 { Err(End::Complete) } else { Ok(String::from_utf8(data).unwrap()) }
}

async fn read_line(stream: &mut TcpStream) -> Result<String, End> {
    let mut line = String::new();
    while !line.ends_with("\r\n") {
        line.push(char::from(stream.read_u8().await?));
    }
    Ok(line.trim_end().to_owned())
}

async fn read_http2(body: &mut RecvStream) -> Result<String, End> {
    if let Some(data) = body.data().await {
        return Ok(String::from_utf8(data?.to_vec()).unwrap());
    }
    let Some(trailers) = body.trailers().await? else { return Err(End::Complete) };
    Err(End::GrpcStatus(trailers["grpc-status"].to_str().unwrap().parse().unwrap()))
}

/// A client's connection, with its current request.
pub(super) struct Client {
    pub link: Link,
    sender: Option<SendRequest<Bytes>>,
}

impl Client {
    pub(super) async fn connect(wire: Wire, addr: SocketAddr) -> Client {
        let stream = TcpStream::connect(addr).await.unwrap();
        stream.set_nodelay(true).unwrap();
        if wire == Http1 {
            return Client { link: Link::Http1 { stream, unread: Some(0) }, sender: None };
        }
        let (sender, connection) = h2::client::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        Client { link: Link::Http2(Http2Stream::default()), sender: Some(sender) }
    }

    /// Returns a client for another stream of the same HTTP/2 connection.
    pub(super) fn share(&self) -> Client {
        Client { link: Link::Http2(Http2Stream::default()), sender: self.sender.clone() }
    }

    /// Sends a request without a body.
    pub(super) async fn send(&mut self, head: &str) {
        self.send_head(&Head::parse(head), false).await;
    }

    /// Sends the head of a request with a body of unknown length.
    pub(super) async fn begin(&mut self, head: &str) {
        self.send_head(&Head::parse(head), true).await;
    }

    async fn send_head(&mut self, head: &Head, has_body: bool) {
        match &mut self.link {
            Link::Http1 { stream, .. } => {
                let text = head.to_http1(&format!("{} HTTP/1.1\r\nhost: api", head.line), has_body);
                stream.write_all(text.as_bytes()).await.unwrap();
            }
            Link::Http2(stream) => {
                let (method, path) = head.line.split_once(' ').unwrap();
                let request = Request::builder().method(method).uri(format!("http://api{path}"));
                let mut request = request.body(()).unwrap();
                *request.headers_mut() = head.to_http2();
                let mut sender = soon(self.sender.clone().unwrap().ready()).await.unwrap();
                let (response, outgoing) = sender.send_request(request, !has_body).unwrap();
                stream.response = Some(response);
                stream.outgoing = Some(outgoing);
            }
        }
    }

    pub(super) async fn response(&mut self) -> Head {
        self.try_response().await.expect("a response")
    }

    pub(super) async fn try_response(&mut self) -> Result<Head, End> {
        match &mut self.link {
            Link::Http1 { stream, unread } => {
                let head = Head::parse(&soon(read_head(stream)).await.ok_or(End::Closed)?);
                *unread = head.length();
                Ok(head)
            }
            Link::Http2(stream) => {
                let (head, body) = soon(stream.response.take().unwrap()).await?.into_parts();
                stream.incoming = Some(body);
                Ok(Head::from_http2(head.status.as_str().to_owned(), &head.headers))
            }
        }
    }
}

/// A request as an instance got it.
#[derive(Debug)]
pub(super) struct Arrival {
    pub head: Head,
    pub instance: &'static str,
    /// The number of the connection among those of its instance.
    pub connection: usize,
}

/// A request that waits for the test to act as its instance.
pub(super) struct Call {
    pub arrival: Arrival,
    pub link: Link,
    orders: mpsc::UnboundedSender<Order>,
}

/// What the task of an instance's connection does next.
enum Order {
    /// Reads the next HTTP/1 request.
    Reuse(TcpStream),
    Close,
    Freeze,
}

impl Call {
    /// Sends the head of a response with a body of unknown length.
    pub(super) async fn begin(&mut self, head: &str) {
        self.send_head(&Head::parse(head), true).await;
    }

    /// Sends a whole response.
    pub(super) async fn respond(mut self, head: &str, body: &str) -> Arrival {
        self.send_head(&Head::parse(head), !body.is_empty()).await;
        if !body.is_empty() {
            self.link.finish(body).await;
        }
        self.complete()
    }

    async fn send_head(&mut self, head: &Head, has_body: bool) {
        match &mut self.link {
            Link::Http1 { stream, .. } => {
                let text = head.to_http1(&format!("HTTP/1.1 {} Any", head.line), has_body);
                stream.write_all(text.as_bytes()).await.unwrap();
            }
            Link::Http2(stream) => {
                let mut response = Response::builder().status(head.line.as_str()).body(()).unwrap();
                *response.headers_mut() = head.to_http2();
                let responder = stream.responder.as_mut().unwrap();
                stream.outgoing = Some(responder.send_response(response, !has_body).unwrap());
            }
        }
    }

    /// Leaves the connection open for the next request.
    pub(super) fn complete(self) -> Arrival {
        if let Link::Http1 { stream, .. } = self.link {
            let _ = self.orders.send(Order::Reuse(stream));
        }
        self.arrival
    }

    /// Closes the connection, as the end of the instance's process would.
    pub(super) fn close(self) {
        let _ = self.orders.send(Order::Close);
    }

    /// Stops reading and writing the connection, as a stopped process would.
    pub(super) fn freeze(&self) {
        let _ = self.orders.send(Order::Freeze);
    }
}

/// One connection of an instance.
struct Connection {
    instance: &'static str,
    number: usize,
    calls: mpsc::UnboundedSender<Call>,
}

/// Starts an instance that hands each request to the test.
pub(super) async fn start_instance(
    wire: Wire,
    instance: &'static str,
    calls: mpsc::UnboundedSender<Call>,
) -> App {
    let count = AtomicUsize::new(0);
    App::tcp(instance, move |stream| {
        let number = count.fetch_add(1, Ordering::SeqCst);
        let connection = Connection { instance, number, calls: calls.clone() };
        async move {
            stream.set_nodelay(true).unwrap();
            match wire {
                Http1 => connection.serve_http1(stream).await,
                Http2 => connection.serve_http2(stream).await,
            }
        }
    })
    .await
}

impl Connection {
    fn hand_over(&self, head: Head, link: Link, orders: mpsc::UnboundedSender<Order>) {
        let arrival = Arrival { head, instance: self.instance, connection: self.number };
        let _ = self.calls.send(Call { arrival, link, orders });
    }

    async fn serve_http1(self, mut stream: TcpStream) {
        while let Some(text) = read_head(&mut stream).await {
            if text.starts_with("PRI ") {
                let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
                return;
            }
            let head = Head::parse(&text);
            let link = Link::Http1 { stream, unread: head.length() };
            let (sender, mut orders) = mpsc::unbounded_channel();
            self.hand_over(head, link, sender);
            let Some(Order::Reuse(reused)) = orders.recv().await else { return };
            stream = reused;
        }
    }

    async fn serve_http2(self, stream: TcpStream) {
        let Ok(mut connection) = h2::server::handshake(stream).await else { return };
        let (sender, mut orders) = mpsc::unbounded_channel();
        loop {
            // An order goes first: h2 would send a reset for the stream that was dropped with it.
            let accepted = tokio::select! {
                biased;
                order = orders.recv() => {
                    if matches!(order, Some(Order::Freeze)) {
                        pending::<()>().await;
                    }
                    return;
                }
                accepted = connection.accept() => accepted,
            };
            let Some(Ok((request, responder))) = accepted else { return };
            let (parts, body) = request.into_parts();
            let line = format!("{} {}", parts.method, parts.uri.path_and_query().unwrap());
            let mut head = Head::from_http2(line, &parts.headers);
            head.fields.push(("host".to_owned(), parts.uri.authority().unwrap().to_string()));
            let stream = Http2Stream {
                responder: Some(responder),
                incoming: Some(body),
                ..Http2Stream::default()
            };
            self.hand_over(head, Link::Http2(stream), sender.clone());
        }
    }
}
