//! The safeguards for replacing the state: by a backup, by etcd's data, or by the state of a server
//! that has survived the loss of the quorum.
//!
//! Neither a backup nor a survivor knows how far the lost cluster went, but its clients remember.
//! They use revisions as fencing tokens and to resume watches, and indexes for blocking queries.
//! A backup may also predate a lock or an access rule that is in force now. So a restore or a
//! recovery is one `Command::Replace`, which starts a new history under the rules below.
//!
//! The proposer first stages a backup or etcd's data in the state, piece by piece, and then
//! proposes that command. For a backup, its handler (`commands/replace.rs`) calls `prepare_backup`
//! and applies the result. The command is atomic, so a failure or a crash before it is committed
//! leaves the current data in place. The safeguards edit the backup before it is applied, so the
//! code that applies it also serves the older `Command::Restore`, which has none.
//!
//! # Invariants
//!
//! * **No number is issued twice.** Revisions and indexes jump to a *floor* that the proposer
//!   derives from its wall clock, and that grows faster than a cluster writes. A recovery also
//!   advances member ids and the log index. This holds as long as that clock is roughly right. If
//!   the floor is not above the known numbers, they jump by `FALLBACK_GAP` instead. An import has
//!   no floor and continues etcd's revisions, unless the operator declares its data stale.
//! * **No lock gets a second holder.** Current holders keep their locks (`replacement/locks.rs`).
//! * **A revocation lasts.** The cluster that has saved the backup keeps its ACLs, its users and
//!   its prepared queries that lend a token, unless the operator asks for those of the backup
//!   (`AccessAfterRestore`). Even those do not disable access control, unless the operator allows it
//!   (`Safeguards::allow_open`).
//! * **Running services stay registered.** A restore keeps the members, and what their agents have
//!   registered (`commands/restore.rs`).
//!
//! Each new history gets a new *lineage*, the id of one continuous history. That id is random, so
//! histories are ordered by the revision at which they start (`HistoryMark`). An edge never returns
//! to an older history, and stores the mark on disk to remember it across a restart
//! (`cluster/src/edge/history_file.rs`). A recovered catalog may be outdated, so an edge serves
//! lookups from the previous one for 15 s while agents register again
//! (`cluster/src/edge/recovery_grace.rs`).
//!
//! # Example
//!
//! A backup is taken at revision 1,000. The cluster continues to revision 5,000 and is then lost.
//! If a new cluster resumed at 1,001, a client that has seen 5,000 would miss the next 4,000
//! writes. Restored at the start of 2026, one year of 10 µs ticks after `FLOOR_EPOCH`, the cluster
//! instead continues above 3,153,600,000,000. The client's watch fails as compacted, and it reads
//! again.

pub(crate) mod locks;

use std::sync::Arc;
use std::time::Duration;

use remora_access::{AclChange, AclPolicy, AclSwitch, DefaultPolicy};
use remora_model::Revision;

use crate::State;
use crate::command::Safeguards;
use crate::rows::{HistoryMark, ID_GAP};

/// The time at which the floor starts, 2025-01-01, as Unix time. With this origin and tick, numbers
/// have at most 14 digits until 2056. That matters to clients in Lua, which rounds a number to 14
/// digits when it prints it.
const FLOOR_EPOCH: Duration = Duration::from_secs(1_735_689_600);
/// The floor grows by one per tick, so it stays ahead of any cluster that averages fewer than
/// 100,000 writes per second.
const FLOOR_TICK: Duration = Duration::from_micros(10);
/// Keeps numbers exact for clients that read them as floating-point numbers, whatever the clock.
const FLOOR_MAX: u64 = 1 << 52;
/// The floor of member ids stays ahead of any cluster that averages fewer than 100 joins a second.
const TICKS_PER_MEMBER_ID: u64 = 1_000;
/// More writes than a cluster is likely to take after a backup: a week at 1,500 per second.
const FALLBACK_GAP: u64 = 1_000_000_000;

impl Safeguards {
    /// Returns the floor for revisions and indexes at the Unix time `now`.
    ///
    /// It comes from the clock because neither a backup nor a new cluster records how far a lost
    /// cluster went, or whether the same backup was restored before.
    pub fn floor_at(now: Duration) -> u64 {
        let ticks = now.saturating_sub(FLOOR_EPOCH).as_micros() / FLOOR_TICK.as_micros();
        u64::try_from(ticks).unwrap_or(FLOOR_MAX).clamp(1, FLOOR_MAX)
    }

    /// Returns the number to continue from, given the highest one that is known.
    pub(crate) fn advance(&self, known: u64) -> u64 {
        // A floor that is not above the known numbers means that a clock is or was wrong, and a
        // fixed gap is the fallback. The gap is not added otherwise: it would put the numbers ahead
        // of the clock, so a later restore of an older backup could issue them again.
        if self.floor > known { self.floor } else { known.saturating_add(FALLBACK_GAP) }
    }

