//! A steady stream of writes that records which were acknowledged.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{MissedTickBehavior, timeout};

use super::wait::eventually;

/// Far longer than an agent takes to answer or reject a write.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Without a bound, a cluster that is slower than the load builds a backlog in which every write
/// times out.
const MAX_IN_FLIGHT: usize = 16;

/// A load that writes the keys `<prefix><n>`, through the given agents in turn, until it is
/// stopped.
pub struct Load {
    runtime: Runtime,
    writer: JoinHandle<()>,
    stop: Arc<AtomicBool>,
    tally: Arc<Mutex<Tally>>,
}

/// The numbers of the acknowledged writes, the errors of the others, and the count of all.
#[derive(Debug, Default, Clone)]
pub struct Tally {
    pub acknowledged: BTreeSet<u64>,
    pub failures: Vec<String>,
    pub sent: u64,
}

impl Load {
    /// Starts at most `per_second` writes per second, and fewer if the agents are slow.
    pub fn start(prefix: &str, agents: &[String], per_second: u32) -> Load {
        let runtime = Runtime::new().unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let tally = Arc::new(Mutex::new(Tally::default()));
        let urls: Vec<String> =
            agents.iter().map(|agent| format!("http://{agent}/v1/kv/{prefix}")).collect();
        let writer = runtime.spawn(write(urls, per_second, stop.clone(), tally.clone()));
        Load { runtime, writer, stop, tally }
    }

    pub fn tally(&self) -> Tally {
        self.tally.lock().clone()
    }

    /// Waits until `count` writes that are sent after this call are acknowledged.
    pub fn wait_for_writes(&self, count: usize) {
        let next = self.tally().sent + 1;
        eventually("writes are acknowledged", TIMEOUT, || {
            let tally = self.tally();
            let acknowledged = tally.acknowledged.range(next..).count();
            let sent = tally.sent + 1 - next;
            if acknowledged >= count { Ok(()) } else { Err(format!("{acknowledged} of {sent}")) }
        });
    }

    /// Stops the load. Waits for the writes in flight, so that a slow one does not count as failed.
    pub fn stop(self) -> Tally {
        self.stop.store(true, Ordering::Relaxed);
        let writer = self.writer;
        let drained = self.runtime.block_on(async { timeout(TIMEOUT, writer).await });
        drained.expect("every write gets a response").unwrap();
        self.tally.lock().clone()
    }
}

async fn write(
    urls: Vec<String>,
    per_second: u32,
    stop: Arc<AtomicBool>,
    tally: Arc<Mutex<Tally>>,
) {
    let client = Client::builder(TokioExecutor::new()).build_http();
    let mut tick = tokio::time::interval(Duration::from_secs(1) / per_second);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let slots = Arc::new(Semaphore::new(MAX_IN_FLIGHT));
    let mut writes = JoinSet::new();
    let mut n = 0;
    while !stop.load(Ordering::Relaxed) {
        tick.tick().await;
        let slot = slots.clone().acquire_owned().await.unwrap();
        n += 1;
        tally.lock().sent = n;
        let url = format!("{}{n}", urls[usize::try_from(n).unwrap() % urls.len()]);
        let (client, tally) = (client.clone(), tally.clone());
        writes.spawn(async move {
            let _slot = slot;
            match put(&client, &url).await {
                Ok(()) => _ = tally.lock().acknowledged.insert(n),
                Err(error) => tally.lock().failures.push(format!("{url}: {error:?}")),
            }
        });
    }
    writes.join_all().await;
}

async fn put(
    client: &Client<HttpConnector, Full<&'static [u8]>>,
    url: &str,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let request = http::Request::put(url).body(Full::new(&b"written"[..]))?;
    let (head, body) = client.request(request).await?.into_parts();
    let body = body.collect().await?.to_bytes();
    if head.status != 200 || body.trim_ascii() != b"true" {
        return Err(format!("{} {}", head.status, body.escape_ascii()).into());
    }
    Ok(())
}
