//! Grants, renews and revokes the leases of etcd's API that hold a lock.

use std::cell::Cell;
use std::time::Duration;

use http::StatusCode;
use rustix::time::{ClockId, clock_gettime};
use tokio::time::{sleep, timeout};

use remora_client::{Client, Reason};
use remora_etcd_proto::{LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest};

use super::runner::MARGIN;

/// Delay between attempts to reach the agent.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Timeout of a renewal or a revocation. The connection may be dead by then, so the retry uses a new one.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for revoking the leases of a lock, which expire anyway. It outlasts a change of the leader.
const REVOKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time since boot, including suspend (`CLOCK_BOOTTIME`). Leases also expire while the machine
/// sleeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Uptime(pub(super) Duration);

impl Uptime {
    pub(super) fn now() -> Uptime {
        let now = clock_gettime(ClockId::Boottime);
        let (seconds, nanos) = (u64::try_from(now.tv_sec), u32::try_from(now.tv_nsec));
        Uptime(Duration::new(seconds.unwrap_or_default(), nanos.unwrap_or_default()))
    }

    /// Returns the time remaining until this instant, or zero if it has passed.
    pub(super) fn left(self) -> Duration {
        self.0.saturating_sub(Uptime::now().0)
    }
}

/// A granted etcd lease, with the time of its last renewal.
pub(super) struct Lease<'a> {
    api: &'a Client,
    pub(super) id: i64,
    ttl: Duration,
    /// True if this client chose the id, not the server.
    has_chosen_id: bool,
    /// When the last successful grant or renewal was sent. None if the lease is gone.
    renewed_at: Cell<Option<Uptime>>,
}

/// Returns the request for a lease. With id 0, the server chooses the id.
pub(super) fn grant_request(id: i64, ttl: Duration) -> LeaseGrantRequest {
    let seconds = ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0);
    LeaseGrantRequest { id, ttl: i64::try_from(seconds).unwrap_or(i64::MAX) }
}

impl<'a> Lease<'a> {
    /// Takes the response to a grant request that was sent at `sent`. Returns none if a lease with
    /// that id already exists.
    pub(super) fn from_grant(
        api: &'a Client,
        has_chosen_id: bool,
        sent: Uptime,
        response: remora_client::Result<LeaseGrantResponse>,
    ) -> remora_client::Result<Option<Lease<'a>>> {
        let LeaseGrantResponse { id, ttl, .. } = match response {
            Err(error) if error.has_reason(Reason::LeaseExists) => return Ok(None),
            response => response?,
        };
        // Every field of etcd's messages has a default, so any JSON object decodes as a grant.
        if id == 0 {
            return Err(api.unexpected_response());
        }
        let ttl = Duration::from_secs(u64::try_from(ttl).unwrap_or_default());
        Ok(Some(Lease { api, id, ttl, has_chosen_id, renewed_at: Cell::new(Some(sent)) }))
    }

    /// Returns the earliest time at which a server may expire the lease, or none if the lease is
    /// gone.
    pub(super) fn expires_at(&self) -> Option<Uptime> {
        Some(Uptime(self.renewed_at.get()?.0 + self.ttl))
    }

    /// Returns the time until which the lease can be revoked safely. Later, the id of a guard lease
    /// may belong to the next holder.
    pub(super) fn owned_until(&self) -> Uptime {
        Uptime(self.expires_at().map_or(Duration::ZERO, |at| at.0.saturating_sub(MARGIN)))
    }

    /// Renews the lease at the given interval, until it is gone or may have expired. A lease with a
    /// chosen id is granted again if it vanished early, as after a restore. That succeeds only if
    /// no other process has the id.
    pub(super) async fn keep_alive(&self, every: Duration) {
        while let Some(left) = self.expires_at().map(Uptime::left).filter(|left| !left.is_zero()) {
            let sent = Uptime::now();
            let alive = async {
                let is_renewed = self.api.renew_lease(self.id).await?;
                if is_renewed || !self.has_chosen_id {
                    Ok(is_renewed)
                } else {
                    self.regrant().await
                }
            };
            let pause = match timeout(left.min(ATTEMPT_TIMEOUT), alive).await {
                Ok(Ok(alive)) => {
                    self.renewed_at.set(alive.then_some(sent));
                    every
                }
                Ok(Err(_)) => RETRY_DELAY,
                Err(_) => Duration::ZERO,
            };
            sleep(pause).await;
        }
    }

    async fn regrant(&self) -> remora_client::Result<bool> {
        match self.api.call(&grant_request(self.id, self.ttl)).await {
            Err(error) if error.status().is_none() => Err(error),
            response => Ok(response.is_ok()),
        }
    }
}

/// Returns the deadline of a release that begins now.
pub(super) fn revoke_deadline() -> Uptime {
    Uptime(Uptime::now().0 + REVOKE_TIMEOUT)
}

/// Revokes a lease, and returns whether it is gone. Until `deadline`, it tries again while the agent
/// is slow or has no leader, because the next holder would otherwise wait for the lease to expire.
pub(super) async fn revoke(api: &Client, id: i64, deadline: Uptime) -> bool {
    while !deadline.left().is_zero() {
        let request = LeaseRevokeRequest { id };
        match timeout(deadline.left().min(ATTEMPT_TIMEOUT), api.call(&request)).await {
            Ok(Ok(_)) => return true,
            Ok(Err(error)) if error.status().is_none() || !error.is_transient() => {
                return error.has_status(StatusCode::NOT_FOUND);
            }
            Ok(Err(_)) | Err(_) => note!("remora: the release has failed; trying again"),
        }
        sleep(RETRY_DELAY).await;
    }
    false
}
