//! Creates the first management token, and a new one after `remora acl reset`.

use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::Path;
use std::sync::Arc;

use remora_access::{AclCommand, AclTokenPut, SecretId};
use remora_identity::{DataDir, IdentityError};
use remora_lifecycle::disk::RealDisk;
use remora_lifecycle::run_blocking;
use remora_state::{Command, Outcome};

use super::Cluster;
use crate::membership::login::AuthenticatedCaller;
use crate::peer::error::{ClusterError, ProposeError};

impl Cluster {
    /// Creates a management token. The first caller gets the first token. Any later one needs the
    /// secret from the reset file in a server's data directory, and has to ask that server. A user
    /// who can write that file could take the cluster's keys as well, so the secret is enough, even
    /// with etcd's auth or ACLs enabled.
    pub async fn bootstrap(
        &self,
        requester: &AuthenticatedCaller,
        put: AclTokenPut,
    ) -> Result<Outcome, ProposeError> {
        if !self.matches_reset_file(&put).await {
            return self.propose_for(requester, Command::Acl(AclCommand::Bootstrap(put))).await;
        }
        let outcome = self.propose(Command::Acl(AclCommand::Reset(put))).await?;
        if let (Outcome::Acl(_), Some(dir)) = (&outcome, self.directory()) {
            tracing::warn!("ACL bootstrap: created a management token from the reset file");
            if let Ok(Err(error)) = run_blocking(move || dir.forget_reset()).await {
                tracing::error!(%error, "cannot delete the ACL reset file: delete it manually");
            }
        }
        Ok(outcome)
    }

    /// Returns the data directory if this agent is a server.
    fn directory(&self) -> Option<DataDir> {
        self.backend_slot.server().and(self.agent_credentials.dir()).cloned()
    }

    async fn matches_reset_file(&self, put: &AclTokenPut) -> bool {
        let (Some(dir), Some(SecretId::Open(presented))) = (self.directory(), &put.secret) else {
            return false;
        };
        match run_blocking(move || dir.load_reset()).await {
            // Compares digests, so that the time it takes reveals nothing about the secret.
            Ok(Ok(Some(left))) => {
                remora_identity::digest_of_secret(&left)
                    == remora_identity::digest_of_secret(presented)
            }
            Ok(Ok(None)) | Err(_) => false,
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot reset ACLs");
                false
            }
        }
    }
}

/// The reset file in a server's data directory: the secret of a new management token. The server
/// deletes the file once it has created the token.
pub struct AclReset(DataDir);

impl AclReset {
    /// Writes the reset file for the server that the directory belongs to.
    pub fn leave(data_dir: &Path, secret: &str) -> Result<AclReset, ClusterError> {
        let dir = DataDir::new(Arc::new(RealDisk), data_dir.to_owned());
        if dir.read_identity()?.is_none() || dir.load_authority()?.is_none() {
            let why = format!("{} is not a server's data directory", data_dir.display());
            return Err(ClusterError::Config { key: "data_dir", why });
        }
        dir.store_reset(secret)?;
        let reset = AclReset(dir);
        // Root may run this for an agent that belongs to another user. The directory does not
        // tell which: in Kubernetes it belongs to root.
        let file = reset.0.reset();
        let owned = std::fs::metadata(reset.0.key_path())
            .and_then(|owner| lchown(&file, Some(owner.uid()), None));
        if let Err(source) = owned {
            reset.remove()?;
            return Err(IdentityError::File { path: file, source }.into());
        }
        Ok(reset)
    }

    /// Deletes the reset file, so that the secret can no longer be used.
    pub fn remove(self) -> Result<(), ClusterError> {
        Ok(self.0.forget_reset()?)
    }
}
