//! Deletes the ACL tokens that have expired by the wall clock. `AclCommand::Expire` goes by the
//! cluster's clock, which falls behind while there is no leader. Agents reject them in any case.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use remora_access::AclCommand;
use remora_model::AclId;
use remora_state::Command;

use crate::membership::credentials::AgentCredentials;
use crate::server::Server;

/// A wrong clock is detected within this time. Its deletions could not be undone.
const DELAY: Duration = Duration::from_secs(10);

pub async fn run(server: Arc<Server>, credentials: Arc<AgentCredentials>) {
    let expired = || -> BTreeSet<AclId> {
        let state = server.replica.snapshot();
        // While ACLs are disabled, no token can be deleted.
        let may_delete = state.acl().enabled()
            && server.cluster_status().leader == Some(server.id())
            && credentials.clock_offset().is_none();
        if may_delete { state.acl().expired_tokens().collect() } else { BTreeSet::new() }
    };
    loop {
        let earlier = expired();
        sleep(DELAY).await;
        for id in &earlier & &expired() {
            if let Err(error) = server.raft.propose(Command::Acl(AclCommand::TokenDelete(id))).await
            {
                tracing::debug!(%error, "cannot delete an expired ACL token");
                break;
            }
        }
    }
}
