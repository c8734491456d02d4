//! Benchmark of many blocking queries on one agent. It measures how soon all queries return after a
//! change. It also measures what waiting queries cost while other services change.
//!
//! `scripts/bench lookup` starts the server and runs this:
//! `cargo bench -p remora-benches --bench lookup -- ADDRESS WAITERS SECONDS`.
//! It prints a line before each phase, and then waits for a line on standard input. Meanwhile the
//! script can measure the server. The client uses plain HTTP/1.1 with one request per connection,
//! and leaves connections open as other clients do.

use std::io::{BufRead as _, Write as _};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::runtime::Builder;
use tokio::task::JoinSet;

/// Number of connections that are opened concurrently.
const CONCURRENT_CONNECTS: usize = 100;
/// The service that all queries wait for first. Then they wait for the other ones, while further
/// services change.
const ONE: &str = "bench-one";
const OTHERS: usize = 1000;
/// Number of changing services, changes per second, and services per change: 1,000 updates a
/// second.
const BUSY: usize = 100;
const TICKS: u32 = 20;
const SERVICES_PER_CHANGE: usize = 50;
/// Time after the last request until all queries are waiting.
const SETTLE: Duration = Duration::from_secs(3);
/// Responses after this time are an error.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

struct Answer {
    status: u16,
    index: u64,
    body: String,
}

fn main() -> anyhow::Result<()> {
    // Cargo adds flags of its own. As a test, it passes nothing else.
    let arguments: Vec<String> = std::env::args().skip(1).filter(|a| !a.starts_with('-')).collect();
    let [address, waiters, seconds] = arguments.as_slice() else {
        println!("usage: lookup ADDRESS WAITERS SECONDS (scripts/bench lookup does it)");
        return Ok(());
    };
    let (at, waiters, seconds) = (address.parse()?, waiters.parse()?, seconds.parse()?);
    let runtime = Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        measure_wakeup(at, waiters).await?;
        measure_other_services(at, waiters, seconds).await
    })
}

/// Prints a line, and waits for the script's reply.
fn announce(line: &str) -> anyhow::Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{line}")?;
    out.flush()?;
    let mut reply = String::new();
    ensure!(std::io::stdin().lock().read_line(&mut reply)? > 0, "standard input is closed");
    Ok(())
}

/// Measures how fast all queries return when the one service that they wait for changes.
async fn measure_wakeup(at: SocketAddr, waiters: usize) -> anyhow::Result<()> {
    change(at, &registration(ONE, 1)).await?;
    let path = format!("/v1/health/service/{ONE}");
    let index = send_request(at, "GET", &path, "").await?.index;
    announce("alone")?;
    let path = format!("{path}?index={index}&wait=300s");
    let mut waiting = wait(at, (0..waiters).map(|_| path.clone())).await?;
    announce("waiting")?;
    let began = Instant::now();
    let changing = tokio::spawn(async move { change(at, &registration(ONE, 2)).await });
    let mut times = Vec::with_capacity(waiters);
    // Connections stay open: closing them would take time on both sides during the measurement.
    let mut open = Vec::with_capacity(waiters);
    while let Some(answered) = tokio::time::timeout(RESPONSE_TIMEOUT, waiting.join_next()).await? {
        let (arrived, answer, stream) = answered??;
        open.push(stream);
        ensure!(answer.status == 200, "a query was answered with {}", answer.status);
        ensure!(answer.index > index && answer.body.contains("\"Port\":2"), "an old answer");
        times.push((arrived - began).as_secs_f64() * 1000.0);
    }
    changing.await??;
    times.sort_by(f64::total_cmp);
    let at = |part: f64| times[((times.len() - 1) as f64 * part) as usize];
    announce(&format!("woken {:.1} {:.1}", at(0.5), at(1.0)))
}

/// Changes services, first without blocking queries, and then with queries that wait for other
/// services.
async fn measure_other_services(
    at: SocketAddr,
    waiters: usize,
    seconds: u32,
) -> anyhow::Result<()> {
    for first in (0..OTHERS).step_by(SERVICES_PER_CHANGE) {
        let services = first..first + SERVICES_PER_CHANGE;
        apply(at, services.map(|nth| step(&format!("bench-other-{nth}"), 1))).await?;
    }
    announce("quiet")?;
    let rate = churn(at, seconds, 0).await?;
    announce(&format!("changed {rate:.0}"))?;
    let mut paths = Vec::with_capacity(waiters);
    for nth in 0..OTHERS.min(waiters) {
        let path = format!("/v1/health/service/bench-other-{nth}");
        let index = send_request(at, "GET", &path, "").await?.index;
        paths.push(format!("{path}?index={index}&wait=300s"));
    }
    let mut waiting = wait(at, paths.into_iter().cycle().take(waiters)).await?;
    announce("waiting")?;
    let rate = churn(at, seconds, 1).await?;
    let early = std::iter::from_fn(|| waiting.try_join_next()).count();
    announce(&format!("changed {rate:.0} {early}"))
}

