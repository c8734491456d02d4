//! Raw requests over HTTP/2, and gRPC messages that no client library would send.

use bytes::Bytes;
use h2::client::SendRequest;
use http::{HeaderMap, Request};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;

use remora_testkit::Agent;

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
