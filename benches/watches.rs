//! Benchmark of many etcd watches on one prefix during steady writes. It measures how much the
//! watches slow down the writes. It also measures how many events arrive, and how late.
//!
//! `scripts/bench watches` starts the server and runs this:
//! `cargo bench -p remora-benches --bench watches -- AUTHORITY WATCHES WRITES SECONDS`.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures::{StreamExt, future, stream};
use http::uri::PathAndQuery;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use parking_lot::Mutex;
use tokio::runtime::Builder;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::client::Grpc;
use tonic_prost::ProstCodec;

use remora_etcd_proto as proto;

use proto::watch_request::RequestUnion;
use proto::{PutRequest, PutResponse, WatchCreateRequest, WatchRequest, WatchResponse};

/// Number of connections. Each has one stream, and the watches are spread over them.
const CONNECTIONS: usize = 20;
/// Number of writers, which take turns. There are so many that a slow response doesn't delay the
/// next writes.
const WRITERS: u32 = 50;
const PREFIX: &str = "watched/";
const PREFIX_END: &str = "watched0";
/// Size of a value. Its first eight bytes contain the time when it was sent.
const VALUE: usize = 128;
/// Events that arrive later than this after the last write count as lost.
const CATCH_UP: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum size of a response. A watch that lags behind receives many events at once.
const MAX_RESPONSE_SIZE: usize = 64 << 20;

type Connection = Grpc<Client<HttpConnector, tonic::body::Body>>;

/// A histogram of durations in microseconds. Each power of two has eight buckets.
#[derive(Default)]
struct Histogram {
    counts: Vec<u64>,
}

impl Histogram {
    fn record(&mut self, time: Duration) {
        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX).max(8);
        let doublings = micros.ilog2() - 3;
        let step = (u64::from(doublings) * 8 + (micros >> doublings) % 8) as usize;
        self.counts.resize(self.counts.len().max(step + 1), 0);
        self.counts[step] += 1;
    }

    fn add(&mut self, other: &Histogram) {
        self.counts.resize(self.counts.len().max(other.counts.len()), 0);
        for (count, more) in self.counts.iter_mut().zip(&other.counts) {
            *count += more;
        }
    }

    fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Returns a percentile in milliseconds, which is at most an eighth too low.
    fn percentile(&self, part: f64) -> f64 {
        let mut left = (self.count() as f64 * part).ceil() as u64;
        let reaches = |count: &u64| {
            left = left.saturating_sub(*count);
            left == 0
        };
        let step = self.counts.iter().position(reaches).unwrap_or(0);
        ((8 + step as u64 % 8) << (step / 8)) as f64 / 1000.0
    }
}

struct Plan {
    authority: String,
    watches: usize,
    /// Writes per second.
    writes: u32,
    seconds: u32,
    /// Start of the program. The times in values are relative to it.
    began: Instant,
}

fn main() -> anyhow::Result<()> {
    // Cargo adds flags of its own. As a test, it passes nothing else.
    let arguments: Vec<String> = std::env::args().skip(1).filter(|a| !a.starts_with('-')).collect();
    let [authority, watches, writes, seconds] = arguments.as_slice() else {
        println!("usage: watches AUTHORITY WATCHES WRITES SECONDS (scripts/bench watches does it)");
        return Ok(());
    };
    let plan = Arc::new(Plan {
        authority: authority.clone(),
        watches: watches.parse()?,
        writes: writes.parse()?,
        seconds: seconds.parse()?,
        began: Instant::now(),
    });
    // The writers have their own thread, so that events for watches don't delay them.
    let writers = Builder::new_current_thread().enable_all().build()?;
    let quiet = writers.block_on(write(&plan))?;
    println!("{:.2} {:.2}", quiet.percentile(0.5), quiet.percentile(0.99));

    let runtime = Builder::new_multi_thread().enable_all().build()?;
    let mut watching = runtime.block_on(WatchSet::begin(&plan))?;
    println!("watching");
    let began = Instant::now();
    let busy = writers.block_on(write(&plan))?;
    let written = Instant::now();
    let due = busy.count() * watching.watches;
    watching.catch_up(due)?;
    let (lags, took) = (watching.lags(), began.elapsed().as_secs_f64());
    println!(
        "{:.2} {:.2} {:.0} {:.2} {:.1} {:.1} {:.1}",
        busy.percentile(0.5),
        busy.percentile(0.99),
        lags.count() as f64 / took,
        100.0 * lags.count() as f64 / due as f64,
        lags.percentile(0.5),
        lags.percentile(0.99),
        written.elapsed().as_secs_f64(),
    );
    Ok(())
}

async fn connect(authority: &str) -> anyhow::Result<Connection> {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    let client = Client::builder(TokioExecutor::new()).http2_only(true).build(connector);
    let mut connection = Grpc::with_origin(client, format!("http://{authority}").parse()?);
    connection.ready().await?;
    Ok(connection.max_decoding_message_size(MAX_RESPONSE_SIZE))
}

/// Writes at a fixed rate, even if responses are late. Returns the duration of each write.
async fn write(plan: &Arc<Plan>) -> anyhow::Result<Histogram> {
    let first = Instant::now();
    let mut writers = JoinSet::new();
    for number in 0..WRITERS {
        let connection = connect(&plan.authority).await?;
        writers.spawn(write_some(plan.clone(), connection, first, number));
    }
    let mut all = Histogram::default();
    while let Some(times) = writers.join_next().await {
        all.add(&times??);
    }
    Ok(all)
}