/// Sends one request for each path. Returns once all of them can be assumed to wait.
async fn wait(
    at: SocketAddr,
    paths: impl Iterator<Item = String>,
) -> anyhow::Result<JoinSet<anyhow::Result<(Instant, Answer, TcpStream)>>> {
    let (mut waiting, mut opening) = (JoinSet::new(), JoinSet::new());
    let mut paths = paths.peekable();
    while paths.peek().is_some() || !opening.is_empty() {
        while opening.len() < CONCURRENT_CONNECTS
            && let Some(path) = paths.next()
        {
            opening.spawn(async move { open(at, "GET", &path, "").await });
        }
        if let Some(opened) = opening.join_next().await {
            let mut stream = opened??;
            waiting.spawn(async move {
                let answer = read(&mut stream).await?;
                Ok((Instant::now(), answer, stream))
            });
        }
    }
    tokio::time::sleep(SETTLE).await;
    match waiting.try_join_next() {
        None => Ok(waiting),
        Some(answered) => {
            let answer = answered??.1;
            bail!("a query did not wait: {} {}", answer.status, answer.body)
        }
    }
}

/// Changes services for some seconds. Returns the number of changes per second.
async fn churn(at: SocketAddr, seconds: u32, round: usize) -> anyhow::Result<f64> {
    let began = Instant::now();
    for tick in 0..seconds * TICKS {
        let due = began + Duration::from_secs(1) * tick / TICKS;
        tokio::time::sleep_until(due.into()).await;
        let port = 1000 + 20_000 * round + tick as usize;
        let first = tick as usize * SERVICES_PER_CHANGE % BUSY;
        let steps = (first..first + SERVICES_PER_CHANGE)
            .map(|nth| step(&format!("bench-busy-{nth}"), port));
        apply(at, steps).await?;
    }
    let changes = f64::from(seconds * TICKS) * SERVICES_PER_CHANGE as f64;
    Ok(changes / began.elapsed().as_secs_f64().max(seconds.into()))
}

fn registration(service: &str, port: usize) -> String {
    format!(
        r#"{{"Node":"bench","Address":"10.9.0.1","SkipNodeUpdate":true,"Service":{{"Service":"{service}","Port":{port}}}}}"#
    )
}

async fn change(at: SocketAddr, body: &str) -> anyhow::Result<()> {
    let answer = send_request(at, "PUT", "/v1/catalog/register", body).await?;
    ensure!(answer.status == 200, "register: {} {}", answer.status, answer.body);
    Ok(())
}

fn step(service: &str, port: usize) -> String {
    format!(
        r#"{{"Service":{{"Verb":"set","Node":"bench","Service":{{"ID":"{service}","Service":"{service}","Port":{port}}}}}}}"#
    )
}

async fn apply(at: SocketAddr, steps: impl Iterator<Item = String>) -> anyhow::Result<()> {
    let body = format!("[{}]", steps.collect::<Vec<_>>().join(","));
    let answer = send_request(at, "PUT", "/v1/txn", &body).await?;
    ensure!(answer.status == 200, "txn: {} {}", answer.status, answer.body);
    Ok(())
}

async fn send_request(
    at: SocketAddr,
    method: &str,
    path: &str,
    body: &str,
) -> anyhow::Result<Answer> {
    read(&mut open(at, method, path, body).await?).await
}

async fn open(at: SocketAddr, method: &str, path: &str, body: &str) -> anyhow::Result<TcpStream> {
    let mut stream = TcpStream::connect(at).await.context("a connection")?;
    stream.set_nodelay(true)?;
    let length = body.len();
    let request =
        format!("{method} {path} HTTP/1.1\r\nHost: {at}\r\nContent-Length: {length}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).await?;
    Ok(stream)
}

async fn read(stream: &mut TcpStream) -> anyhow::Result<Answer> {
    let mut all = Vec::with_capacity(2048);
    loop {
        ensure!(stream.read_buf(&mut all).await? > 0, "the connection ended before the answer");
        if let Some(answer) = parse_answer(&all)? {
            return Ok(answer);
        }
    }
}

/// Parses a response. Returns none if it is not complete. A chunked body keeps its chunk sizes.
fn parse_answer(all: &[u8]) -> anyhow::Result<Option<Answer>> {
    let text = String::from_utf8_lossy(all);
    let Some((head, body)) = text.split_once("\r\n\r\n") else { return Ok(None) };
    let header = |name: &str| {
        let mut fields = head.lines().filter_map(|line| line.split_once(": "));
        fields.find_map(|(key, value)| key.eq_ignore_ascii_case(name).then_some(value))
    };
    let complete = match header("content-length") {
        Some(length) => body.len() >= length.parse()?,
        None => body.ends_with("0\r\n\r\n"),
    };
    let status = head.split(' ').nth(1).context("no status")?.parse()?;
    let index = header("x-consul-index").and_then(|index| index.parse().ok()).unwrap_or_default();
    Ok(complete.then(|| Answer { status, index, body: body.to_owned() }))
}
