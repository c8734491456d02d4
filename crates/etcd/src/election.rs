//! etcd's Election service.

use futures::stream::{self, BoxStream, StreamExt as _};

use remora_access::RequiredPermission;
use remora_cluster::Consistency;
use remora_model::{KeyRange, LeaseId, Revision};
use remora_state::{Command, Key, Outcome, Topic, Txn};

use remora_etcd_proto::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};

use super::auth_interceptor::CallContext;
use super::convert::{key_value, range_of};
use super::error::{Code, EtcdError, Result};
use super::kv::{header, header_at, require_all_keys, unexpected, write};
use super::lock_queue::{
    self, acquire, created_at, grant_lease, leave, queue_holder, queue_prefix, with_unknown_code,
};

/// Returns once the caller is the leader of the election.
pub(super) async fn campaign(
    ctx: CallContext,
    request: CampaignRequest,
) -> Result<CampaignResponse> {
    let entry = acquire(&ctx, &request.name, request.lease, &request.value).await;
    let entry = entry.map_err(with_unknown_code)?;
    let (name, rev) = (request.name, entry.created);
    let leader = LeaderKey { name, key: entry.key, rev, lease: entry.lease.0 };
    // The header has the revision at which the caller joined the queue, however long it has waited.
    let header = header_at(&ctx.frontend, &ctx.frontend.cluster.snapshot(), entry.enqueue_revision);
    Ok(CampaignResponse { header: Some(header), leader: Some(leader) })
}

/// Sets another value for the current leader. Without a lease the key moves to a new one.
pub(super) async fn proclaim(
    ctx: CallContext,
    request: ProclaimRequest,
) -> Result<ProclaimResponse> {
    let leader = known(request.leader)?;
    let lease = match leader.lease {
        0 => grant_lease(&ctx).await.map_err(with_unknown_code)?,
        lease => LeaseId(lease),
    };
    let txn = Txn {
        compare: vec![created_at(&leader.key, leader.rev)],
        success: vec![lock_queue::put(&leader.key, &request.value, lease)],
        failure: Vec::new(),
    };
    match write(&ctx, Command::EtcdTxn(txn)).await.map_err(with_unknown_code)? {
        (Outcome::Txn { done, .. }, header) if done.succeeded => {
            Ok(ProclaimResponse { header: Some(header) })
        }
        (Outcome::Txn { .. }, _) => Err(EtcdError::new(Code::Unknown, "election: not leader")),
        (other, _) => Err(unexpected(&other)),
    }
}

pub(super) async fn leader(ctx: CallContext, request: LeaderRequest) -> Result<LeaderResponse> {
    let state = ctx.frontend.cluster.read_keys(Consistency::Linearizable).await?;
    let prefix = queue_prefix(&request.name);
    ctx.may(&state, RequiredPermission::Read(&KeyRange::prefix(&prefix)))
        .map_err(with_unknown_code)?;
    let Some((key, row)) = queue_holder(&state, &prefix) else {
        return Err(EtcdError::new(Code::Unknown, "election: no leader"));
    };
    let header = Some(header(&ctx.frontend, &state));
    Ok(LeaderResponse { header, kv: Some(key_value(key, row, false)) })
}

/// Resigns. A caller that is no longer the leader gets the same response.
pub(super) async fn resign(ctx: CallContext, request: ResignRequest) -> Result<ResignResponse> {
    let leader = known(request.leader)?;
    let left = write(&ctx, leave(&leader.key, leader.rev)).await.map_err(with_unknown_code)?;
    Ok(ResignResponse { header: Some(left.1) })
}

fn known(leader: Option<LeaderKey>) -> Result<LeaderKey> {
    let leader =
        leader.ok_or_else(|| EtcdError::new(Code::Unknown, "\"leader\" field must be provided"))?;
    range_of(&leader.key, &Key::new()).map_err(with_unknown_code)?;
    Ok(leader)
}

/// Streams the leader and its value, now and after every change; short-lived ones may be skipped.
/// The first response includes everything that was acknowledged before the request.
pub(super) fn observe(
    ctx: CallContext,
    request: LeaderRequest,
) -> BoxStream<'static, Result<LeaderResponse>> {
    let prefix = queue_prefix(&request.name);
    let watch = ctx.frontend.cluster.watch([Topic::Prefix(prefix.clone()), Topic::Acl]);
    let last_sent: Option<(Key, Revision)> = None;
    let begin = Some((ctx, prefix, watch, last_sent));
    let leaders = stream::unfold(begin, |rest| async move {
        let (ctx, prefix, mut watch, last_sent) = rest?;
        if last_sent.is_none()
            && let Err(error) = ctx.frontend.cluster.read_keys(Consistency::Linearizable).await
        {
            return Some((Err(error.into()), None));
        }
        loop {
            let state = ctx.frontend.cluster.snapshot();
            if let Err(error) = require_all_keys(&state) {
                return Some((Err(error), None));
            }
            // Permissions may be revoked while the stream is open.
            if let Err(denied) =
                ctx.may(&state, RequiredPermission::Read(&KeyRange::prefix(&prefix)))
            {
                return Some((Err(with_unknown_code(denied)), None));
            }
            let leader = queue_holder(&state, &prefix).filter(|(key, row)| {
                last_sent.as_ref().is_none_or(|(was, at)| was != *key || *at != row.modified)
            });
            if let Some((key, row)) = leader {
                let header = Some(header(&ctx.frontend, &state));
                let kv = Some(key_value(key, row, false));
                let last_sent = Some((key.clone(), row.modified));
                let rest = Some((ctx, prefix, watch, last_sent));
                return Some((Ok(LeaderResponse { header, kv }), rest));
            }
            // The wait may be long, and must not keep old keys in memory.
            drop(state);
            tokio::select! {
                () = watch.changed() => {}
                () = ctx.frontend.until_stopped() => {
                    return Some((Err(EtcdError::stopped()), None));
                }
            }
        }
    });
    leaders.boxed()
}
