//! Raw requests over HTTP/2, and gRPC messages that no client library would send.

use std::io::{Read as _, Write as _};

use bytes::Bytes;
use h2::client::SendRequest;
use http::{HeaderMap, Request};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;

use remora_testkit::{Agent, AgentSpec};

use super::Outcome;

pub async fn connect(agent: &Agent) -> SendRequest<Bytes> {
    let stream = TcpStream::connect(agent.spec.loopback.http()).await.unwrap();
    let (client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    client.ready().await.unwrap()
}

/// Sends a GET request with one header of that length.
pub fn get_with_header(agent: &Agent, len: usize) -> Outcome {
    let url = format!("http://{}/v1/status/leader", agent.spec.loopback.http());
    let request = Request::get(url).header("x-padding", super::text(len)).body(()).unwrap();
    Runtime::new().unwrap().block_on(async {
        let (response, _body) = connect(agent).await.send_request(request, true).unwrap();
        match response.await {
            Ok(response) => (response.status().as_u16(), response.status().to_string()),
            Err(error) => (0, error.to_string()),
        }
    })
}

pub fn grpc_request(agent: &Agent, method: &str) -> Request<()> {
    let url = format!("http://{}/etcdserverpb.{method}", agent.spec.loopback.http());
    Request::post(url).header("content-type", "application/grpc").body(()).unwrap()
}

/// Sends the messages, and returns the error or the response to the last one.
pub fn grpc(agent: &Agent, method: &str, messages: &[Vec<u8>]) -> Outcome {
    Runtime::new().unwrap().block_on(async {
        let request = grpc_request(agent, method);
        let (response, mut body) = connect(agent).await.send_request(request, false).unwrap();
        for message in messages {
            let framed = [&prefix(message.len())[..], &message[..]].concat();
            body.send_data(framed.into(), false).unwrap();
        }
        body.send_data(Bytes::new(), true).unwrap();
        let (head, mut responses) = response.await.unwrap().into_parts();
        let mut received = Vec::new();
        while let Some(Ok(data)) = responses.data().await {
            responses.flow_control().release_capacity(data.len()).unwrap();
            received.extend_from_slice(&data);
            if let Some(last) = nth_message(&received, messages.len() - 1) {
                return (200, String::from_utf8_lossy(last).into_owned());
            }
        }
        let trailers = responses.trailers().await.ok().flatten();
        (400, error_text(&trailers.unwrap_or(head.headers)))
    })
}

pub fn prefix(len: usize) -> [u8; 5] {
    let [a, b, c, d] = u32::try_from(len).unwrap().to_be_bytes();
    [0, a, b, c, d]
}

fn nth_message(framed: &[u8], nth: usize) -> Option<&[u8]> {
    let len = u32::from_be_bytes(framed.get(1..5)?.try_into().unwrap()) as usize;
    let (message, rest) = framed[5..].split_at_checked(len)?;
    if nth == 0 { Some(message) } else { nth_message(rest, nth - 1) }
}

fn error_text(headers: &HeaderMap) -> String {
    let message = headers.get("grpc-message").map(|message| message.to_str().unwrap());
    message.unwrap_or_default().replace("%20", " ")
}

/// Encodes a length-delimited protobuf field.
pub fn field(number: u8, content: &[u8]) -> Vec<u8> {
    let mut encoded = vec![(number << 3) | 2];
    prost::encode_length_delimiter(content.len(), &mut encoded).unwrap();
    encoded.extend_from_slice(content);
    encoded
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let len = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&len[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// A client library sends these frames when its calls reach their deadline while the agent is paused.
#[test]
fn calls_that_were_cancelled_before_they_were_read_leave_the_connection_open() {
    const HEADERS: u8 = 1;
    const RESET: u8 = 3;
    const SETTINGS: u8 = 4;
    const GO_AWAY: u8 = 7;
    const LAST_STREAM: u32 = 201;
    // `GET /` with the authority `a`, from HPACK's static table. The flags end the headers and the stream.
    let request = |stream| frame(HEADERS, 5, stream, b"\x82\x86\x84\x01\x01a");
    let mut bytes = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &frame(SETTINGS, 0, 0, &[])[..]].concat();
    for stream in (1..LAST_STREAM).step_by(2) {
        bytes.extend([request(stream), frame(RESET, 0, stream, &8_u32.to_be_bytes())].concat());
    }
    bytes.extend(request(LAST_STREAM));
    let agent = Agent::start(AgentSpec::server("server"));
    let mut connection = std::net::TcpStream::connect(agent.spec.loopback.http()).unwrap();
    connection.write_all(&bytes).unwrap();
    loop {
        let mut head = [0; 9];
        connection.read_exact(&mut head).unwrap();
        let [a, b, c, kind, _, stream @ ..] = head;
        assert_ne!(kind, GO_AWAY);
        if (kind, u32::from_be_bytes(stream)) == (HEADERS, LAST_STREAM) {
            break;
        }
        connection.read_exact(&mut vec![0; u32::from_be_bytes([0, a, b, c]) as usize]).unwrap();
    }
}
