//! A lease kept alive over a stream, through one agent after the other.

use remora_testkit::history::Micros;
use remora_testkit::wire;

use crate::http_client::number;
use crate::proto::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
};

use super::{Caller, KEEP_ALIVE_INTERVAL, RequestStream, TIMEOUT, TTL, TTL_MICROS};

/// A client that keeps one lease alive, and records when it did.
pub struct LeaseKeeper {
    pub caller: Caller,
    pub id: i64,
    /// Times when the acknowledged grant and keep-alives were sent.
    pub renewed: Vec<Micros>,
    /// When an agent reported that the lease doesn't exist.
    pub gone: Option<Micros>,
    stream: Option<RequestStream<LeaseKeepAliveRequest>>,
}

impl LeaseKeeper {
    /// Grants a lease. Returns none without a response: if the lease was granted after all, it
    /// expires by itself.
    pub async fn grant(mut caller: Caller) -> Option<LeaseKeeper> {
        let called = caller.client.shared.now();
        let request = LeaseGrantRequest { ttl: TTL, id: 0 };
        let granted = caller.send::<_, LeaseGrantResponse>(wire::GRANT, request).await.ok()?;
        let id = i64::try_from(number(&granted["ID"])).unwrap();
        Some(LeaseKeeper { caller, id, renewed: vec![called], gone: None, stream: None })
    }

    /// Returns the time before which the lease must not expire.
    pub fn valid_until(&self) -> Micros {
        self.renewed.iter().max().expect("it was granted") + TTL_MICROS
    }

    /// Sends one keep-alive, and records the response if there is one.
    pub async fn send_keep_alive(&mut self) {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => self.caller.open_stream::<_, LeaseKeepAliveResponse>(wire::KEEP_ALIVE).await,
        };
        let shared = self.caller.client.shared.clone();
        let called = shared.now();
        // If the stream has ended, the next read reports it.
        let _ = stream.requests.unbounded_send(LeaseKeepAliveRequest { id: self.id });
        match stream.answers.next(TIMEOUT).await {
            Ok(Ok(answer)) if number(&answer["TTL"]) > 0 => self.renewed.push(called),
            Ok(Ok(_)) => {
                self.gone.get_or_insert_with(|| shared.now());
            }
            // The stream is dropped. Otherwise a late response to this keep-alive could be taken
            // for the response to the next one.
            Ok(Err(_)) | Err(_) => return self.caller.client.switch_agent(),
        }
        self.stream = Some(stream);
    }

    /// Sends keep-alives until this future is dropped.
    pub async fn keep_alive(&mut self) -> ! {
        loop {
            tokio::time::sleep(KEEP_ALIVE_INTERVAL).await;
            self.send_keep_alive().await;
        }
    }
}
