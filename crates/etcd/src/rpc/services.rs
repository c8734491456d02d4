//! The methods of each gRPC service, and their handlers.

use futures::future::BoxFuture;
use tonic::{Request, Response, Status, Streaming};

use remora_access::Call;
use remora_etcd_proto as proto;
use remora_etcd_proto::auth_server::Auth;
use remora_etcd_proto::cluster_server::Cluster;
use remora_etcd_proto::election_server::Election;
use remora_etcd_proto::kv_server::Kv;
use remora_etcd_proto::lease_server::Lease;
use remora_etcd_proto::lock_server::Lock;
use remora_etcd_proto::maintenance_server::Maintenance;
use remora_etcd_proto::watch_server::Watch;
use remora_etcd_proto::{
    LeaderRequest, LeaderResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, RangeRequest,
    RangeStreamResponse, SnapshotRequest, SnapshotResponse, WatchRequest, WatchResponse,
};

use super::{Answers, Reply, Services};
use crate::{auth, election, kv, lease, lock, maintenance, members, pages, watch};

/// Implements a service: its unary calls, each with its handler, and then its streams.
///
/// The methods are written as `async_trait` would, but for the inner function. The compiler proves
/// once that the futures of functions without bounds are `Send`. In a method of the trait, whose
/// lifetimes have bounds, it would begin anew for each. That took a quarter of its time for the
/// whole crate.
macro_rules! service {
    ($service:ident:
     $($method:ident($asked:ident) -> $answer:ident: $call:ident, $handler:path;)*
     $({ $($opened:ident($opens:ty) -> $stream:ident of $item:ty:
        $opening:ident, $kind:ident, $streamer:path;)* })?
    ) => {
        impl $service for Services {
            $(fn $method<'a, 'r>(
                &'a self,
                request: Request<proto::$asked>,
            ) -> BoxFuture<'r, Result<Response<proto::$answer>, Status>>
            where
                'a: 'r,
                Self: 'r,
            {
                fn call(
                    services: &Services,
                    request: Request<proto::$asked>,
                ) -> Reply<proto::$answer> {
                    services.unary(Call::$call, request, $handler)
                }
                call(self, request)
            })*
            $($(type $stream = Answers<$item>;

            fn $opened<'a, 'r>(
                &'a self,
                request: Request<$opens>,
            ) -> BoxFuture<'r, Result<Response<Self::$stream>, Status>>
            where
                'a: 'r,
                Self: 'r,
            {
                fn call(services: &Services, request: Request<$opens>) -> Reply<Answers<$item>> {
                    services.$kind(Call::$opening, request, $streamer)
                }
                call(self, request)
            })*)?
        }
    };
}

service! { Kv:
    range(RangeRequest) -> RangeResponse: Range, kv::range;
    put(PutRequest) -> PutResponse: Put, kv::put;
    delete_range(DeleteRangeRequest) -> DeleteRangeResponse: DeleteRange, kv::delete_range;
    txn(TxnRequest) -> TxnResponse: Txn, kv::txn;
    compact(CompactionRequest) -> CompactionResponse: Compact, kv::compact;
    {
        range_stream(RangeRequest) -> RangeStreamStream of RangeStreamResponse:
            RangeStream, server_stream, pages::range_stream;
    }
}

