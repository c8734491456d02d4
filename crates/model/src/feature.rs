//! What each feature level changes.

/// A change that takes effect once all agents support its level. The code for lower levels stays,
/// because old log entries must apply as they did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// A full store accepts a write that needs no more space than it frees.
    QuotaByGrowth,
    /// A restore keeps the locks of current holders, because the commands they protect keep
    /// running.
    RestoreKeepsLocks,
    /// Auth methods and binding rules.
    AuthMethods,
    /// Join tokens can have policies.
    TokenPolicies,
    /// `Command::Close`.
    Close,
    /// `Command::ImportEtcd`.
    EtcdImport,
    /// Servers send the differences of followed keys.
    KeyDiffs,
    /// The keys that a command scans are limited.
    ScanLimit,
    /// `NameCommand`.
    Names,
    /// Prepared queries accept all of Go's syntax for regular expressions.
    GoSyntax,
    /// The size limits are those of [`crate::limits`].
    LargeState,
    /// Templated policies, token names, policy names with a slash, and the key list policy.
    AclTemplates,
    /// Servers compare a client's node without its agent.
    ImplicitAgent,
    /// Tokens need the same rights for a transaction as in Consul.
    StrictTxnRights,
    /// `Command::LeaseExpireGrant`.
    ExpireGrant,
    /// `KvCommand::ReleaseAcquisition`.
    ReleaseAcquisition,
    /// A removed member cannot register its node again.
    FinalRemoval,
    /// The state records the token that each member joined with.
    MemberTokens,
    /// Checks of the type `session`.
    SessionChecks,
    /// `NameCommand::FencedWrite`.
    FencedWrite,
    /// `NameCommand::LoginJoin`.
    LoginJoin,
    /// `Command::Replace`.
    Replace,
    /// Links to other datacenters.
    Links,
    /// Servers accept reports of problems.
    ProblemReports,
    /// The state records what each server can hold.
    Capacity,
    /// The expiry of a stopped agent withdraws its instances.
    LateWithdrawal,
    /// A full table of join tokens drops those that can admit no agent.
    RetireSpent,
    /// Servers record when a member was lost.
    LostAt,
    /// A refused rival for a name need not wait for a long TTL.
    Rechallenge,
    /// The state has the datacenter's name.
    Datacenter,
    /// Checks have encrypted credentials and restricted aliases, and the leases of callers without
    /// rights are bounded.
    Rights,
    /// `NameCommand::Exclude` and `NameCommand::Readmit`.
    Exclusion,
    /// A restore keeps semaphores, and brings back no lock and no lock delay from any earlier
    /// history of its own cluster.
    RestoreKeepsSemaphores,
    /// Servers record which ACL tokens were imported.
    ImportedTokens,
    /// A view has a linked catalog only as far as its policies apply in that datacenter.
    LinkRights,
    /// The quota follows what a majority of the voters can hold, unless an operator has set it.
    MajorityQuota,
    /// `Command::Rotation`, and chains that lead through former roots.
    Rotation,
    /// A join token that lists services cannot take over a node that has other services.
    NodeGuard,
    /// `NameCommand::ExcludeName`.
    ExcludeName,
    /// `NameCommand::NamedTokenPut`.
    NamedTokens,
    /// A server may join again with its own expired or used-up token.
    ReturningServers,
    /// Agents answer the surveys of servers.
    Surveys,
    /// `Command::BackupSaved`.
    BackupTime,
    /// `ReplacementSource::BackupData`.
    RestoreKeepsAccess,
    /// A join token that was made for one server admits no other agent.
    ServerTokens,
    /// The policies of a new join token also decide which services its agents may register.
    RegistrationByPolicy,
    /// `Command::Slot`.
    Slots,
    /// The end of a rotation marks the last backup as outdated.
    OutdatedBackup,
    /// Servers record whether the apps of a stopped edge have ended with it.
    EndedApps,
    /// The failed check of a lost agent says whether another host may have its address.
    TakenAddress,
    /// `PeerRequest::CheckPermissions`.
    LeaderPermissions,
    /// `LinkErrorKind::Denied`.
    DeniedServices,
    /// `AclCommand::BeginImport`.
    LastImport,
    /// `Command::StageKeys` and `PeerRequest::CheckRoom`.
    StagedKeys,
    /// A source continues the catalog of a congested edge without a snapshot.
    CatalogFeed,
}

impl Feature {
    /// Returns the first feature level that has the feature.
    pub const fn level(self) -> u32 {
        use Feature::*;
        match self {
            QuotaByGrowth | RestoreKeepsLocks | AuthMethods => 2,
            TokenPolicies => 3,
            Close | EtcdImport | KeyDiffs | ScanLimit | Names | GoSyntax | LargeState => 4,
            AclTemplates | ImplicitAgent | StrictTxnRights | ExpireGrant | ReleaseAcquisition
            | FinalRemoval | MemberTokens | SessionChecks | FencedWrite | LoginJoin | Replace => 5,
            Links => 6,
            ProblemReports
            | Capacity
            | LateWithdrawal
            | RetireSpent
            | LostAt
            | Rechallenge
            | Datacenter
            | Rights
            | Exclusion
            | RestoreKeepsSemaphores
            | ImportedTokens => 7,
            LinkRights | MajorityQuota | Rotation | NodeGuard | ExcludeName | NamedTokens
            | ReturningServers | Surveys | BackupTime => 8,
            RestoreKeepsAccess | ServerTokens | RegistrationByPolicy | Slots | OutdatedBackup
            | EndedApps | TakenAddress | LeaderPermissions | DeniedServices | LastImport
            | StagedKeys | CatalogFeed => 9,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Feature::*;

    #[test]
    fn no_feature_changes_its_level() {
        for (feature, level) in [
            (QuotaByGrowth, 2),
            (RestoreKeepsLocks, 2),
            (AuthMethods, 2),
            (TokenPolicies, 3),
            (Close, 4),
            (EtcdImport, 4),
            (KeyDiffs, 4),
            (ScanLimit, 4),
            (Names, 4),
            (GoSyntax, 4),
            (LargeState, 4),
            (AclTemplates, 5),
            (ImplicitAgent, 5),
            (StrictTxnRights, 5),
            (ExpireGrant, 5),
            (ReleaseAcquisition, 5),
            (FinalRemoval, 5),
            (MemberTokens, 5),
            (SessionChecks, 5),
            (FencedWrite, 5),
            (LoginJoin, 5),
            (Replace, 5),
            (Links, 6),
            (ProblemReports, 7),
            (Capacity, 7),
            (LateWithdrawal, 7),
            (RetireSpent, 7),
            (LostAt, 7),
            (Rechallenge, 7),
            (Datacenter, 7),
            (Rights, 7),
            (Exclusion, 7),
            (RestoreKeepsSemaphores, 7),
            (ImportedTokens, 7),
            (LinkRights, 8),
            (MajorityQuota, 8),
            (Rotation, 8),
            (NodeGuard, 8),
            (ExcludeName, 8),
            (NamedTokens, 8),
            (ReturningServers, 8),
            (Surveys, 8),
            (BackupTime, 8),
            (RestoreKeepsAccess, 9),
            (ServerTokens, 9),
            (RegistrationByPolicy, 9),
            (Slots, 9),
            (OutdatedBackup, 9),
            (EndedApps, 9),
            (TakenAddress, 9),
            (LeaderPermissions, 9),
            (DeniedServices, 9),
            (LastImport, 9),
            (StagedKeys, 9),
            (CatalogFeed, 9),
        ] {
            assert_eq!(feature.level(), level, "{feature:?}");
        }
    }
}
