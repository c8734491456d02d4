//! Fetches the key for the credentials of checks. Most agents never need it.

use remora_cluster::ProposeError;
use remora_model::Source;
use remora_state::{Outcome, RIGHTS_LEVEL, State};

use super::{PendingProposal, Worker};
use crate::plan::LocalRequest;
use crate::scope::LastComparison;

pub(super) fn has_credentials(request: &LocalRequest) -> bool {
    match request {
        LocalRequest::Register { checks, .. } => checks.iter().any(|it| it.kind.has_credentials()),
        LocalRequest::RegisterCheck(def) => def.kind.has_credentials(),
        _ => false,
    }
}

impl Worker {
    pub(super) fn lacks_key(&self) -> bool {
        self.has_credentials && self.local.key.get().is_none()
    }

    /// Returns the request for the key, if the next update must wait for it.
    pub(super) fn fetch_key(&mut self, state: &State) -> Option<PendingProposal> {
        if !self.sync.compared {
            let mut rows = state.checks_on_node(&self.local.folded);
            self.has_credentials |= self.local.approved_checks.has_credentials()
                || rows.any(|row| row.source == Source::Api && row.def.kind.has_credentials());
        }
        if !self.lacks_key() || state.identity().level < RIGHTS_LEVEL {
            return None;
        }
        // Checks from before an upgrade are published again.
        self.sync.last = LastComparison::default();
        self.sync.is_dirty = true;
        let (cluster, key) = (self.cluster.clone(), self.local.key.clone());
        Some(Box::pin(async move {
            let fetched = cluster.node_key().await.ok_or(ProposeError::NoLeader)?;
            key.get_or_init(|| fetched);
            Ok(Outcome::Done)
        }))
    }
}
