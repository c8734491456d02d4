//! Sends a recorded HTTP request, and writes the answer in the transcript's form.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use remora_testkit::exchange::Exchange;

use super::body::{bytes, gunzip, written};
use super::transcript::{Answer, Block};

/// Time for which an endless response is read after its head.
const STREAM: Duration = Duration::from_millis(400);

pub struct Request<'a> {
    pub method: &'a str,
    pub path: &'a str,
    pub version: &'a str,
    pub headers: &'a [(String, String)],
    pub body: Option<&'a [u8]>,
}

/// An unprocessed response.
pub struct Raw {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
    pub took: Duration,
}

impl Raw {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }
}

/// Sends a request. Returns the response, or the reason why there is none.
pub fn send(to: SocketAddr, request: &Request<'_>, timeout: Duration) -> Result<Raw, String> {
    let Request { method, path, version, headers, body } = request;
    let has = |name: &str| headers.iter().any(|(known, _)| known.eq_ignore_ascii_case(name));
    let mut head = format!("{method} {path} {version}\r\n");
    if !has("host") && *version == "HTTP/1.1" {
        head += &format!("Host: {to}\r\n");
    }
    for (name, value) in *headers {
        head += &format!("{name}: {value}\r\n");
    }
    head += "Connection: close\r\n";
    if let Some(body) = body
        && !has("transfer-encoding")
    {
        head += &format!("Content-Length: {}\r\n", body.len());
    }
    let start = Instant::now();
    let mut exchange = Exchange::connect_raw(to, format!("{head}\r\n").as_bytes());
    exchange.send_body(body.unwrap_or_default());
    let endless = ["/v1/agent/monitor", "/v1/agent/metrics/stream"];
    let streams = endless.iter().any(|stream| path.starts_with(stream));
    while exchange.head.is_none() && streams && exchange.read(start + timeout) {}
    let finished = exchange.finish(if streams { STREAM } else { timeout });
    let took = start.elapsed();
    exchange.disconnect();
    match (exchange.head.take(), finished) {
        (Some(head), ended) if ended.is_ok() || streams => {
            let body =
                match head.headers.iter().any(|(n, v)| n == "content-encoding" && v == "gzip") {
                    true => gunzip(&exchange.body),
                    false => exchange.body,
                };
            Ok(Raw { status: head.status, headers: head.headers, body, took })
        }
        (_, Err("closed")) => Err("0 connection closed without an answer".to_owned()),
        _ => Err(format!("0 no answer within {} s", timeout.as_secs())),
    }
}

/// Sends a block's request. Returns the response in the transcript's form, and the unprocessed one
/// with its duration.
pub fn ask(to: SocketAddr, block: &Block, timeout: Duration) -> (Answer, Option<Raw>) {
    let (method, rest) = block.asked.split_once(' ').unwrap();
    let (path, version) = rest.split_once(' ').unwrap_or((rest, "HTTP/1.1"));
    let body = block.body.as_deref().map(bytes);
    let request = Request { method, path, version, headers: &block.headers, body: body.as_deref() };
    match send(to, &request, timeout) {
        Ok(raw) => {
            let body = written(&raw.body, &block.answer.body);
            let status = raw.status.to_string();
            let headers = raw.headers.clone();
            (Answer { status, headers, body, ..Answer::default() }, Some(raw))
        }
        Err(status) => (Answer { status, ..Answer::default() }, None),
    }
}
