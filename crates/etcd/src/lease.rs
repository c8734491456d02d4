//! etcd's Lease service.

use std::time::Duration;

use futures::future::ready;
use futures::stream::{self, BoxStream, StreamExt as _};
use rand::RngExt as _;

use remora_access::{Level, RequiredPermission, Resource};
use remora_cluster::{Consistency, KeepAlive, TtlStatus};
use remora_lifecycle::rng::Rng;
use remora_model::{LeaseId, limits};
use remora_state::{Command, CommandRejected, KeyRight};

use remora_etcd_proto::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};

use super::auth_interceptor::CallContext;
use super::convert;
use super::error::{Code, EtcdError, Result};
use super::kv::{header, write};

/// Attempts to draw an unused lease id.
const ID_ATTEMPTS: usize = 8;

/// Returns the TTL to grant, which is at least `limits::LEASE_TTL_MIN`.
fn granted(seconds: i64) -> Result<Duration> {
    let seconds = u64::try_from(seconds).unwrap_or(0);
    if seconds > limits::LEASE_TTL_MAX.as_secs() {
        return Err(EtcdError::new(Code::OutOfRange, "etcdserver: too large lease TTL"));
    }
    Ok(Duration::from_secs(seconds).max(limits::LEASE_TTL_MIN))
}

/// Returns whole seconds, rounded up.
fn seconds(left: Duration) -> i64 {
    let whole = left.as_secs() + u64::from(left.subsec_nanos() > 0);
    convert::count(whole)
}

/// Grants a lease with the requested id, or with an unused one.
pub(super) async fn grant(
    ctx: CallContext,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse> {
    let ttl = granted(request.ttl)?;
    let mut draws = if request.id == 0 { ID_ATTEMPTS } else { 1 };
    loop {
        draws -= 1;
        let id = match request.id {
            0 => LeaseId(Rng.random_range(1..=i64::MAX)),
            id => LeaseId(id),
        };
        match write(&ctx, Command::LeaseGrant { id, ttl }).await {
            Err(taken) if draws > 0 && taken == CommandRejected::LeaseExists(id).into() => {}
            Err(error) => return Err(error),
            Ok((_, header)) => {
                ctx.frontend.counts.granted.inc();
                let (ttl, error, header) = (seconds(ttl), String::new(), Some(header));
                return Ok(LeaseGrantResponse { header, id: id.0, ttl, error });
            }
        }
    }
}

/// Revokes a lease, which deletes its keys.
pub(super) async fn revoke(
    ctx: CallContext,
    request: LeaseRevokeRequest,
) -> Result<LeaseRevokeResponse> {
    let (_, header) = write(&ctx, Command::LeaseRevoke(LeaseId(request.id))).await?;
    ctx.frontend.counts.revoked.inc();
    Ok(LeaseRevokeResponse { header: Some(header) })
}

/// Renews a lease. A TTL of 0 means that the lease doesn't exist.
async fn keep_alive(
    ctx: &CallContext,
    request: LeaseKeepAliveRequest,
) -> Result<LeaseKeepAliveResponse> {
    let id = LeaseId(request.id);
    ctx.audit(|entry| entry.add_lease(id));
    // Permissions may be revoked while the stream is open. Renewing a lease also keeps its keys, so
    // the caller must be allowed to write them.
    let state = ctx.frontend.cluster.read_keys(Consistency::Local).await?;
    let rights = ctx.authorizer(&state)?;
    rights.may(RequiredPermission::User)?;
    state.permits_lease(&rights, id, KeyRight::Write)?;
    // From before the renewal: the lease may end right after it.
    let header = Some(header(&ctx.frontend, &state));
    let ttl = match ctx.frontend.cluster.keep_alive(KeepAlive::Lease(id)).await? {
        TtlStatus::For(ttl) => {
            ctx.frontend.counts.renewed.inc();
            seconds(ttl)
        }
        TtlStatus::Gone => 0,
    };
    Ok(LeaseKeepAliveResponse { header, id: request.id, ttl })
}

/// Responds to keep-alives in order. Those that arrive together are sent to the leader together, as
/// etcd's clients renew all their leases on one stream. The first error ends the stream, and so
/// does a shutdown or the end of the token.
pub(super) fn answers(
    ctx: CallContext,
    asked: BoxStream<'static, Result<LeaseKeepAliveRequest>>,
) -> BoxStream<'static, Result<LeaseKeepAliveResponse>> {
    let frontend = ctx.frontend.clone();
    let caller = &ctx.requester.caller;
    let denied = ctx.frontend.cluster.until_denied(caller, |it| it.may(RequiredPermission::User));
    // The first renewal is refused by itself, so that the audit log has its lease.
    let sources = (asked, frontend, denied, false);
    let asked = stream::unfold(sources, async |(mut asked, frontend, mut denied, has_begun)| {
        let request = tokio::select! {
            // Renewals that have arrived are answered first.
            biased;
            request = asked.next() => request?,
            // The leader renews a lease, so that also works at a server that has stopped applying.
            () = frontend.context.shutdown.begun() => Err(EtcdError::stopped()),
            why = &mut denied, if has_begun => Err(EtcdError::from(why)),
        };
        Some((request, (asked, frontend, denied, true)))
    });
    let answers = asked.map(move |asked| {
        let ctx = ctx.clone();
        async move { keep_alive(&ctx, asked?).await }
    });
    let answers = answers.buffered(limits::KEEP_ALIVES).scan(true, |goes_on, answer| {
        let to_send = goes_on.then_some(answer);
        *goes_on = matches!(to_send, Some(Ok(_)));
        ready(to_send)
    });
    answers.boxed()
}

