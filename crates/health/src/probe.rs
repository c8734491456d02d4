//! One run of a health check.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use remora_model::{CheckDef, CheckKind, Health, Target};
use remora_net::dial::Dialer;

use super::probe_error::ProbeError::{self, Timeout};
use super::{exec, http, http2, pod_readiness, udp};

/// A check that this agent runs itself.
#[derive(Debug, Clone)]
pub(super) struct Probe {
    target: Target,
    pub(super) interval: Duration,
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

    /// Runs the probe, which ends within its timeout.
    pub(super) async fn run(&self, dialer: &Dialer) -> Result<(Health, String), ProbeError> {
        let until = Instant::now() + self.timeout;
        match &self.target {
            // `exec` handles the timeout itself: it has to stop the program with all its children.
            Target::Exec { argv } => exec::run(argv, self.timeout, self.keep).await,
            // Only the status has to arrive in time: the body may go on.
            Target::Http(target) => Ok(http::run(dialer, target, self.keep, until).await?),
            Target::PodReadiness { path } => Ok(pod_readiness::read(path)),
            Target::Tcp { address, tls } => {
                let open = dialer.open(address, tls.as_ref(), &[]);
                timeout_at(until, open).await.map_err(|_| Timeout(address.clone()))??;
                Ok((Health::Passing, format!("TCP connect {address}: Success")))
            }
            Target::Udp { address } => {
                let probe = udp::run(address, self.timeout);
                timeout_at(until, probe).await.map_err(|_| Timeout(address.clone()))??;
                Ok((Health::Passing, format!("UDP connect {address}: Success")))
            }
            Target::H2Ping { address, tls } => {
                let probe = http2::ping(dialer, address, tls.as_ref());
                timeout_at(until, probe).await.map_err(|_| Timeout(address.clone()))??;
                Ok((Health::Passing, "HTTP2 ping was successful".to_owned()))
            }
            Target::Grpc { address, service, tls } => {
                let call = http2::grpc(dialer, address, service, tls.as_ref());
                let result = timeout_at(until, call).await;
                result.map_err(|_| ProbeError::RpcTimeout)?
            }
        }
    }
}