service! { Lease:
    lease_grant(LeaseGrantRequest) -> LeaseGrantResponse: LeaseGrant, lease::grant;
    lease_revoke(LeaseRevokeRequest) -> LeaseRevokeResponse: LeaseRevoke, lease::revoke;
    lease_time_to_live(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse: LeaseTimeToLive,
        lease::time_to_live;
    lease_leases(LeaseLeasesRequest) -> LeaseLeasesResponse: LeaseLeases, lease::leases;
    {
        lease_keep_alive(Streaming<LeaseKeepAliveRequest>)
            -> LeaseKeepAliveStream of LeaseKeepAliveResponse:
            LeaseKeepAlive, bidi_stream, lease::answers;
    }
}

service! { Watch:
    {
        watch(Streaming<WatchRequest>) -> WatchStream of WatchResponse:
            Watch, bidi_stream, watch::answers;
    }
}

service! { Cluster:
    member_list(MemberListRequest) -> MemberListResponse: MemberList, members::list;
    member_add(MemberAddRequest) -> MemberAddResponse: MemberAdd, members::add;
    member_remove(MemberRemoveRequest) -> MemberRemoveResponse: MemberRemove,
        members::remove;
    member_update(MemberUpdateRequest) -> MemberUpdateResponse: MemberUpdate,
        members::update;
    member_promote(MemberPromoteRequest) -> MemberPromoteResponse: MemberPromote,
        members::promote;
}

service! { Auth:
    auth_enable(AuthEnableRequest) -> AuthEnableResponse: AuthEnable, auth::enable;
    auth_disable(AuthDisableRequest) -> AuthDisableResponse: AuthDisable, auth::disable;
    auth_status(AuthStatusRequest) -> AuthStatusResponse: AuthStatus, auth::status;
    authenticate(AuthenticateRequest) -> AuthenticateResponse: Authenticate, auth::authenticate;
    user_add(AuthUserAddRequest) -> AuthUserAddResponse: UserAdd, auth::add_user;
    user_get(AuthUserGetRequest) -> AuthUserGetResponse: UserGet, auth::user;
    user_list(AuthUserListRequest) -> AuthUserListResponse: UserList, auth::users;
    user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse: UserDelete, auth::delete_user;
    user_change_password(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse:
        UserChangePassword, auth::change_password;
    user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse: UserGrantRole,
        auth::grant_role;
    user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse: UserRevokeRole,
        auth::revoke_role;
    role_add(AuthRoleAddRequest) -> AuthRoleAddResponse: RoleAdd, auth::add_role;
    role_get(AuthRoleGetRequest) -> AuthRoleGetResponse: RoleGet, auth::role;
    role_list(AuthRoleListRequest) -> AuthRoleListResponse: RoleList, auth::roles;
    role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse: RoleDelete, auth::delete_role;
    role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse:
        RoleGrantPermission, auth::grant_permission;
    role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse:
        RoleRevokePermission, auth::revoke_permission;
}

service! { Lock:
    lock(LockRequest) -> LockResponse: Lock, lock::lock;
    unlock(UnlockRequest) -> UnlockResponse: Unlock, lock::unlock;
}

service! { Election:
    campaign(CampaignRequest) -> CampaignResponse: Campaign, election::campaign;
    proclaim(ProclaimRequest) -> ProclaimResponse: Proclaim, election::proclaim;
    leader(LeaderRequest) -> LeaderResponse: Leader, election::leader;
    resign(ResignRequest) -> ResignResponse: Resign, election::resign;
    {
        observe(LeaderRequest) -> ObserveStream of LeaderResponse:
            Observe, server_stream, election::observe;
    }
}

service! { Maintenance:
    alarm(AlarmRequest) -> AlarmResponse: Alarm, maintenance::alarm;
    status(StatusRequest) -> StatusResponse: Status, maintenance::status;
    defragment(DefragmentRequest) -> DefragmentResponse: Defragment, maintenance::defragment;
    hash(HashRequest) -> HashResponse: Hash, maintenance::hash;
    hash_kv(HashKvRequest) -> HashKvResponse: HashKv, maintenance::hash_kv;
    move_leader(MoveLeaderRequest) -> MoveLeaderResponse: MoveLeader, maintenance::move_leader;
    downgrade(DowngradeRequest) -> DowngradeResponse: Downgrade, maintenance::downgrade;
    {
        snapshot(SnapshotRequest) -> SnapshotStream of SnapshotResponse:
            Snapshot, server_stream, maintenance::snapshot;
    }
}
