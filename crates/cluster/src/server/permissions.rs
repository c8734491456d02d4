//! Has the leader judge the permissions of clients whose changes have waited at an agent.

use std::time::Duration;

use tokio::time::timeout;

use super::Server;
use crate::peer::calls;
use crate::peer::messages::Forwarding;
use crate::peer::messages::auth::WritePermission;

/// Timeout of one attempt: as for a read index, which is all that the leader needs for it.
const TIMEOUT: Duration = Duration::from_secs(3);

impl Server {
    /// Makes one attempt. Returns for each permission whether it holds, or `None` without a leader.
    pub async fn check_permissions(
        &self,
        permissions: &[WritePermission],
        reach: Forwarding,
    ) -> Option<Vec<bool>> {
        let leader = self.leader(&self.raft.status())?;
        if leader == self.id() {
            let state = timeout(TIMEOUT, self.read_batcher.read()).await.ok()?.ok()?;
            return Some(WritePermission::judge(permissions, &state));
        }
        let addr = self.peer_addresses.addr(leader).filter(|_| reach == Forwarding::Cluster)?;
        let call = calls::check_permissions(permissions.to_vec(), Forwarding::Leader);
        call.send(&self.pool, addr, TIMEOUT).await.ok()
    }
}
