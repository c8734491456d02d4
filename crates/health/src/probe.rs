//! One run of a health check.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use remora_model::{CheckDef, CheckKind, Health, Target};
use remora_net::dial::Dialer;

use super::{exec, http, http2, udp};

/// A check that this agent runs itself.
#[derive(Debug, Clone)]
pub(super) struct Probe {
    target: Target,
    interval: Duration,
    timeout: Duration,
    /// Most bytes of output that are kept.
    keep: usize,
}

impl Probe {
    /// Returns none for a kind of check that isn't probed.
    pub(super) fn of(def: &CheckDef) -> Option<Probe> {
        let CheckKind::Probe { target, interval, timeout } = &def.kind else { return None };
        Some(Probe {
            target: (**target).clone(),
            interval: *interval,
            timeout: *timeout,
            keep: def.output_max,
        })
    }

    pub(super) fn interval(&self) -> Duration {
        self.interval
    }

    /// Returns the output for a target that exceeded its timeout.
    fn timeout_output(&self) -> String {
        match &self.target {
            Target::Tcp { address, .. }
            | Target::Udp { address }
            | Target::H2Ping { address, .. } => {
                format!("dial tcp {address}: i/o timeout")
            }
            Target::Grpc { .. } => {
                "rpc error: code = DeadlineExceeded desc = context deadline exceeded".to_owned()
            }
            Target::Http(_) | Target::Exec { .. } => exec::timed_out(self.timeout),
        }
    }

    /// Runs the probe, which ends within its timeout.
    pub(super) async fn run(&self, dialer: &Dialer) -> (Health, String) {
        let until = Instant::now() + self.timeout;
        let result = match &self.target {
            // `exec` handles the timeout itself: it has to stop the program with all its children.
            Target::Exec { argv } => return exec::run(argv, self.timeout, self.keep).await,
            // Only the status has to arrive in time: the body may go on.
            Target::Http(target) => http::run(dialer, target, self.keep, until).await,
            _ => timeout_at(until, self.probe_network(dialer))
                .await
                .unwrap_or_else(|_| Err(self.timeout_output())),
        };
        result.unwrap_or_else(|output| (Health::Critical, output))
    }

    async fn probe_network(&self, dialer: &Dialer) -> Result<(Health, String), String> {
        match &self.target {
            Target::Tcp { address, tls } => {
                let opened = dialer.open(address, tls.as_ref(), &[]).await;
                drop(opened.map_err(|error| error.to_string())?);
                Ok((Health::Passing, format!("TCP connect {address}: Success")))
            }
            Target::Udp { address } => {
                udp::run(address, self.timeout).await?;
                Ok((Health::Passing, format!("UDP connect {address}: Success")))
            }
            Target::H2Ping { address, tls } => {
                http2::ping(dialer, address, tls.as_ref()).await?;
                Ok((Health::Passing, "HTTP2 ping was successful".to_owned()))
            }
            Target::Grpc { address, service, tls } => {
                http2::grpc(dialer, address, service, tls.as_ref()).await
            }
            Target::Http(_) | Target::Exec { .. } => {
                Err("this check is not a network probe".to_owned())
            }
        }
    }
}
