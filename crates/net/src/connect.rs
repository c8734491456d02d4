//! Connects to the first address of a host that answers (RFC 8305, "happy eyeballs").

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::net::TcpStream;
use tokio::time::sleep;

use remora_text::errors::os_error_text;

/// How long an address is tried alone before the next one is tried, too.
pub(crate) const HEAD_START: Duration = Duration::from_millis(250);

/// No address could be connected to. Contains the error of the first address.
#[derive(Debug, thiserror::Error)]
#[error("{addr}: {}", os_error_text(.source))]
pub struct ConnectError {
    pub addr: SocketAddr,
    pub source: io::Error,
}

/// Connects to one of the addresses. They are tried in order: the next one as soon as one has
/// failed, or has not responded for 250 ms. Fails without an address.
pub async fn connect(addrs: &[SocketAddr]) -> Result<TcpStream, ConnectError> {
    first(addrs, TcpStream::connect).await
}

async fn first<T, F: Future<Output = io::Result<T>>>(
    addrs: &[SocketAddr],
    dial: impl Fn(SocketAddr) -> F,
) -> Result<T, ConnectError> {
    let mut left = addrs.iter().copied().enumerate();
    let mut tries = FuturesUnordered::new();
    let mut failure = None;
    loop {
        let next = left.next();
        let more = next.is_some();
        if let Some((nth, addr)) = next {
            tries.push(dial(addr).map(move |tried| (nth, addr, tried)));
        }
        let tried = tokio::select! {
            biased;
            tried = tries.next() => tried,
            () = sleep(HEAD_START), if more => continue,
        };
        match tried {
            Some((_, _, Ok(connected))) => return Ok(connected),
            Some((0, addr, Err(source))) => failure = Some(ConnectError { addr, source }),
            Some(_) => {}
            None => return Err(failure.unwrap_or_else(no_address)),
        }
    }
}

fn no_address() -> ConnectError {
    ConnectError {
        addr: SocketAddr::from(([0, 0, 0, 0], 0)),
        source: io::Error::new(io::ErrorKind::AddrNotAvailable, "there is no address"),
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use parking_lot::Mutex;
    use tokio::time::Instant;

    use crate::connect::*;

    /// Returns which host was reached or why none was, and when each was tried, in milliseconds.
    /// Host 1 never responds, 2 refuses, 3 accepts after 100 ms, 4 after 400 ms.
    async fn tried(hosts: &[u8]) -> (Result<u8, String>, Vec<(u8, u128)>) {
        let (begun, log) = (Instant::now(), Mutex::new(Vec::new()));
        let dial = |addr: SocketAddr| {
            let host = hosts[usize::from(addr.port())];
            log.lock().push((host, begun.elapsed().as_millis()));
            async move {
                match host {
                    1 => pending().await,
                    2 => return Err(io::ErrorKind::ConnectionRefused.into()),
                    3 => sleep(Duration::from_millis(100)).await,
                    _ => sleep(Duration::from_millis(400)).await,
                }
                Ok(host)
            }
        };
        let addrs: Vec<SocketAddr> =
            (0..hosts.len()).map(|nth| ([10, 0, 0, 1], nth as u16).into()).collect();
        let reached = first(&addrs, dial).await.map_err(|error| error.to_string());
        (reached, log.into_inner())
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_address_is_tried_when_one_fails_or_is_silent() {
        assert_eq!(tried(&[3, 4]).await, (Ok(3), vec![(3, 0)]));
        assert_eq!(tried(&[1, 3]).await, (Ok(3), vec![(1, 0), (3, 250)]));
        assert_eq!(tried(&[1, 1, 3]).await, (Ok(3), vec![(1, 0), (1, 250), (3, 500)]));
        assert_eq!(tried(&[2, 3]).await, (Ok(3), vec![(2, 0), (3, 0)]));
        // The address that was tried first may still be the first to respond.
        assert_eq!(tried(&[4, 1]).await, (Ok(4), vec![(4, 0), (1, 250)]));
        assert_eq!(tried(&[4, 3]).await, (Ok(3), vec![(4, 0), (3, 250)]));
    }

    #[tokio::test(start_paused = true)]
    async fn if_all_addresses_fail_the_first_error_is_returned() {
        let (reached, log) = tried(&[2, 2]).await;
        assert_eq!(reached, Err("10.0.0.1:0: connection refused".to_owned()));
        assert_eq!(log, [(2, 0), (2, 0)]);
        assert_eq!(tried(&[]).await.0, Err("0.0.0.0:0: there is no address".to_owned()));
    }
}