    /// Returns the lowest member id to issue after a recovery. If the clock is right, it is above
    /// all ids of the lost cluster, and of any earlier recovery from the same data directory. If
    /// not, `restore::recover_at` still skips `ID_GAP` ids. Ids must not be reused: a certificate
    /// states only the id, so the old certificate would grant the rights of the new member.
    pub(crate) fn member_id_floor(&self) -> u64 {
        self.floor / TICKS_PER_MEMBER_ID
    }

    /// Like `advance`, for revisions.
    pub(crate) fn advance_revision(&self, known: Revision) -> Revision {
        self.advance(known.unsigned_abs()).cast_signed()
    }

    /// Returns the backup, edited so that restoring it over the current state `base` keeps the
    /// invariants of this module.
    pub(crate) fn prepare_backup(&self, base: &State, mut backup: State) -> State {
        backup.index = self.advance(base.index.max(backup.index));
        backup.revision = self.advance_revision(base.revision.max(backup.revision));
        locks::merge(base, &mut backup);
        // If the server's configuration enables ACLs, they are enabled after the restore anyway,
        // with the backup's tokens. Otherwise the current ACL tables stay if the backup would
        // disable ACLs or reopen their bootstrap. Likewise, etcd's current users stay if the backup
        // would disable authentication and the configuration has no root password.
        if !self.allow_open && self.access.acl.is_none() {
            keep_acls(base, &mut backup);
        }
        if !self.allow_open && base.acl.key_list_policy() {
            backup.acl.apply_change(&AclChange::KeyListPolicy(true));
        }
        keep_policies_of_agents(base, &mut backup);
        let disables_users = base.accounts.enabled() && !backup.accounts.enabled();
        if !self.allow_open && self.access.root_password.is_none() && disables_users {
            backup.accounts = base.accounts.clone();
            backup.passwords = base.passwords.clone();
        }
        backup
    }
}

/// Keeps the cluster's ACL tables if those of the backup would not protect it, and its default
/// policy if that is stricter.
fn keep_acls(base: &State, backup: &mut State) {
    if !base.acl.enabled() {
        return;
    }
    let (current, saved) = (base.acl.switch(), backup.acl.switch());
    // Before the bootstrap, anybody can create a management token.
    let reopens_bootstrap = current.bootstrapped > 0 && saved.bootstrapped == 0;
    if !saved.enabled || reopens_bootstrap {
        backup.acl = base.acl.clone();
        backup.secrets = base.secrets.clone();
        // The expiry of tokens is in cluster time, so the kept tokens need the cluster's stamp.
        backup.stamp = base.stamp;
    } else if current.default == DefaultPolicy::Deny {
        let switch = AclSwitch { default: DefaultPolicy::Deny, ..saved };
        backup.acl.apply_change(&AclChange::Switch(switch));
    }
}

/// Adds to the backup the policies that current members and join tokens refer to, because a restore
/// keeps those members and tokens. An edge without its policies could resolve no service.
fn keep_policies_of_agents(base: &State, backup: &mut State) {
    let used = base.member_policies.values().chain(base.token_policies.values());
    for policy in used.flat_map(|ids| ids.iter()).filter_map(|id| base.acl.policy(*id)) {
        if backup.acl.policy(policy.id).is_some() {
            continue;
        }
        let mut kept = AclPolicy::clone(policy);
        // Policy names are unique, so the id is appended if the backup uses this name for another.
        if backup.acl.policy_named(&kept.name).is_some() {
            kept.name = format!("{:.90}-{}", kept.name, kept.id).into();
        }
        backup.acl.apply_change(&AclChange::Policy(kept.id, Some(Arc::new(kept))));
    }
}

impl State {
    /// Returns whether `remora recover` has run since `old`. Only that makes member ids jump.
    pub fn is_recovered_since(&self, old: HistoryMark) -> bool {
        self.identity.restored != old.restored && self.identity.next_node >= old.next_node + ID_GAP
    }

    /// Returns whether this is a later state of the same cluster, in the same history or a later one.
    pub fn is_ahead_of(&self, other: &State) -> bool {
        let (own, others) = (&self.identity, &other.identity);
        if own.lineage == others.lineage {
            own.cluster == others.cluster && self.applied > other.applied
        } else {
            own.cluster == others.cluster
                && others.history_mark().is_superseded_by(own.history_mark())
        }
    }

    /// Returns whether this state continues the cluster of `old` after `remora recover`.
    pub fn is_recovery_of(&self, old: &State) -> bool {
        self.identity.cluster == old.identity.cluster
            && self.is_recovered_since(old.identity.history_mark())
    }
}
