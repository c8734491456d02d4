//! A steady stream of GET requests that records every failure.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use parking_lot::Mutex;
use tokio::runtime::Runtime;

/// Clients that send one request after the other, until they are stopped.
pub struct Calls {
    runtime: Runtime,
    stop: Arc<AtomicBool>,
    answered: Arc<AtomicUsize>,
    failed: Arc<Mutex<Vec<(Instant, String)>>>,
}

impl Calls {
    pub fn start(url: &str, clients: usize) -> Calls {
        let runtime = Runtime::new().unwrap();
        let calls = Calls {
            runtime,
            stop: Arc::default(),
            answered: Arc::default(),
            failed: Arc::default(),
        };
        let client = Client::builder(TokioExecutor::new()).build_http::<Empty<Bytes>>();
        for _ in 0..clients {
            let (client, url) = (client.clone(), url.parse::<http::Uri>().unwrap());
            let (stop, answered, failed) =
                (calls.stop.clone(), calls.answered.clone(), calls.failed.clone());
            calls.runtime.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    match get(&client, &url).await {
                        Ok(()) => _ = answered.fetch_add(1, Ordering::Relaxed),
                        Err(error) => failed.lock().push((Instant::now(), error)),
                    }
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

    /// Lets the requests under way end, and returns the number of answers and the failures.
    pub fn stop(self) -> (usize, Vec<(Instant, String)>) {
        self.stop.store(true, Ordering::Relaxed);
        std::thread::sleep(Duration::from_millis(500));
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
