//! etcd's Maintenance service.

mod downgrade;
mod snapshot;

use remora_access::RequiredPermission;
use remora_cluster::{AdminError, AdminRequest, Consistency, RaftRole};
use remora_state::{Alarm, AlarmKind, Command, Outcome, SnapshotScope, State};

use remora_etcd_proto::alarm_request::AlarmAction;
use remora_etcd_proto::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    DowngradeInfo, HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, StatusRequest, StatusResponse,
};

use super::auth_interceptor::CallContext;
use super::config::ETCD_VERSION;
use super::convert::count;
use super::error::{EtcdError, Result};
use super::kv::{header, header_at, header_now, unexpected, write};
use super::member_id::{id_of, member_of};

pub(super) use downgrade::{downgrade, unknown_action};
pub(super) use snapshot::snapshot;

fn kind(alarm: i32) -> Result<Option<AlarmKind>> {
    match AlarmType::try_from(alarm) {
        Ok(AlarmType::None) => Ok(None),
        Ok(AlarmType::Nospace) => Ok(Some(AlarmKind::NoSpace)),
        Ok(AlarmType::Corrupt) => Ok(Some(AlarmKind::Corrupt)),
        Err(_) => Err(EtcdError::invalid(format!("etcdserver: unknown alarm {alarm}"))),
    }
}

fn alarm_member(state: &State, alarm: Alarm) -> AlarmMember {
    let kind = match alarm.kind {
        AlarmKind::NoSpace => AlarmType::Nospace,
        AlarmKind::Corrupt => AlarmType::Corrupt,
    };
    AlarmMember { member_id: id_of(state, alarm.member), alarm: kind.into() }
}

/// Lists, raises or clears alarms. The member of an alarm need not exist. The response lists the
/// alarms that were raised or cleared.
pub(super) async fn alarm(ctx: CallContext, request: AlarmRequest) -> Result<AlarmResponse> {
    let frontend = &ctx.frontend;
    let kind = kind(request.alarm)?;
    let on = match AlarmAction::try_from(request.action) {
        Ok(AlarmAction::Get) => {
            let state = frontend.cluster.read(Consistency::Linearizable).await?;
            ctx.may(&state, RequiredPermission::User)?;
            let raised = state.alarms().filter(|alarm| kind.is_none_or(|kind| alarm.kind == kind));
            let alarms = raised.map(|alarm| alarm_member(&state, alarm)).collect();
            return Ok(AlarmResponse { header: Some(header(frontend, &state)), alarms });
        }
        Ok(AlarmAction::Activate) => true,
        Ok(AlarmAction::Deactivate) => false,
        Err(_) => {
            let text = format!("etcdserver: unknown action {}", request.action);
            return Err(EtcdError::invalid(text));
        }
    };
    let state = frontend.cluster.snapshot();
    ctx.may(&state, RequiredPermission::Root)?;
    let Some(kind) = kind else {
        return Ok(AlarmResponse { header: Some(header_now(frontend)), alarms: Vec::new() });
    };
    let alarm = Alarm { kind, member: member_of(&state, request.member_id) };
    let (outcome, header) = write(&ctx, Command::Alarm { alarm, on }).await?;
    let alarms = match outcome {
        Outcome::Alarm(true) => vec![alarm_member(&state, alarm)],
        Outcome::Alarm(false) => Vec::new(),
        other => return Err(unexpected(&other)),
    };
    Ok(AlarmResponse { header: Some(header), alarms })
}

