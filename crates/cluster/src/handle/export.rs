//! Key checksums and backups. An agent that keeps no history asks a server for them.

use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _};

use remora_access::RequiredPermission;
use remora_model::{Feature, Revision};
use remora_state::{Command, KeyHash, Outcome, State};

use super::{Cluster, Consistency};
use crate::edge::export_client;
use crate::membership::login::AuthenticatedCaller;
use crate::peer::export::{Backup, ExportError, ExportKind, Request};
use crate::server::leader::admin::AdminError;

impl Cluster {
    /// Runs `work`, which reads a whole state of this agent, within the limit on such reads.
    pub async fn scan<T: Send + 'static>(
        &self,
        state: Arc<State>,
        work: impl FnOnce(&State) -> T + Send + 'static,
    ) -> Result<T, ExportError> {
        self.peer_service.scans.run(state, work).await
    }

    /// Returns a checksum of the keys at `revision`; 0 is the current one. It is the same on all
    /// servers.
    pub fn key_hash<'a>(
        &'a self,
        requester: &'a AuthenticatedCaller,
        revision: Revision,
    ) -> BoxFuture<'a, Result<KeyHash, ExportError>> {
        Box::pin(async move {
            let state = self.read(Consistency::Local).await?;
            match self.backend_slot.edge() {
                Some(edge) => {
                    let request = self.request(requester, ExportKind::KeyHash(revision));
                    export_client::key_hash(&edge, &request).await
                }
                None => self.peer_service.scans.key_hash(state, revision).await,
            }
        })
    }

    /// Returns a backup of everything that was acknowledged before the call.
    pub async fn back_up(&self, requester: &AuthenticatedCaller) -> Result<Backup, ExportError> {
        self.back_up_at(Consistency::Linearizable, requester).await
    }

    /// Like [`Cluster::back_up`], but a server can also export its local state without asking other
    /// servers. An agent that keeps no history asks a server in any case. The backup is interrupted
    /// if the caller loses its permission.
    pub fn back_up_at<'a>(
        &'a self,
        consistency: Consistency,
        requester: &'a AuthenticatedCaller,
    ) -> BoxFuture<'a, Result<Backup, ExportError>> {
        Box::pin(async move {
            let Backup { len, pieces } = if let Some(edge) = self.backend_slot.edge() {
                export_client::back_up(&edge, &self.request(requester, ExportKind::Backup)).await?
            } else {
                self.read(consistency).await?;
                let sealed = self.backend_slot.server().map(|server| server.sealed_authority());
                self.peer_service.scans.back_up(&self.replica, sealed.unwrap_or_default()).await?
            };
            let denied =
                self.until_denied(&requester.caller, |it| it.may(RequiredPermission::Backup));
            Ok(Backup { len, pieces: pieces.take_until(denied).boxed() })
        })
    }

    /// Records that a backup has been saved now, if the cluster's feature level has that record.
    pub async fn record_backup(&self, requester: &AuthenticatedCaller) -> Result<(), AdminError> {
        if !self.snapshot().supports(Feature::BackupTime) {
            return Ok(());
        }
        match self.propose_for(requester, Command::BackupSaved(self.unix_time().as_secs())).await? {
            Outcome::Refused(refusal) => Err(refusal.into()),
            _ => Ok(()),
        }
    }

    /// Makes a backup count as saved once its last piece is sent, for a client that does not confirm it.
    pub fn record_once_sent(&self, backup: Backup, requester: &AuthenticatedCaller) -> Backup {
        let Backup { len, pieces } = backup;
        let (cluster, requester, mut left) = (self.clone(), requester.clone(), len);
        // Bytes are counted, because a body with a known length is not polled to its end.
        let pieces = pieces.inspect_ok(move |piece| {
            left = left.saturating_sub(piece.len() as u64);
            if left == 0 {
                let (cluster, requester) = (cluster.clone(), requester.clone());
                tokio::spawn(async move {
                    if let Err(error) = cluster.record_backup(&requester).await {
                        tracing::warn!(%error, "cannot record the time of a backup");
                    }
                });
            }
        });
        Backup { len, pieces: pieces.boxed() }
    }

    fn request(&self, requester: &AuthenticatedCaller, kind: ExportKind) -> Request {
        let seen = self.snapshot().applied().index;
        Request { kind, seen, caller: requester.sent.clone() }
    }
}

#[cfg(test)]
mod tests {
    use remora_access::{AclCommand, DefaultPolicy};
    use remora_model::NodeName;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_record_that_the_log_refuses_is_an_error() {
        let cluster = Cluster::solo(NodeName::new("n1").unwrap());
        let anonymous = AuthenticatedCaller::nobody();
        cluster.record_backup(&anonymous).await.unwrap();
        assert!(cluster.snapshot().last_backup().is_some());

        let enable = AclCommand::Enable { default: DefaultPolicy::Deny, created: 0 };
        cluster.propose(Command::Acl(enable)).await.unwrap();
        assert!(matches!(cluster.record_backup(&anonymous).await, Err(AdminError::Refused(_))));
    }
}
