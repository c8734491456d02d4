//! The calls of etcd's API and the permission that each requires.

/// The permission that a call requires while users are enabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallPermission {
    /// No permission is required.
    Open,
    /// The caller must be an authenticated user.
    User,
    /// The caller must have the role root.
    Root,
    /// Like `Root`, or the caller has a token that may read backups.
    Backup,
    /// Depends on the message: on the keys, the user or the role in it.
    Message,
}

/// Defines the calls and their permissions in one table, so that no call lacks a permission.
macro_rules! calls {
    ($($call:ident: $right:ident,)*) => {
        /// One call of one of etcd's services.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Call {
            $($call,)*
        }

        impl Call {
            pub const ALL: &[Call] = &[$(Call::$call,)*];

            /// Returns the permission that the call requires.
            pub fn right(self) -> CallPermission {
                match self {
                    $(Call::$call => CallPermission::$right,)*
                }
            }
        }
    };
}

calls! {
    Range: Message,
    RangeStream: Message,
    Put: Message,
    DeleteRange: Message,
    Txn: Message,
    Compact: Root,
    Watch: Message,
    LeaseGrant: Message,
    LeaseRevoke: Message,
    LeaseKeepAlive: Message,
    LeaseTimeToLive: Message,
    LeaseLeases: Message,
    MemberAdd: Root,
    MemberRemove: Root,
    MemberUpdate: Root,
    MemberList: User,
    MemberPromote: Root,
    // Reading alarms requires a user. Raising or clearing one requires root.
    Alarm: Message,
    Status: User,
    Defragment: Root,
    Hash: Root,
    HashKv: Root,
    Snapshot: Backup,
    MoveLeader: Root,
    Downgrade: Root,
    AuthEnable: Root,
    AuthDisable: Root,
    AuthStatus: User,
    Authenticate: Open,
    UserAdd: Root,
    // A user may read itself, root any user.
    UserGet: Message,
    UserList: Root,
    UserDelete: Root,
    UserChangePassword: Root,
    UserGrantRole: Root,
    UserRevokeRole: Root,
    RoleAdd: Root,
    // A user may read the roles that it has, root any role.
    RoleGet: Message,
    RoleList: Root,
    RoleDelete: Root,
    RoleGrantPermission: Root,
    RoleRevokePermission: Root,
    Lock: Message,
    Unlock: Message,
    Campaign: Message,
    Proclaim: Message,
    Leader: Message,
    Observe: Message,
    Resign: Message,
}