/// Sends the writes of one writer.
async fn write_some(
    plan: Arc<Plan>,
    mut connection: Connection,
    first: Instant,
    number: u32,
) -> anyhow::Result<Histogram> {
    let mut times = Histogram::default();
    for nth in (number..plan.writes * plan.seconds).step_by(WRITERS as usize) {
        let mut due = first + Duration::from_secs(1) * nth / plan.writes;
        // A write that starts late is measured from the time when it was due.
        if Instant::now() < due {
            tokio::time::sleep_until(due.into()).await;
            due = Instant::now();
        }
        let sent = u64::try_from(plan.began.elapsed().as_micros())?;
        let mut value = vec![b'v'; VALUE];
        value[..8].copy_from_slice(&sent.to_be_bytes());
        let key = format!("{PREFIX}{:04}", nth % 1000).into();
        let put = PutRequest { key, value: value.into(), ..PutRequest::default() };
        let path = PathAndQuery::from_static("/etcdserverpb.KV/Put");
        connection.ready().await?;
        let codec = ProstCodec::<_, PutResponse>::default();
        connection.unary(tonic::Request::new(put), path, codec).await.context("a put")?;
        times.record(due.elapsed());
    }
    Ok(times)
}

/// All watches, with the delays of their events for each connection.
struct WatchSet {
    watches: u64,
    lags: Vec<Arc<Mutex<Histogram>>>,
    streams: JoinSet<anyhow::Result<()>>,
}

impl WatchSet {
    /// Creates all watches, and waits until the server has confirmed them.
    async fn begin(plan: &Arc<Plan>) -> anyhow::Result<WatchSet> {
        let each = plan.watches.div_ceil(CONNECTIONS);
        let (begun, mut beginning) = mpsc::channel(CONNECTIONS);
        let (mut lags, mut streams) = (Vec::new(), JoinSet::new());
        for _ in 0..CONNECTIONS {
            let connection = connect(&plan.authority).await?;
            let own = Arc::<Mutex<Histogram>>::default();
            lags.push(own.clone());
            streams.spawn(watch(plan.clone(), connection, each, own, begun.clone()));
        }
        drop(begun);
        for _ in 0..CONNECTIONS {
            if beginning.recv().await.is_none() {
                break;
            }
        }
        let mut watching = WatchSet { watches: (each * CONNECTIONS) as u64, lags, streams };
        watching.check_streams()?;
        Ok(watching)
    }

    /// Returns the error of a stream that has ended.
    fn check_streams(&mut self) -> anyhow::Result<()> {
        self.streams.try_join_next().map_or(Ok(()), |ended| ended?)
    }

    fn lags(&self) -> Histogram {
        let mut all = Histogram::default();
        for lags in &self.lags {
            all.add(&lags.lock());
        }
        all
    }

    /// Waits until all expected events have arrived, or until the timeout.
    fn catch_up(&mut self, due: u64) -> anyhow::Result<()> {
        let until = Instant::now() + CATCH_UP;
        while self.lags().count() < due && Instant::now() < until {
            self.check_streams()?;
            thread::sleep(POLL_INTERVAL);
        }
        let count = self.lags().count();
        ensure!(count <= due, "received {count} events instead of {due}");
        Ok(())
    }
}

/// Creates several watches on one stream and records the delay of each event. Fails at the first
/// event that is out of order.
async fn watch(
    plan: Arc<Plan>,
    mut connection: Connection,
    watches: usize,
    lags: Arc<Mutex<Histogram>>,
    begun: mpsc::Sender<()>,
) -> anyhow::Result<()> {
    let create = |watch_id| WatchCreateRequest {
        key: PREFIX.into(),
        range_end: PREFIX_END.into(),
        watch_id,
        ..WatchCreateRequest::default()
    };
    let requests = (1..=i64::try_from(watches)?).map(move |id| WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create(id))),
    });
    // The request stream stays open, because closing it would end the watches.
    let requests = stream::iter(requests).chain(stream::once(future::pending()));
    let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
    let codec = ProstCodec::<_, WatchResponse>::default();
    let answers = connection.streaming(tonic::Request::new(requests), path, codec).await?;
    let (mut answers, mut left, mut last) = (answers.into_inner(), watches, vec![0; watches + 1]);
    while let Some(answer) = answers.next().await {
        let answer = answer?;
        ensure!(!answer.canceled, "the server canceled a watch: {answer:?}");
        if answer.created {
            left -= 1;
            if left == 0 {
                begun.send(()).await?;
            }
            continue;
        }
        let last = last
            .get_mut(usize::try_from(answer.watch_id)?)
            .context("events of an unknown watch")?;
        let now = plan.began.elapsed();
        let mut lags = lags.lock();
        for event in answer.events {
            let row = event.kv().context("an event without a key")?;
            ensure!(row.mod_revision > *last, "{} comes after {last}", row.mod_revision);
            *last = row.mod_revision;
            let sent = row.value.first_chunk().context("a value without a time")?;
            lags.record(now.saturating_sub(Duration::from_micros(u64::from_be_bytes(*sent))));
        }
    }
    anyhow::bail!("the server ended a stream")
}
