//! The rules that hold whenever the state is replaced: by a backup, by etcd's data, or by a
//! survivor's state. No number is issued twice, no lock gets a second holder, and access control
//! is not weakened.
//!
//! The rules edit the data before it is applied, so the code that applies it is the same for the
//! commands of earlier feature levels.

pub(crate) mod locks;

use std::sync::Arc;
use std::time::Duration;

use remora_access::{AclChange, AclPolicy, AclSwitch, DefaultPolicy};
use remora_model::Revision;

use crate::State;
use crate::command::Safeguards;
use crate::rows::{HistoryMark, ID_GAP};

/// 2025-01-01, since 1970. With this origin and tick, numbers have at most 14 digits until 2056,
/// which is all that Lua's clients print exactly.
const FLOOR_EPOCH: Duration = Duration::from_secs(1_735_689_600);
/// The floor outruns every cluster that averages less than one write per tick.
const FLOOR_TICK: Duration = Duration::from_micros(10);
/// Keeps numbers exact for clients that read them as floating-point numbers, whatever the clock.
const FLOOR_MAX: u64 = 1 << 52;
/// The floor of member ids outruns every cluster that averages less than 100 joins per second.
const TICKS_PER_MEMBER_ID: u64 = 1_000;
/// More writes than a cluster is likely to take after a backup: a week at 1,500 per second.
const GAP: u64 = 1_000_000_000;

impl Safeguards {
    /// Returns the floor at a time since 1970. Neither a backup nor a new cluster can tell how far
    /// a lost cluster went, or whether the backup was restored before. Only the time can.
    pub fn floor_at(now: Duration) -> u64 {
        let ticks = now.saturating_sub(FLOOR_EPOCH).as_micros() / FLOOR_TICK.as_micros();
        u64::try_from(ticks).unwrap_or(FLOOR_MAX).clamp(1, FLOOR_MAX)
    }

    /// Returns the number to continue from, given the highest one that is known.
    pub(crate) fn skip(&self, known: u64) -> u64 {
        // The gap is only for a clock that is behind. It puts the numbers ahead of the clock, where
        // the restore of an older backup into a new cluster would not pass them.
        if self.floor > known { self.floor } else { known.saturating_add(GAP) }
    }

    /// Returns a member id above all that a lost cluster can have issued, also one that was recovered
    /// from the same copy before. A certificate states only the id, so an agent whose id is issued
    /// again would get the rights of the new member.
    pub(crate) fn member_id_floor(&self) -> u64 {
        self.floor / TICKS_PER_MEMBER_ID
    }

    pub(crate) fn skip_revisions(&self, known: Revision) -> Revision {
        self.skip(known.unsigned_abs()).cast_signed()
    }

    /// Returns the backup as it may be restored over `base`.
    pub(crate) fn prepare_backup(&self, base: &State, mut backup: State) -> State {
        backup.index = self.skip(base.index.max(backup.index));
        backup.revision = self.skip_revisions(base.revision.max(backup.revision));
        locks::merge(base, &mut backup);
        // What the config closes is closed after the restore, with the backup's tokens and users.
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
        // Tokens expire relative to it.
        backup.stamp = base.stamp;
    } else if current.default == DefaultPolicy::Deny {
        let switch = AclSwitch { default: DefaultPolicy::Deny, ..saved };
        backup.acl.apply_change(&AclChange::Switch(switch));
    }
}

/// Keeps the policies of members and join tokens, which a restore does not replace either. An edge
/// without its policies could resolve no service.
fn keep_policies_of_agents(base: &State, backup: &mut State) {
    let used = base.member_policies.values().chain(base.token_policies.values());
    for policy in used.flat_map(|ids| ids.iter()).filter_map(|id| base.acl.policy(*id)) {
        if backup.acl.policy(policy.id).is_some() {
            continue;
        }
        let mut kept = AclPolicy::clone(policy);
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

    pub fn is_recovery_of(&self, old: &State) -> bool {
        self.identity.cluster == old.identity.cluster
            && self.is_recovered_since(old.identity.history_mark())
    }
}
