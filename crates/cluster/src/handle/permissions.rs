//! Judges clients by the leader's ACLs. Like a write of this agent's node, that needs only a
//! connection: replication may be far behind after an outage, or may have stopped.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::time::timeout;

use remora_model::{Feature, limits};

use super::{Cluster, Consistency};
use crate::peer::calls;
use crate::peer::error::ReadError;
use crate::peer::messages::Forwarding;
use crate::peer::messages::auth::WritePermission;
use crate::peer::retry::{self, LeaderClient as _};
use crate::server::Server;

impl Cluster {
    /// Returns for each permission whether it holds. Waits up to `limits::LEADER_TIMEOUT` for a leader.
    pub fn check_permissions<'a>(
        &'a self,
        permissions: &'a [WritePermission],
    ) -> BoxFuture<'a, Result<Vec<bool>, ReadError>> {
        async move {
            let mut state = self.own_node_snapshot();
            let verdicts = if !state.supports(Feature::LeaderPermissions) {
                // An older leader cannot be asked. To wait for replication instead is worth it only for
                // callers without a token, because anybody could be one.
                if state.has_catalog() && permissions.contains(&WritePermission::Unauthenticated) {
                    state = self.read(Consistency::Linearizable).await?;
                }
                Some(WritePermission::judge(permissions, &state))
            } else if let Some(edge) = self.backend_slot.edge() {
                drop(state);
                let call = calls::check_permissions(permissions.to_vec(), Forwarding::Cluster);
                edge.call_with_retry(&call, limits::LEADER_TIMEOUT).await
            } else if let Some(server) = self.backend_slot.server() {
                drop(state);
                timeout(limits::LEADER_TIMEOUT, ask_leader(&server, permissions)).await.ok()
            } else {
                let state = self.read(Consistency::Linearizable).await?;
                Some(WritePermission::judge(permissions, &state))
            };
            verdicts.ok_or(ReadError::NoLeader)
        }
        .boxed()
    }
}

async fn ask_leader(server: &Server, permissions: &[WritePermission]) -> Vec<bool> {
    let mut pauses = retry::pauses();
    loop {
        let leader_changed = server.leader_changed();
        match server.check_permissions(permissions, Forwarding::Cluster).await {
            Some(verdicts) => return verdicts,
            None => retry::pause(&mut pauses, leader_changed).await,
        }
    }
}
