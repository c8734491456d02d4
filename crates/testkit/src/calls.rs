//! A steady stream of GET requests that records every failure.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use parking_lot::Mutex;
use tokio::runtime::Runtime;

use super::wait::eventually;

/// Far longer than a request takes.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Clients that send one request after the other, until they are stopped.
pub struct Calls {
    runtime: Runtime,
    answered: Arc<AtomicUsize>,
    failed: Arc<Mutex<Vec<(Instant, String)>>>,
    /// For each client, the number of its requests that have ended.
    ended: Vec<Arc<AtomicUsize>>,
}

impl Calls {
    pub fn start(url: &str, clients: usize) -> Calls {
        let runtime = Runtime::new().unwrap();
        let mut calls =
            Calls { runtime, answered: Arc::default(), failed: Arc::default(), ended: Vec::new() };
        let client = Client::builder(TokioExecutor::new()).build_http::<Empty<Bytes>>();
        for _ in 0..clients {
            let (client, url) = (client.clone(), url.parse::<http::Uri>().unwrap());
            let answered = calls.answered.clone();
            let failed = calls.failed.clone();
            let ended = Arc::new(AtomicUsize::new(0));
            calls.ended.push(ended.clone());
            calls.runtime.spawn(async move {
                loop {
                    match get(&client, &url).await {
                        Ok(()) => _ = answered.fetch_add(1, Ordering::Relaxed),
                        Err(error) => failed.lock().push((Instant::now(), error)),
                    }
                    ended.fetch_add(1, Ordering::Release);
                    // Enough requests for a test, without taking the machine from the others.
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            });
        }
        calls
    }

    /// Returns how many requests were answered with 200.
    pub fn answered(&self) -> usize {
        self.answered.load(Ordering::Relaxed)
    }

    /// Returns when the requests failed, and why.
    pub fn failed(&self) -> Vec<(Instant, String)> {
        self.failed.lock().clone()
    }

    /// Waits until `count` more requests are answered with 200.
    pub fn wait_for_answers(&self, count: usize) {
        let before = self.answered();
        eventually("requests are answered", TIMEOUT, || {
            let answered = self.answered() - before;
            if answered >= count { Ok(()) } else { Err(format!("{answered}: {:?}", self.failed())) }
        });
    }

    /// Waits until the requests that are in flight now have ended.
    pub fn wait_for_requests_in_flight(&self) {
        for ended in &self.ended {
            let before = ended.load(Ordering::Acquire);
            eventually("a request in flight ends", TIMEOUT, || {
                if ended.load(Ordering::Acquire) > before { Ok(()) } else { Err(String::new()) }
            });
        }
    }

    /// Lets the requests under way end, and returns the number of answers and the failures.
    pub fn stop(self) -> (usize, Vec<(Instant, String)>) {
        self.wait_for_requests_in_flight();
        let result = (self.answered(), self.failed());
        self.runtime.shutdown_background();
        result
    }
}

type HttpClient = Client<hyper_util::client::legacy::connect::HttpConnector, Empty<Bytes>>;

async fn get(client: &HttpClient, url: &http::Uri) -> Result<(), String> {
    let answer = client.get(url.clone()).await.map_err(|error| format!("{error:?}"))?;
    let status = answer.status();
    let body = answer.into_body().collect().await.map_err(|error| format!("{error:?}"))?;
    let text = String::from_utf8_lossy(&body.to_bytes()).into_owned();
    if status == 200 { Ok(()) } else { Err(format!("{status}: {text}")) }
}