/// Returns the status of this agent only, also on an edge.
pub(super) async fn status(ctx: CallContext, _: StatusRequest) -> Result<StatusResponse> {
    let frontend = &ctx.frontend;
    let state = frontend.cluster.read(Consistency::Local).await?;
    let cluster_status = frontend.cluster.cluster_status();
    let mut errors = Vec::new();
    if cluster_status.leader.is_none() {
        errors.push("etcdserver: no leader".to_owned());
    }
    errors.extend(state.alarms().map(|alarm| {
        // The space at the end is etcd's.
        format!("memberID:{} alarm:{} ", id_of(&state, alarm.member), alarm.kind.as_str())
    }));
    // All allocated space is in use.
    let size = count(state.database_size());
    Ok(StatusResponse {
        header: Some(header(frontend, &state)),
        version: ETCD_VERSION.to_owned(),
        db_size: size,
        leader: cluster_status.leader.map_or(0, |leader| id_of(&state, leader)),
        raft_index: cluster_status.committed.max(state.applied().index),
        raft_term: cluster_status.term,
        raft_applied_index: state.applied().index,
        errors,
        db_size_in_use: size,
        is_learner: cluster_status.raft == Some(RaftRole::Learner),
        storage_version: ETCD_VERSION.to_owned(),
        db_size_quota: count(state.quota().max),
        downgrade_info: Some(DowngradeInfo::default()),
    })
}

/// Does nothing: deletions and compactions free their space at once.
pub(super) async fn defragment(
    ctx: CallContext,
    _: DefragmentRequest,
) -> Result<DefragmentResponse> {
    ctx.frontend.cluster.read(Consistency::Local).await?;
    Ok(DefragmentResponse { header: None })
}

/// Returns the checksum of this agent's whole state at its applied index.
pub(super) async fn hash(ctx: CallContext, _: HashRequest) -> Result<HashResponse> {
    let frontend = &ctx.frontend;
    let state = frontend.cluster.read(Consistency::Local).await?;
    let part =
        if state.history().is_some() { SnapshotScope::Server } else { SnapshotScope::Shared };
    let hash = frontend.cluster.scan(state.clone(), move |state| state.checksum(part)).await?;
    Ok(HashResponse { header: Some(header(frontend, &state)), hash })
}

/// Returns the checksum of the keys at a revision, which is the same on all servers.
pub(super) async fn hash_kv(ctx: CallContext, request: HashKvRequest) -> Result<HashKvResponse> {
    let frontend = &ctx.frontend;
    let hash = frontend.cluster.key_hash(&ctx.requester, request.revision).await?;
    let state = frontend.cluster.snapshot();
    // The newest revision at the time, which tools use to compare servers. The checksum may come
    // from a server that is ahead of this agent.
    let newest = if request.revision > 0 { state.revision() } else { hash.revision };
    Ok(HashKvResponse {
        header: Some(header_at(frontend, &state, newest.max(hash.revision))),
        hash: hash.hash,
        compact_revision: if hash.compacted > 0 { hash.compacted } else { -1 },
        hash_revision: hash.revision,
    })
}

/// Transfers the leadership. Only the leader accepts this call, as in etcd.
pub(super) async fn move_leader(
    ctx: CallContext,
    request: MoveLeaderRequest,
) -> Result<MoveLeaderResponse> {
    let cluster = &ctx.frontend.cluster;
    let to = member_of(&cluster.snapshot(), request.target_id);
    let cluster_status = cluster.cluster_status();
    if cluster_status.leader != Some(cluster_status.id) {
        return Err(EtcdError::precondition("etcdserver: not leader"));
    }
    if to == cluster_status.id {
        return Ok(MoveLeaderResponse { header: None });
    }
    let bad_transferee = EtcdError::precondition("etcdserver: bad leader transferee");
    if !cluster_status.voters.contains(&to) {
        return Err(bad_transferee);
    }
    ctx.may(&*cluster.read_for_change().await?, RequiredPermission::Root)?;
    match cluster.admin_request(AdminRequest::TransferLeader(Some(to))).await {
        Ok(()) => Ok(MoveLeaderResponse { header: None }),
        Err(AdminError::Refused(_)) => Err(bad_transferee),
        Err(AdminError::Propose(error)) => Err(error.into()),
        Err(_) => Err(EtcdError::unavailable(
            "etcdserver: request timed out, leader transfer took too long",
        )),
    }
}
