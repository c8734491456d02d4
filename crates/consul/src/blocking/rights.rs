//! Wakes a waiting query or a stream when its caller's permissions may have changed.

use remora_access::{ANONYMOUS, Acl, AclChange, AclToken, Caller};
use remora_cluster::Cluster;
use remora_replica::Watch;
use remora_state::Topic;

/// A subscription to the permissions of one caller.
pub struct RightsWatch {
    cluster: Cluster,
    caller: Caller,
    watch: Watch,
    /// The tables at the last wake-up. They share their memory with the state.
    acl: Box<Acl>,
    accounts_revision: u64,
}

impl RightsWatch {
    pub fn new(cluster: &Cluster, caller: &Caller) -> RightsWatch {
        // Subscribes before reading, so that no change in between is missed.
        let watch = cluster.watch([Topic::Acl]);
        let state = cluster.snapshot();
        RightsWatch {
            cluster: cluster.clone(),
            caller: caller.clone(),
            watch,
            acl: Box::new(state.acl().clone()),
            accounts_revision: state.accounts().revision(),
        }
    }

    /// Waits for a change that may affect the caller. Cancel-safe.
    pub async fn changed(&mut self) {
        loop {
            self.watch.changed().await;
            let state = self.cluster.snapshot();
            let is_affected = state.accounts().revision() != self.accounts_revision
                || affects(&self.caller, &self.acl, state.acl());
            *self.acl = state.acl().clone();
            self.accounts_revision = state.accounts().revision();
            if is_affected {
                return;
            }
        }
    }
}

/// Returns whether the changes may affect the caller. Other callers' tokens do not: every login
/// creates one, and must not make all waiting queries run again.
fn affects(caller: &Caller, old: &Acl, new: &Acl) -> bool {
    let is_callers = |token: &AclToken| {
        token.accessor == ANONYMOUS || *caller == Caller::TokenHash(token.digest)
    };
    new.changes_since(old).any(|change| match change {
        AclChange::Switch(switch) => {
            (switch.enabled, switch.default) != (old.switch().enabled, old.switch().default)
        }
        AclChange::Policy(..) | AclChange::Role(..) | AclChange::KeyListPolicy(_) => true,
        AclChange::Token(id, token) => {
            token.iter().chain(old.token(id)).any(|token| is_callers(token))
        }
        // The tokens that it revokes are changes of their own.
        AclChange::AuthMethod(_) | AclChange::TokenName(..) => false,
        AclChange::LastImport(_) => false,
    })
}
