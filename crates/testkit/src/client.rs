//! Queries agents: over HTTP, and with dig.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use super::process::kill_at_exit;

/// An HTTP response.
#[derive(Debug, Clone)]
pub struct Answer {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Answer {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|error| panic!("{error} in {:?}", self.text()))
    }

    /// Returns the value of a header. Names are case-insensitive.
    pub fn header(&self, name: &str) -> Option<&str> {
        let found = self.headers.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.as_str())
    }
}

/// An HTTP client of one agent. It costs a fraction of a process of curl, of which tests that wait
/// for something would start thousands.
#[derive(Debug, Clone)]
pub struct Client {
    authority: String,
    token: Option<String>,
}

impl Client {
    pub fn new(authority: &str) -> Client {
        Client { authority: authority.to_owned(), token: None }
    }

    /// Returns a client of another agent with the same token.
    pub fn at(&self, authority: &str) -> Client {
        Client { authority: authority.to_owned(), ..self.clone() }
    }

    /// Returns a client that sends the secret of an ACL token.
    pub fn with_token(&self, secret: &str) -> Client {
        Client { token: Some(secret.to_owned()), ..self.clone() }
    }

    pub fn get(&self, path: &str) -> Result<Answer, String> {
        self.request("GET", path, None)
    }

    pub fn put(&self, path: &str, body: impl AsRef<[u8]>) -> Result<Answer, String> {
        self.request("PUT", path, Some(body.as_ref()))
    }

    pub fn post(&self, path: &str, body: impl AsRef<[u8]>) -> Result<Answer, String> {
        self.request("POST", path, Some(body.as_ref()))
    }

    pub fn delete(&self, path: &str) -> Result<Answer, String> {
        self.request("DELETE", path, None)
    }

    pub fn request(&self, method: &str, path: &str, body: Option<&[u8]>) -> Result<Answer, String> {
        let mut head = format!("{method} {path} HTTP/1.1\r\nHost: {}\r\n", self.authority);
        head.push_str("Accept: */*\r\nConnection: close\r\n");
        if let Some(token) = &self.token {
            let name = if path.starts_with("/v3") { "Authorization" } else { "X-Consul-Token" };
            head.push_str(&format!("{name}: {token}\r\n"));
        }
        if let Some(body) = body {
            let kind = "application/x-www-form-urlencoded";
            head.push_str(&format!("Content-Type: {kind}\r\nContent-Length: {}\r\n", body.len()));
        }
        head.push_str("\r\n");
        let raw = exchange(&self.authority, &[head.as_bytes(), body.unwrap_or_default()].concat());
        let url = format!("http://{}{path}", self.authority);
        let raw = raw.map_err(|error| format!("{url}: {error}"))?;
        parse(&raw).ok_or_else(|| format!("{url}: no whole HTTP answer"))
    }
}

/// Sends a request and reads until the connection ends.
fn exchange(authority: &str, request: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(authority)?;
    stream.set_read_timeout(Some(Duration::from_secs(45)))?;
    // The agent may respond before it has read everything.
    let sent = stream.write_all(request);
    let mut answer = Vec::new();
    let read = stream.read_to_end(&mut answer);
    if answer.is_empty() {
        sent?;
        read?;
    }
    Ok(answer)
}

/// Returns none if the response is incomplete.
fn parse(raw: &[u8]) -> Option<Answer> {
    let end = raw.windows(4).position(|four| four == b"\r\n\r\n")?;
    let head = std::str::from_utf8(&raw[..end]).ok()?;
    let mut lines = head.split("\r\n");
    let status = lines.next()?.split(' ').nth(1)?.parse().ok()?;
    let header = |line: &str| {
        line.split_once(':').map(|(name, value)| (name.to_owned(), value.trim().to_owned()))
    };
    let headers = lines.filter_map(header).collect();
    let mut answer = Answer { status, headers, body: raw[end + 4..].into() };
    if answer.header("transfer-encoding").is_some() {
        answer.body = decode_chunked(&answer.body)?;
    } else if let Some(length) = answer.header("content-length") {
        answer.body.get(..length.parse().ok()?)?;
    }
    Some(answer)
}

/// Returns the data of a chunked body.
fn decode_chunked(mut chunks: &[u8]) -> Option<Vec<u8>> {
    let mut data = Vec::new();
    loop {
        let line = chunks.windows(2).position(|two| two == b"\r\n")?;
        let size = std::str::from_utf8(&chunks[..line]).ok()?;
        let size = usize::from_str_radix(size, 16).ok()?;
        if size == 0 {
            return Some(data);
        }
        data.extend(chunks.get(line + 2..line + 2 + size)?);
        chunks = chunks.get(line + 2 + size + 2..)?;
    }
}

/// Runs a program to its end. Returns its standard output, or an error with all of its output.
pub fn run(program: &str, args: &[&str]) -> Result<String, String> {
    run_with(program, args, "")
}

/// Runs a program like [`run`], with `input` on its standard input.
pub fn run_with(program: &str, args: &[&str], input: &str) -> Result<String, String> {
    let failed = |error: std::io::Error| format!("{program}: {error}");
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = kill_at_exit(&mut command).spawn().map_err(failed)?;
    // The program may end before it has read all input. Its exit status reports the error.
    let _ = child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
    let output = child.wait_with_output().map_err(failed)?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() {
        Ok(text(&output.stdout))
    } else {
        Err(format!("{program} {args:?}: {}{}", text(&output.stdout), text(&output.stderr)))
    }
}

/// Runs `dig +short` over UDP. Returns the lines of the answer, sorted.
pub fn dig(server: std::net::Ipv4Addr, name: &str, kind: &str) -> Vec<String> {
    dig_with(server, name, kind, &[])
}

pub fn dig_tcp(server: std::net::Ipv4Addr, name: &str, kind: &str) -> Vec<String> {
    dig_with(server, name, kind, &["+tcp"])
}

fn dig_with(server: std::net::Ipv4Addr, name: &str, kind: &str, more: &[&str]) -> Vec<String> {
    let server = format!("@{server}");
    let mut args = vec![&server, "-p", "8600", "+short", "+tries=1", "+time=30", name, kind];
    args.extend(more);
    let output = run("dig", &args).unwrap();
    let mut lines: Vec<String> = output.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}
