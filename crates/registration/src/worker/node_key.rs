//! Fetches the key for the credentials of checks. Most agents never need it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::SetOnce;
use tokio::time::{sleep, timeout};

use remora_cluster::Cluster;
use remora_identity::KeyRing;
use remora_model::{Feature, Source};
use remora_state::{Outcome, State};

use super::{PendingProposal, Reply, Worker};
use crate::plan::LocalRequest;
use crate::scope::LastComparison;

/// How long updates wait for the key, once. They need only a relay, while the key needs a server.
const MAX_WAIT: Duration = Duration::from_secs(3);

pub(super) fn has_credentials(request: &LocalRequest) -> bool {
    match request {
        LocalRequest::Register { checks, .. } => checks.iter().any(|it| it.kind.has_credentials()),
        LocalRequest::RegisterCheck(def) => def.kind.has_credentials(),
        _ => false,
    }
}

impl Worker {
    /// Notes whether the checks of the last run have credentials.
    pub(super) fn find_credentials(&mut self, state: &State) {
        if !self.sync.compared {
            let mut rows = state.checks_on_node(&self.local.folded);
            self.has_credentials |= self.local.approved_checks.has_credentials()
                || rows.any(|row| row.source == Source::Api && row.def.kind.has_credentials());
        }
    }

    /// Requests the key if it is needed now, and returns what the next update must wait for.
    pub(super) fn fetch_key(&mut self, state: &State) -> Option<PendingProposal> {
        self.find_credentials(state);
        // A rotation of the agents' CA also replaces this key.
        let root = state.identity().root;
        let has_key = self.local.key.is_some() && self.key_root == root;
        if !self.has_credentials || has_key || !state.supports(Feature::Rights) {
            return None;
        }
        self.key_root = root;
        let key = self.local.key.insert(Arc::default()).clone();
        self.key_fetch = Some(Box::pin(fetch(self.cluster.clone(), key.clone())));
        Some(Box::pin(async move {
            let _ = timeout(MAX_WAIT, key.wait()).await;
            Ok(Reply::Outcome(Outcome::Done))
        }))
    }

    /// Publishes the checks again that were registered before the key, or before an upgrade.
    pub(super) fn handle_key(&mut self) {
        self.key_fetch = None;
        self.sync.last = LastComparison::default();
        self.sync.is_dirty = true;
    }
}

async fn fetch(cluster: Cluster, key: Arc<SetOnce<KeyRing>>) {
    loop {
        match cluster.node_key().await {
            Some(fetched) => return drop(key.set(fetched)),
            None => sleep(MAX_WAIT).await,
        }
    }
}
