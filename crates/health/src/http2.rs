//! HTTP/2 PING and gRPC health checks.

use bytes::{BufMut as _, Bytes, BytesMut};
use h2::client::{self, SendRequest};
use h2::{Ping, RecvStream};
use http::{HeaderMap, Request, header};

use remora_http::client::while_driven;
use remora_model::{Health, TlsTarget};
use remora_net::Connection;
use remora_net::dial::{Dialer, normalize_address};

const ALPN: &[&[u8]] = &[b"h2"];
/// Most bytes of a response that are kept. One of `grpc.health.v1` has a few bytes.
const MAX_RESPONSE: usize = 1024;
/// The value `SERVING` of `grpc.health.v1`'s `ServingStatus`.
const SERVING: u64 = 1;
/// The names of gRPC's codes, by number.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

async fn http2_handshake(
    io: Connection,
) -> Result<(SendRequest<Bytes>, client::Connection<Connection>), String> {
    client::handshake(io).await.map_err(|error| format!("http2: {error}"))
}

pub(super) async fn ping(
    dialer: &Dialer,
    address: &str,
    with: Option<&TlsTarget>,
) -> Result<(), String> {
    let io = dialer.open(address, with, ALPN).await.map_err(|error| error.to_string())?;
    let (_client, mut connection) = http2_handshake(io.stream).await?;
    let mut pinger =
        connection.ping_pong().ok_or("http2: cannot send a PING on this connection")?;
    let pong = while_driven(connection, pinger.ping(Ping::opaque())).await;
    pong.map(drop).map_err(|error| format!("http2: {error}"))
}

pub(super) async fn grpc(
    dialer: &Dialer,
    address: &str,
    service: &str,
    with: Option<&TlsTarget>,
) -> Result<(Health, String), String> {
    let unavailable = |why: String| {
        format!(
            "rpc error: code = Unavailable desc = connection error: desc = \"transport: Error \
             while dialing {why}\""
        )
    };
    let authority = normalize_address(address).map_err(|error| unavailable(error.to_string()))?;
    let io = dialer.open(&authority, with, ALPN).await;
    let io = io.map_err(|error| unavailable(error.to_string()))?;
    let (mut client, connection) = http2_handshake(io.stream).await.map_err(unavailable)?;
    let scheme = if with.is_some() { "https" } else { "http" };
    let request = Request::post(format!("{scheme}://{authority}/grpc.health.v1.Health/Check"))
        .header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers")
        .header(header::USER_AGENT, "Consul Health Check")
        .body(())
        .map_err(|error| unavailable(error.to_string()))?;
    let broken = |error: h2::Error| format!("rpc error: code = Unavailable desc = {error}");
    let exchange = async {
        let (answer, mut body) = client.send_request(request, false).map_err(broken)?;
        body.send_data(encode_request(service), true).map_err(broken)?;
        let (head, body) = answer.await.map_err(broken)?.into_parts();
        check_status(&head.headers)?;
        let (message, trailers) = read_message(body).await.map_err(broken)?;
        check_status(&trailers)?;
        Ok::<_, String>(message)
    };
    let message = while_driven(connection, exchange).await?;
    match status(&message) {
        SERVING => Ok((Health::Passing, format!("gRPC check {address}: success"))),
        _ => Err("gRPC application didn't report service healthy".to_owned()),
    }
}

/// Returns an error for a status other than OK, in the headers or in the trailers.
fn check_status(headers: &HeaderMap) -> Result<(), String> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let Some(status) = text("grpc-status") else { return Ok(()) };
    if status == "0" {
        return Ok(());
    }
    let code = status.parse::<usize>().ok().and_then(|code| CODES.get(code));
    let why = text("grpc-message").unwrap_or_default();
    Err(format!("rpc error: code = {} desc = {why}", code.unwrap_or(&"Unknown")))
}

/// Returns the framed `HealthCheckRequest`, which has one string: the service.
fn encode_request(service: &str) -> Bytes {
    let mut message = BytesMut::new();
    if !service.is_empty() {
        message.put_u8(0x0a);
        let mut length = service.len();
        while length >= 0x80 {
            message.put_u8((length % 0x80) as u8 | 0x80);
            length /= 0x80;
        }
        message.put_u8(length as u8);
        message.put_slice(service.as_bytes());
    }
    let mut framed = BytesMut::new();
    framed.put_u8(0);
    framed.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
    framed.put(message);
    framed.freeze()
}

async fn read_message(mut body: RecvStream) -> Result<(Vec<u8>, HeaderMap), h2::Error> {
    let mut message = Vec::new();
    while let Some(chunk) = body.data().await {
        let chunk = chunk?;
        body.flow_control().release_capacity(chunk.len())?;
        let room = MAX_RESPONSE.saturating_sub(message.len());
        message.extend_from_slice(chunk.get(..room.min(chunk.len())).unwrap_or_default());
    }
    Ok((message, body.trailers().await?.unwrap_or_default()))
}

/// Returns the status in a framed `HealthCheckResponse`: field 1, a small number. Without it the
/// status is 0, UNKNOWN.
fn status(framed: &[u8]) -> u64 {
    match framed.get(5..) {
        Some([0x08, status, ..]) => u64::from(*status),
        _ => 0,
    }
}