/// Returns the remaining TTL; -1 means that the lease doesn't exist.
pub(super) async fn time_to_live(
    ctx: CallContext,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse> {
    let (frontend, id) = (&ctx.frontend, LeaseId(request.id));
    ctx.audit(|entry| entry.add_lease(id));
    ctx.may(&frontend.cluster.snapshot(), RequiredPermission::User)?;
    let left = frontend.cluster.lease_left(id).await?;
    // The leader may know a lease that this agent hasn't received yet.
    let state = frontend.cluster.read_keys(Consistency::Linearizable).await?;
    let rights = ctx.authorizer(&state)?;
    if request.keys {
        state.permits_lease(&rights, id, KeyRight::Read)?;
    }
    let header = Some(header(frontend, &state));
    let (TtlStatus::For(left), Some(lease)) = (left, state.lease(id)) else {
        return Ok(LeaseTimeToLiveResponse { header, id: id.0, ttl: -1, ..Default::default() });
    };
    let keys = if request.keys { state.lease_keys(id).cloned().collect() } else { Vec::new() };
    let (ttl, granted_ttl) = (seconds(left), seconds(lease.ttl));
    Ok(LeaseTimeToLiveResponse { header, id: id.0, ttl, granted_ttl, keys })
}

/// Lists the leases in this agent's state, even without a leader. The call is denied if the caller
/// may not read a key of one of them.
pub(super) async fn leases(ctx: CallContext, _: LeaseLeasesRequest) -> Result<LeaseLeasesResponse> {
    let state = ctx.frontend.cluster.read_keys(Consistency::Local).await?;
    let rights = ctx.authorizer(&state)?;
    rights.may(RequiredPermission::User)?;
    for lease in state.leases() {
        state.permits_lease(&rights, lease.id, KeyRight::Read)?;
    }
    // In the order in which they were granted, as their ids are random.
    let mut leases: Vec<_> = state.leases().collect();
    // Whoever knows a lease without keys can revoke it, before its owner has used it.
    if rights.uses_acl_rules() && !rights.may_any(Resource::Key, Level::Write) {
        leases.retain(|lease| state.lease_keys(lease.id).next().is_some());
    }
    leases.sort_unstable_by_key(|lease| (lease.index, lease.id));
    let leases = leases.iter().map(|lease| LeaseStatus { id: lease.id.0 }).collect();
    let header = Some(header(&ctx.frontend, &state));
    Ok(LeaseLeasesResponse { header, leases })
}
